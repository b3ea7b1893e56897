// Package network makes the cluster's decisions about networks: addresses, published ports, floating addresses,
// services and domains. Hosts receive the result as one table, and vmm/network carries it out. The package does no I/O.
//
// # Addresses and ports
//
// The package decides which ranges, addresses and published ports the networks, hosts and VMs of a cluster get.
//
//	records of VMs and nodes ──► Index ──► Attach, CheckPorts, HostAddress ──► a record, or a refusal
//	networks, hosts' routes  ──► NewNetwork, CheckRoutes                   ──► a spec, or a refusal
//
// No record marks an address or a port as free. The [Index] is derived from the records of their owners, so
// nothing can leak. The ranges of a cluster's networks never overlap, so an address identifies its network.
//
// # The table for hosts
//
// A [TableSource] carries the table of networks, peers and endpoints from the state to every host.
//
//	records ──► rows ──► pages in Grants ──► TableReceiver ──► whole changes ──► package netplan
//	                          ▲                  │
//	                          └───── cursor ─────┘
//
// Each record notes the revision at which its row last changed. A page has the current version of the rows that
// changed after a cursor. The size of the cluster does not matter. Any leader can continue from
// any cursor. Pages may be lost, repeated and reordered.
//
// In the other direction, hosts report their keys, routes and problems. [CleanReport] bounds such a report.
//
// # Floating addresses
//
// A [FloatingView] decides which host holds each floating address.
//
//	added ──► a host probes it ──┬── no answer ──► verified: the best host in its subnet holds it
//	                             └── an answer ──► in use: no host takes it
//
// An address moves as soon as a better host exists, and never between equal hosts, because a move ends
// the connections through the old holder. A move needs no fence. Each host offers all published ports, so
// two holders do no harm. netplan.Holder has the host's side.
//
// For an address that follows a service, a host with a healthy replica is better than one without. The firewalls of the
// hosts count before that, because a blocked port is an outage (firewall.go).
package network
