package drill

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

const (
	keepsLeader     = "a slow disk deposes no leader"
	reportsSlowDisk = "each server reports the slow disks"
	electsLeader    = "servers with slow disks elect a leader"

	// slowDiskNoticeLimit is the time for a first write, and two probes of the disk.
	slowDiskNoticeLimit = 45 * time.Second
	// slowElectionLimit allows for several split votes with the slowest disks.
	slowElectionLimit = time.Minute
	// leaderStall is long enough to make a leader resign, unless the other disks are slow too.
	leaderStall = 6 * time.Second
)

// drillSlowSyncs slows the writes of all servers or of one follower, and then disturbs the leader. Half of the runs have the
// lease that the alert advises, with which no guest of another host may be suspended.
func drillSlowSyncs(w *env, r *rand.Rand) {
	if len(w.Newest.Meta.Voters) < 3 {
		return
	}

	delay := time.Duration(chance.Uniform(r, 300*time.Millisecond, 2*time.Second)).Truncate(time.Millisecond)
	leaseMs := record.AdvisedLeaseMs(uint32(delay.Milliseconds()))
	takesAdvice := r.IntN(2) == 0
	if takesAdvice {
		w.useLease(leaseMs)
	} else {
		w.useLease(record.DefaultLeaseMs)
	}
	leader := w.Leader()
	if w.IsOver() || leader == nil {
		return
	}

	slow := w.voters()
	if r.IntN(2) == 0 {
		followers := slices.DeleteFunc(slow, func(m *world.Machine) bool { return m == leader })
		slow = []*world.Machine{chance.Pick(r, followers...)}
	}
	for _, m := range slow {
		m.Disk.SyncDelay = int64(delay)
	}

	watch := w.watchLeases(leader)
	watch.minLeaseMs = leaseMs
	w.expectSlowDisksReported(slow)
	if !w.IsOver() && leader.Daemon.Node.Leads() != watch.term {
		w.FailRun(keepsLeader, "%s no longer leads, with writes of %v\n%s", leader.Name, delay, w.DescribeNodes())
	}

	what := w.disturbSlowLeader(r, leader, delay)
	w.RunFor(toDuration(w.Newest.Meta.Settings.LeaseMs))
	w.expect(electsLeader, slowElectionLimit, "the cluster has no leader after "+what, func() bool { return w.Leader() != nil })
	w.checkers.Count("drills")
	if takesAdvice && w.Newest.Meta.Settings.LeaseMs == leaseMs { // the lease in the spec of a VM may have prevented the change
		w.CountEvent("DrillAdvisedLease")
		watch.expectNoSuspension(w, what)
	}

	for _, m := range slow {
		m.Disk.SyncDelay = 0
	}
	if leader.Daemon == nil {
		leader.PowerOn()
	}
	w.awaitRecovery(what)
}

// disturbSlowLeader cuts the power of the leader or stalls its disk, at any point of a write, and describes that.
func (w *env) disturbSlowLeader(r *rand.Rand, leader *world.Machine, delay time.Duration) string {
	if r.IntN(3) == 0 {
		w.faults.Apply(fault.DiskStall{Node: leader.Number(), For: leaderStall})
		w.causeWrite()
		w.RunFor(leaderStall)
		return fmt.Sprintf("a stall of the leader %s, with writes of %v", leader.Name, delay)
	}

	w.causeWrite()
	w.RunFor(time.Duration(chance.Uniform(r, 0, 4*delay)))
	leader.PowerOff()
	return fmt.Sprintf("the loss of the leader %s, with writes of %v", leader.Name, delay)
}

// expectSlowDisksReported fails the run unless each voter soon reports these machines as slow.
func (w *env) expectSlowDisksReported(slow []*world.Machine) {
	w.causeWrite()
	w.expect(reportsSlowDisk, slowDiskNoticeLimit, "a voter does not report the slow disks", func() bool {
		for _, voter := range w.voters() {
			reported := voter.Daemon.Node.Status().SlowDisks
			for _, m := range slow {
				if !slices.ContainsFunc(reported, func(disk *logv1.SlowDisk) bool { return disk.NodeId == m.ID }) {
					return false
				}
			}
		}
		return true
	})
}

// causeWrite makes the leader append an entry.
func (w *env) causeWrite() {
	for _, host := range w.memberHosts() {
		if w.faults.Apply(fault.Relabel{Node: host.Number()}) {
			return
		}
	}
}

func (w *env) voters() []*world.Machine {
	return slices.DeleteFunc(slices.Clone(w.Machines), func(m *world.Machine) bool {
		return !m.IsMember || !slices.Contains(w.Newest.Meta.Voters, m.ID)
	})
}
