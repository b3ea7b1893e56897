package record

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The lengths of short leases, in milliseconds.
const (
	// DefaultLeaseMs outlasts an election, and has a window of 6 s.
	DefaultLeaseMs = 4_000
	// CautiousLeaseMs is for VMs that the end of a lease kills, and for large clusters.
	CautiousLeaseMs = 15_000
	// RestartLeaseMs is for the VMs of a host whose daemon restarts, or whose machine shuts down.
	RestartLeaseMs = 30_000
)

// FenceGracePeriod is how long the leader waits for a host whose machine is evidently running, in nanoseconds. It is about the
// window of the cautious lease.
const FenceGracePeriod = 23_800 * Millisecond

// MaxHostsOfDefaultLease is the number of hosts that send about as many heartbeats with the default lease as 10,000 with the cautious one.
const MaxHostsOfDefaultLease = 2_500

// SlowWriteMs is the time for a write from which an election may outlast the default lease.
const SlowWriteMs = 200

// LeaseMsForWrites returns the shortest lease that outlasts an election among servers that need writeMs for each write. With one
// split vote, an election takes two timeouts and up to six writes in a row, and a host can wait for about two thirds of its lease.
func LeaseMsForWrites(writeMs uint32) uint32 { return 6_000 + 10*min(writeMs, 60_000) }

// AdvisedLeaseMs returns a round lease that still suits disks which become a quarter slower than writeMs.
func AdvisedLeaseMs(writeMs uint32) uint32 {
	const step = 5_000
	leaseMs := LeaseMsForWrites(writeMs + writeMs/4)
	return (leaseMs + step - 1) / step * step
}

// Suspends reports whether the end of its lease suspends a VM on a host. Otherwise the VM is killed.
func Suspends(spec *blixardv1.VMSpec, host *logv1.HostFacts) bool {
	return host.GetFreezes() && spec.GetOnLeaseEnd() != blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
}

// ShortLeaseMs returns the length of a VM's short lease on a host.
func ShortLeaseMs(settings *logv1.Settings, spec *blixardv1.VMSpec, host *logv1.HostFacts) uint32 {
	leaseMs := spec.LeaseMs()
	if leaseMs == 0 {
		leaseMs = settings.GetLeaseMs()
		if !Suspends(spec, host) {
			leaseMs = max(leaseMs, CautiousLeaseMs)
		}
	}

	if host.GetRestarting() {
		return max(leaseMs, RestartLeaseMs)
	}
	return leaseMs
}

// UsualRenewMs returns the renewal interval that goes with a lease: a fifth of it, and at most 3 s.
func UsualRenewMs(leaseMs uint32) uint32 { return min(leaseMs/5, 3_000) }

// usualKillMs returns the kill time that goes with a lease: a third of it in whole seconds, from 1 s to 5 s.
func usualKillMs(leaseMs uint32) uint32 { return min(max(leaseMs/3_000, 1), 5) * 1_000 }
