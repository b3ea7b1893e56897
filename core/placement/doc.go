// Package placement finds the hosts that are candidates for a VM. Package schedule chooses among them.
//
//	records of nodes ──► HostOf ──► Index ──► the hosts that may fit, emptiest first ──► package schedule
//	                                  │
//	                                  └──► Ledger: the same, after the moves that are planned so far
//
// The [Index] is derived from the records, and keeps the cost of a placement from growing with the cluster. If no
// host fits, the index also explains why. The package does no I/O.
package placement
