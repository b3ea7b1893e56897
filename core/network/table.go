package network

// This file carries the table of networks, peers and endpoints from the state to every host.
//
//	records ──► rows ──► pages in Grants ──► Receiver ──► whole changes ──► package netplan
//	                          ▲                  │
//	                          └───── cursor ─────┘
//
// Each record notes the revision at which its row last changed. A page has the current version of the rows that
// changed after a cursor. The size of the cluster does not matter. Any leader can continue from
// any cursor. Pages may be lost, repeated and reordered.
//
// In the other direction, hosts report their keys, routes and problems. [CleanReport] bounds such a report.
//
// The package does no I/O.
