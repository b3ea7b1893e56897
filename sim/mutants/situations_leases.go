package mutants

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

var leaseSituations = []Situation{
	reaches(hostReturnsWhileDeclaredOff, twoHosts, "leases: a host responds after it was declared off"),
	reaches(heartbeatOutlivesItsMachine, twoHosts, "leases: a heartbeat is repeated after its host was declared off"),
	reaches(grantsNeverArrive, twoHosts, "leases: the leader withholds Grants that don't reach their host"),
	reaches(rebindOvertakesSuspension, twoHosts, "leases: a rebind reaches a suspended instance"),
	reaches(cloneOutlivesOriginal, sim.Config{Servers: 3, Hosts: 1, Spares: 4}, "leases: a clone on another machine asks for the next epoch"),
	reaches(grantOutlivesEpoch, twoHosts, "leases: a Grant of an ended epoch arrives"),
	reaches(fencedWhileSuspended, soonLost, "leases: a suspended instance outlives its epoch"),
}

// An operator declares a host off that is only cut off. The host returns before the declaration is committed.
func hostReturnsWhileDeclaredOff(s *sim.Story) {
	host := s.Machines[1]
	guest := runOnHost(s, host, "a", sim.WaitVM())
	s.Inject(fault.Comeback{Node: host.Number(), Kind: "confirm_off", Commit: 3 * time.Second})
	awaitSuspect(s, host)
	s.MustDo(client.ConfirmOff, host.Name, nil)

	s.Wait(10 * time.Second)
	require(s, "the declaration is withdrawn", !s.Newest.Nodes[host.ID].Host.Off)
	require(s, "the guest still runs", guest.Dir.Guest == guest)
}

// The network repeats the last heartbeats of a machine that is off, while the fence for its declaration is being committed.
func heartbeatOutlivesItsMachine(s *sim.Story) {
	host := s.Machines[1]
	runOnHost(s, host, "a", sim.WaitVM())
	s.Inject(fault.Echo{Node: host.Number(), For: 3 * time.Second, After: 12 * time.Second})
	s.Wait(2 * time.Second)
	host.PowerOff()

	awaitSuspect(s, host)
	s.Inject(fault.SlowCommit{Kind: "fence", For: 10 * time.Second})
	s.MustDo(client.ConfirmOff, host.Name, nil)

	s.Wait(12 * time.Second)
	state := s.Newest.Nodes[host.ID].Host
	require(s, "the host counts as off", state.Suspect && state.EpochState == logv1.EpochState_EPOCH_STATE_OFF)
}

// A host sends its heartbeats and receives nothing. Its VM must still fail over.
func grantsNeverArrive(s *sim.Story) {
	host := s.Machines[1]
	runOnHost(s, host, "a", sim.ReplaceVM())
	s.MustDo(client.Cordon, "n1", nil)
	s.Inject(fault.Unanswered{Node: host.Number(), For: time.Hour})
	awaitRunningOn(s, s.Machines[2])
}

// A VM gets another lease during an outage, and its daemon receives that before the report of the suspension.
func rebindOvertakesSuspension(s *sim.Story) {
	host := s.Machines[1]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Wait(5 * time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: 5 * time.Second})
	host.Daemon.ObservedAt = s.Now + int64(8*time.Second)

	longer := sim.ReplaceVM()
	longer.Lease = blixardv1.Milliseconds(20_000)
	s.MustDo(client.Update, "a", longer)
	s.Until("the timer is off", time.Minute, func() bool { return guest.Dir.Shim.Timer == 0 })
	s.Inject(fault.ShimPause{Node: host.Number(), For: 4 * time.Second})

	s.Wait(30 * time.Second)
	requireContinuation(s, guest)
	require(s, "the VM has its new lease", guest.Dir.Lease.Ms == 20_000)
}

// A Grant is under way while its host is cut off, fenced, and given the next epoch.
func grantOutlivesEpoch(s *sim.Story) {
	host := s.Machines[1]
	runOnHost(s, host, "a", sim.ReplaceVM())
	s.Wait(5 * time.Second)
	delayNextGrant(s, host, 30*time.Second, (*logv1.Grant).GetGranted)
	s.Inject(fault.Isolate{Node: host.Number(), For: 15 * time.Second})

	s.Wait(30*time.Second + 20*time.Millisecond)
	require(s, "the host stays in its second epoch", host.Daemon.Node.Status().Epoch == 2)
}

// A host runs beside its clone, and then fails. The clone's disks are outdated, so it must not take over the VM.
func cloneOutlivesOriginal(s *sim.Story) {
	host := runOnFourthNode(s, sim.WaitVM())
	epoch := s.Newest.Nodes[host.ID].Host.Epoch
	s.Inject(fault.Clone{To: 1, For: time.Hour}) // this spare has hardware ids
	s.Wait(20 * time.Second)
	host.PowerOff()

	s.Wait(time.Minute)
	require(s, "the clone gets no epoch", s.Newest.Nodes[host.ID].Host.Epoch == epoch)
}

// delayNextGrant returns when a Grant that matches has left for a host, and lets it arrive late.
func delayNextGrant(s *sim.Story, host *world.Machine, delay time.Duration, matches func(*logv1.Grant) bool) {
	isSent := false
	isAwaited := func(m core.Message) bool { return m.To == host.ID && matches(m.Envelope.GetGrant()) }
	world.Observe(s.World, func(e world.NodeStepped) {
		if !isSent && slices.ContainsFunc(e.Output.Messages, isAwaited) {
			isSent = true
			delayIncoming(s, host, delay)
		}
	})
	s.Until("the Grant is sent", time.Minute, func() bool { return isSent })
	delayIncoming(s, host, 0)
}
