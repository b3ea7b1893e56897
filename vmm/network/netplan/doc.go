// Package netplan decides which routes, filters and names a host must have.
//
//	NetworkTable (from the cluster) ──► Table ──► Plan ──► the router, or the simulator
//	                                      └─────► names, and the way out
//
// A [Table] accumulates the rows that the cluster sends to every host. Each row contributes entries to the
// host's [Plan], independently of all other rows. So the work for a change depends only on the size of that
// change, and the same rows always give the same plan. The replicas of a service contribute together.
//
// Rows come from other machines. A value that can't be parsed contributes no entry.
//
// The package does no I/O.
package netplan
