package network

// This file decides which ranges, addresses and published ports the networks, hosts and VMs of a cluster get.
//
//	records of VMs and nodes ──► Index ──► Attach, CheckPorts, HostAddress ──► a record, or a refusal
//	networks, hosts' routes  ──► NewNetwork, CheckRoutes                   ──► a spec, or a refusal
//
// No record marks an address or a port as free. The [Index] is derived from the records of their owners, so
// nothing can leak. The ranges of a cluster's networks never overlap, so an address identifies its network.
//
// The package does no I/O.
