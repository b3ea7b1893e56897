// Package schedule chooses a host for a VM, and explains why other hosts don't fit.
//
// # The model
//
// [Requirements] lists what a VM needs, such as resources, hypervisors and labels. A [Host] has a
// capacity and a usage. The load of a host is its dominant share: the largest of used/capacity over
// vCPUs, memory and disk (Ghodsi et al., NSDI 2011). [Choose] takes the first host that fits in the
// order of
//
//	(load, instances, id)
//
// This order spreads VMs over the emptiest hosts, and evenly over equal ones. The caller keeps its
// hosts in this order (see [Host.Key]). Package placement does that, and leaves out most hosts
// that don't fit. For the replica of a service, Choose prefers the hosts and zones with the fewest other replicas.
//
// Hypervisors and their capabilities are opaque numbers and bits here. The Requirements supply their names
// for messages.
//
// Each reason that rules out a host is an [Obstacle]. A host fits exactly when it has none, so
// choices and explanations always agree.
//
// The package has no clock and no state, so the same arguments give the same result.
package schedule
