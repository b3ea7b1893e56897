// Package drill disturbs a converged cluster once, and expects an exact result.
//
// While faults overlap, almost any delay or expired lease is legitimate. So a run ends with a drill,
// which can check the documented times. Unlike a story, a drill begins in the state that the random run
// has left. docs/simulation.md lists the drills.
package drill

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// drills has the drills by name.
var drills = map[string]func(*env, *rand.Rand){
	"failover": drillFailover, "restart": drillRestart, "outage": drillOutage, "settings": drillSettings, "orders": drillOrders,
	"health": drillHealth, "crash": drillCrash, "drain": drillDrain, "moves": drillMigrations, "teardown": drillTeardown, Deploy: drillDeploy,
	Rot: drillRot, BadBlock: drillBadBlock, Laggard: drillLaggard,
}

// env is a converged world, with the means to disturb and check it.
type env struct {
	*world.World
	clients  *client.Pool
	faults   *fault.Injector
	checkers *check.Checkers
	begun    int64 // when the drill began
}

const (
	failsOver       = "a failover takes one lease"
	keepsVMs        = "a short disturbance ends no VM"
	ordersArrive    = "an order reaches its host at once"
	failuresHandled = "a failure of a guest is handled in time"
	drainAsPlanned  = "a drain does what its dry run shows"
	lossAsForecast  = "a loss does what its rehearsal shows"
	requestsSucceed = "an accepted move or snapshot succeeds without faults"
	noLeftovers     = "deleted resources leave nothing behind"

	// roundTrips is the time for a few messages, ticks and disk writes in a healed world.
	roundTrips = time.Second
	// inventoryTime is how long a new daemon may take to find its VMs.
	inventoryTime = 2 * time.Second
	// restartLimit is the time for orders, the drop of the lost copy, and the boot.
	restartLimit = 15 * time.Second
	// electionLimit allows for several split votes.
	electionLimit = 15 * time.Second
)

// Names returns the names of the drills that suit any world, sorted.
func Names() []string {
	special := []string{Deploy, Rot, BadBlock, Laggard}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(drills)), func(name string) bool { return slices.Contains(special, name) })
}

// Run waits until all delayed messages have arrived, and runs a drill.
func Run(name string, of *world.World, clients *client.Pool, faults *fault.Injector, checkers *check.Checkers) {
	w := &env{World: of, clients: clients, faults: faults, checkers: checkers}
	if wait := time.Duration(w.Net.LastArrival - w.Now); wait > 0 {
		w.RunFor(wait)
	}
	w.expect("desired equals observed", w.checkers.LeaseRecoveryLimit(), "not all hosts have a lease", func() bool {
		return w.Leader() != nil && !slices.ContainsFunc(w.memberHosts(), func(m *world.Machine) bool { return !w.hasFreshLease(m) })
	})
	w.checkers.AwaitConvergence("desired equals observed", "healing")
	if !w.IsOver() {
		w.begun = w.Now
		w.CountEvent("Drill" + strings.ToUpper(name[:1]) + name[1:])
		w.TraceText(nil, "drill: "+name)
		if !slices.Contains([]string{"failover", "restart", "outage", Laggard}, name) {
			w.expectNoBlame()
		}
		drills[name](w, w.Stream("drill"))
	}
}

var blames = []vocab.EventType{vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventServerAbsent, vocab.EventCopyFailed, vocab.EventCopyLost, vocab.EventCopyDropped}

// expectNoBlame fails the run if a later entry reports the failure of a host, a server or a copy.
// A copy may fall out of sync if the last writer has not closed its session (docs/copies.md).
func (w *env) expectNoBlame() {
	isUnclosed := map[string]bool{} // by the uid of the volume
	for _, v := range world.SortedValues(w.Newest.Volumes) {
		isUnclosed[v.Uid] = !w.hasCopy(v.Uid, hasSession) && w.hasCopy(v.Uid, func(c *blocks.Copy) bool { return len(c.Label.GetLog().GetBitmap()) > 0 })
	}
	world.Observe(w.World, func(e mirrors.SessionEnded) { isUnclosed[e.UID] = isUnclosed[e.UID] || e.Err != nil })
	world.Observe(w.World, func(e mirrors.SessionStarting) { // the simulated source of a live move does not wait for its session
		isUnclosed[e.Volume.UID] = isUnclosed[e.Volume.UID] || w.hasCopy(e.Volume.UID, hasSession)
	})
	world.Observe(w.World, func(e world.EntryApplied) {
		mayDrop := slices.ContainsFunc(e.Changes, func(c cluster.Change) bool {
			v, _ := c.Record.(*logv1.ClusterVolume)
			return isUnclosed[v.GetUid()]
		})
		for _, c := range e.Changes {
			if e, _ := c.Record.(*logv1.Event); slices.Contains(blames, vocab.TypeOf(e)) && !(mayDrop && vocab.TypeOf(e) == vocab.EventCopyDropped) {
				w.FailRun(check.NotBlamed, "index %d: no machine has failed, and %s has the event %s", c.Index, e.Node, e.Type)
			}
		}
	})
}

func hasSession(c *blocks.Copy) bool { return c.Session != nil }

// hasCopy reports whether a machine has a matching copy of the volume with a uid.
func (w *env) hasCopy(uid string, matches func(*blocks.Copy) bool) bool {
	return slices.ContainsFunc(w.Machines, func(m *world.Machine) bool {
		v := m.Volumes[uid]
		return v != nil && v.Blocks != nil && matches(v.Blocks)
	})
}

// expect fails the run with the text otherwise, unless cond holds within limit.
func (w *env) expect(promise string, limit time.Duration, otherwise string, cond func() bool) {
	for end := w.Now + int64(limit); !w.IsOver() && !cond(); w.RunFor(w.Config.Tick) {
		if w.Now >= end {
			w.FailRun(promise, "after %v, %s\n%s", limit, otherwise, w.DescribeNodes())
		}
	}
}

// memberHosts returns the machines that are hosts in the newest state.
func (w *env) memberHosts() []*world.Machine {
	return slices.DeleteFunc(slices.Clone(w.Machines), func(m *world.Machine) bool {
		return !m.IsMember || w.Newest.Nodes[m.ID].GetHost() == nil
	})
}

func (w *env) hasFreshLease(m *world.Machine) bool {
	h := w.Newest.Nodes[m.ID].Host
	if m.Daemon == nil || h.Suspect || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return false
	}
	st := m.Daemon.Node.Status()
	return st.Granted && st.Epoch == h.Epoch
}

// steadyGuests returns the guests that nothing should kill.
func (w *env) steadyGuests() (list []*world.Guest) {
	w.EachGuest(func(g *world.Guest) {
		if s := g.Dir.Shim; s != nil && !s.Busy && g.Ready && !g.Dying && !g.Exits && !g.Dir.Unhealthy {
			list = append(list, g)
		}
	})
	return list
}

// expectNoKill fails the run if one of the guests is stopped or killed within d.
func (w *env) expectNoKill(guests []*world.Guest, d time.Duration, after string) {
	w.RunFor(d)
	for _, g := range guests {
		w.checkers.Count("drills")
		if g.Dying || g.Exits {
			w.FailRun(keepsVMs, "%s: %s was ended after %s\n%s", g.Machine.Name, g.Instance, after, w.DescribeNodes())
		}
	}
}

// leaseLeft returns the real time until the first of a host's leases ends. Leases that have ended
// before the drill don't count.
func (w *env) leaseLeft(m *world.Machine) time.Duration {
	left := time.Duration(math.MaxInt64)
	epoch := w.Newest.Nodes[m.ID].GetHost().GetEpoch()
	for _, p := range m.Pages { // any order: computes a minimum
		if d := time.Duration(m.Clock.RealTimeOf(int64(p.Deadline)) - w.Now); p.Host.Epoch == epoch && w.Now+int64(d) > w.begun {
			left = min(left, d)
		}
	}
	return left
}

// awaitLeader waits for an election, and returns the guests whose hosts still have the time to find
// the leader and renew their leases.
func (w *env) awaitLeader(guests []*world.Guest) []*world.Guest {
	w.expect("a quorum is enough", electionLimit, "the cluster has no leader", func() bool { return w.Leader() != nil })
	return slices.DeleteFunc(guests, func(g *world.Guest) bool { return w.leaseLeft(g.Machine) < roundTrips })
}

// realDuration returns how long ms milliseconds take on the slowest clock.
func (w *env) realDuration(ms uint32) time.Duration {
	return time.Duration(float64(ms) * 1e6 / (1 - float64(w.Settings.DriftPpm)/1e6))
}

// failoverTime returns the longest real time from a host's last contact with the leader until its
// fence. The formula is that of docs/architecture.md.
func (w *env) failoverTime(m *world.Machine) time.Duration {
	n := &w.Newest
	s := n.Meta.Settings
	lease := s.LeaseMs
	for _, name := range n.VMsOn(m.ID) {
		if p := n.VMs[name].Placement; p.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
			lease = max(lease, p.LeaseMs)
		}
	}
	drift := float64(s.DriftPpm) / 1e6
	return w.realDuration(uint32((float64(lease)/(1-drift)+float64(s.KillMs))*(1+drift))) + roundTrips
}

// drillFailover switches a host off. The cluster must mark it as suspect after three renewals, and
// release its VMs with short leases after one lease. Those with copies must then run there. The guests of other hosts
// must continue. Each VM must fare as 'blixard rehearse' has forecast.
func drillFailover(w *env, r *rand.Rand) {
	n := &w.Newest
	hosts := slices.DeleteFunc(w.memberHosts(), func(m *world.Machine) bool { return len(n.Meta.Voters) < 3 && m.Server })
	if len(hosts) == 0 {
		return
	}
	m := chance.Pick(r, hosts...)
	if i := slices.IndexFunc(hosts, func(m *world.Machine) bool { return len(w.copiedVMs(m)) > 0 }); i >= 0 && r.IntN(4) > 0 {
		m = hosts[i]
	}
	limit := w.failoverTime(m)
	copied := w.copiedVMs(m)
	forecast := w.forecastLoss(m)
	m.PowerOff()
	others := w.awaitLeader(w.steadyGuests())
	end := w.Now + int64(limit)
	w.expect(failsOver, w.realDuration(3*n.Meta.Settings.RenewMs)+roundTrips, m.Name+" is off, and not suspect", func() bool {
		return n.Nodes[m.ID].Host.Suspect
	})
	w.expect(failsOver, time.Duration(end-w.Now), m.Name+" is suspect, and still has VMs with short leases", func() bool {
		return !slices.ContainsFunc(n.VMsOn(m.ID), func(name string) bool { return n.VMs[name].Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT })
	})
	forecast.compare(w, end)
	for _, vm := range copied {
		w.CountEvent("DrillCopies")
		w.expect(failsOver, time.Duration(end-w.Now)+restartLimit, vm.Name+" has an in-sync copy, and does not run there", func() bool {
			_, host := w.Running(vm.Name)
			return host != nil && slices.Contains(vm.CopyNodes, host.ID) || n.VMs[vm.Name].Placement == nil && w.checkers.FitsNowhere(vm.Name)
		})
	}
	w.expectNoKill(others, 0, "the loss of "+m.Name)
	w.StillBroken = []*world.Machine{m}
	w.checkers.AwaitConvergence(failsOver, "the loss of "+m.Name)
}

// copiedVMs returns the running VMs of a host that must continue on another one, with the usual lease.
func (w *env) copiedVMs(m *world.Machine) []*logv1.VM {
	_, vms := w.runningVMs()
	return slices.DeleteFunc(vms, func(vm *logv1.VM) bool {
		return vm.Placement.GetNodeId() != m.ID || len(vm.CopyNodes) == 0 || vm.Spec.OnHostLoss != 0 || vm.Spec.LeaseMs() != 0 || vm.Spec.DeleteAfterEnd ||
			vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	})
}

// drillRestart restarts a daemon, as an upgrade does. All guests must continue.
func drillRestart(w *env, r *rand.Rand) {
	m := chance.Pick(r, append(w.memberHosts(), w.Leader())...)
	guests := w.steadyGuests()
	m.StopDaemon(true)
	m.StartDaemon()
	w.RunFor(inventoryTime)
	w.expectNoKill(w.awaitLeader(guests), w.realDuration(w.Newest.Meta.Settings.LeaseMs), "the restart of "+m.Name)
	w.checkers.AwaitConvergence(keepsVMs, "the restart of "+m.Name)
}

// drillOutage stops all servers until the short leases have ended. Guests with a long lease must
// continue, if it lasts until their host has a new epoch.
func drillOutage(w *env, _ *rand.Rand) {
	guests := w.steadyGuests()
	s := w.Newest.Meta.Settings
	for _, m := range w.ServerMachines() {
		m.StopDaemon(true)
		m.RestartDaemon(int64(w.realDuration(s.LeaseMs)))
	}
	w.RunFor(w.realDuration(s.LeaseMs) + inventoryTime)
	w.awaitLeader(nil)
	var last time.Duration
	guests = slices.DeleteFunc(guests, func(g *world.Guest) bool {
		if g.Dir.Lease.Class != logv1.LeaseClass_LEASE_CLASS_LONG {
			return g.Dir.Lease.Class == logv1.LeaseClass_LEASE_CLASS_SHORT
		}
		left := time.Duration(g.Machine.Clock.RealTimeOf(int64(g.Machine.Pages[g.Dir.Lease.Page].Deadline)) - w.Now)
		last = max(last, left)
		return left < w.failoverTime(g.Machine)+w.realDuration(s.RenewMs)+3*roundTrips
	})
	w.expectNoKill(guests, last+roundTrips, "an outage of all servers")
	w.checkers.AwaitConvergence(keepsVMs, "an outage of all servers")
}

// drillSettings changes the lengths of the leases. All guests must continue.
func drillSettings(w *env, r *rand.Rand) {
	guests := w.steadyGuests()
	w.faults.Apply(fault.DrawSettle(r))
	w.expectNoKill(guests, w.realDuration(w.Settings.LeaseMs)+roundTrips, "a change of the settings")
	w.checkers.AwaitConvergence(keepsVMs, "a change of the settings")
}

// drillOrders stops, starts and restarts VMs. The host must confirm each order without waiting for
// its next renewal.
func drillOrders(w *env, r *rand.Rand) {
	n := &w.Newest
	for range min(len(n.VMs), 8) {
		op := w.clients.Do(&client.Operation{
			Verb: chance.Pick(r, client.Stop, client.Start, client.Restart), Name: chance.Pick(r, world.SortedValues(n.VMs)...).Name,
		})
		w.expect(ordersArrive, roundTrips, fmt.Sprint("the host has not confirmed ", op), func() bool {
			vm := n.VMs[op.Name]
			return vm.GetPlacement() == nil || vm.Status.AssignmentRevision >= op.VM.GetAssignmentRevision()
		})
	}
	w.checkers.AwaitConvergence("desired equals observed", "new orders")
}

// runningVMs returns the steady guests that run the newest spec, and their VMs.
func (w *env) runningVMs() (guests []*world.Guest, vms []*logv1.VM) {
	for _, g := range w.steadyGuests() {
		if vm := w.Newest.VMByUID(g.Instance.UID); !g.Paused && vm.GetSpecGeneration() == g.Dir.SpecGeneration {
			guests = append(guests, g)
			vms = append(vms, vm)
		}
	}
	return guests, vms
}

// drillHealth makes guests fail their health checks, one after the other. Each VM must be shown as
// unhealthy after the number of probes in its spec, and not before. Single failures between passed
// probes must not add up.
func drillHealth(w *env, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, g := range guests {
		g.Flaky = vms[i].Spec.Health.GetUnhealthyThreshold() > 1
	}
	w.expectNoKill(guests, 30*time.Second, "single failed probes")
	for i, g := range guests {
		h := vms[i].Spec.Health
		start := w.Now
		if vms[i].Status.Health != logv1.HealthState_HEALTH_STATE_HEALTHY || g.Dir.Guest != g {
			continue
		}
		g.Unhealthy = true
		g.Dir.Unhealthy = true
		limit := time.Duration(h.UnhealthyThreshold+1)*(w.realDuration(max(h.IntervalMs(), h.TimeoutMs()))+2*w.Config.Tick) + roundTrips
		w.expect(failuresHandled, limit, vms[i].Name+" is not shown as unhealthy", func() bool {
			return g.Dir.Guest != g || w.Newest.VMs[vms[i].Name].Status.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY
		})
		least := time.Duration(int(h.UnhealthyThreshold)-3) * time.Duration(float64(h.IntervalMs())*1e6/g.Machine.Clock.Rate)
		if took := time.Duration(w.Now - start); g.Dir.Guest == g && (took < least || g.FailedProbes < h.UnhealthyThreshold) {
			w.FailRun(failuresHandled, "%s is shown as unhealthy after %v and %d probes, and has the check %v", vms[i].Name, took, g.FailedProbes, h)
		}
	}
	w.checkers.AwaitConvergence(failuresHandled, "the failure of health checks")
}

// drillCrash crashes guests, one after the other. Each status must show the failure at once. Unless the
// policy is never, the next attempt must begin after at most 1.1 s, doubled for each earlier failure.
func drillCrash(w *env, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, g := range guests {
		name := vms[i].Name
		status := func() *logv1.VMStatus { return w.Newest.VMs[name].GetStatus() }
		failures := status().GetFailures()
		if g.Dir.Guest != g || vms[i].Spec.DeleteAfterEnd || failures > 3 {
			continue
		}
		g.TerminateWith(shim.Status{Signal: 11})
		w.expect(failuresHandled, roundTrips, "the crash of "+name+" is not shown", func() bool {
			f := status().GetLastFailure()
			return f.GetAttempt() == g.Instance.Attempt && vocab.ReasonOf(f) == vocab.Crashed && f.ExitCode == 128+11
		})
		if vms[i].Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER {
			w.expect(failuresHandled, w.realDuration(1100<<failures)+roundTrips, name+" is not started again", func() bool {
				return status().Phase == logv1.Phase_PHASE_BUILDING || status().Attempt > g.Instance.Attempt || newest.HasUsedAllRestarts(w.Newest.VMs[name])
			})
		}
	}
	if i := slices.IndexFunc(vms, func(vm *logv1.VM) bool {
		return vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && !vm.Spec.DeleteAfterEnd
	}); i >= 0 {
		w.restartInBackoff(vms[i])
	}
	w.RunFor(check.StableRun + 10*time.Second) // the failures must then be forgotten
	w.checkers.AwaitConvergence(failuresHandled, "the crash of guests")
}

// restartInBackoff crashes a VM until its next attempt is seconds away, and then restarts it. The
// request must end the delay.
func (w *env) restartInBackoff(vm *logv1.VM) {
	status := func() *logv1.VMStatus { return w.Newest.VMs[vm.Name].GetStatus() }
	var crashed shim.Instance
	for range 2 {
		if !w.RunUntil(time.Minute, func() bool {
			uid, _ := w.Running(vm.Name)
			return uid != "" && w.RunningGuests[uid][0].Instance != crashed
		}) {
			return // the VM fails for another reason
		}
		g := w.RunningGuests[vm.Uid][0]
		crashed = g.Instance
		g.TerminateWith(shim.Status{Signal: 11})
	}
	w.expect(failuresHandled, roundTrips, "the crash of "+vm.Name+" is not shown", func() bool {
		return status().GetLastFailure().GetAttempt() == crashed.Attempt
	})
	hasFinished := newest.HasUsedAllRestarts(w.Newest.VMs[vm.Name])
	if op := w.clients.Do(&client.Operation{Verb: client.Restart, Name: vm.Name}); op.Error != nil && hasFinished {
		return // another VM has taken its resources (docs/vms.md); the checker "refusals" judges that
	}
	w.expect(ordersArrive, roundTrips, "the restart of "+vm.Name+" has not ended its backoff", func() bool {
		return status().Phase == logv1.Phase_PHASE_BUILDING || status().Attempt > crashed.Attempt
	})
}

// drillDrain drains a host, and restores it. The drain must begin as its dry run has shown, up to the
// first move. Later moves depend on the order in which VMs stop.
func drillDrain(w *env, r *rand.Rand) {
	n := &w.Newest
	node := n.Nodes[chance.Pick(r, w.memberHosts()...).ID]
	op := &logv1.DrainOp{Name: node.Name, Parallel: uint32(r.IntN(3)), StopLocal: r.IntN(2) == 0}
	plan := w.Leader().Daemon.Node.View().DrainMoves(op.StopLocal, node)
	w.clients.Do(&client.Operation{Verb: client.Drain, Name: node.Name, Drain: op})
	first := true
	for _, move := range plan {
		vm := n.VMs[move.Vm]
		leaves := vm.GetPlacement().GetNodeId() != node.Id || vm.Placement.Leaving || vm.Migration.GetOther() != nil
		next := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT
		waits := move.AwaitedReplica != "" && !leaves && !vm.Placement.Held
		if first && waits {
			break
		}
		if first && (leaves != next || move.Step == logv1.DrainStep_DRAIN_STEP_STOPPING && !vm.Placement.Held) {
			w.FailRun(drainAsPlanned, "the dry run has %v, and the placement is %v", move, vm.GetPlacement())
		}
		first = first && !next
	}
	w.checkers.AwaitConvergence(drainAsPlanned, "the drain of "+node.Name)
	w.clients.Do(&client.Operation{Verb: client.Uncordon, Name: node.Name})
	w.checkers.AwaitConvergence(drainAsPlanned, "the uncordon of "+node.Name)
}

// drillMigrations takes a snapshot of each running VM, and moves the VM. A request may be refused, but an
// accepted one must succeed, unless another program on the target has taken one of the VM's ports.
func drillMigrations(w *env, r *rand.Rand) {
	n := &w.Newest
	guests, vms := w.runningVMs()
	for i, vm := range vms {
		g := guests[i]
		if vm.Spec.GetProcess() != nil || g.Dir.Guest != g {
			continue
		}
		if op := w.clients.Do(&client.Operation{Verb: client.CreateSnapshot, Name: vm.Name}); op.Snapshot != nil {
			w.expect(requestsSucceed, time.Minute, "the snapshot of "+vm.Name+" is not ready", func() bool {
				return n.Snapshots[op.Snapshot.Name].State == logv1.SnapshotState_SNAPSHOT_STATE_READY
			})
		}
		op := w.clients.Do(&client.Operation{Verb: chance.Pick(r, client.MigrateVM, client.MigrateVM, client.MigrateOffline), Name: vm.Name})
		if target := op.VM.GetMigration().GetOther(); target != nil && !w.ByID(target.NodeId).HasTakenPort(op.VM.Spec) {
			w.expect(requestsSucceed, 2*time.Minute, fmt.Sprint("the move has not succeeded: ", op), func() bool {
				return n.VMs[vm.Name].Migration.State == logv1.MigrationState_MIGRATION_STATE_DONE
			})
		}
	}
	w.checkers.AwaitConvergence(requestsSucceed, "snapshots and moves")
}

// drillTeardown deletes all VMs, snapshots, volumes, secrets, networks and floating addresses. A network must be kept while a VM
// uses it. No other request may be refused, and no record may remain.
//
// A cluster of one machine also waits until its files are collected.
func drillTeardown(w *env, _ *rand.Rand) {
	n := &w.Newest
	for _, vm := range world.SortedValues(n.VMs) {
		for _, a := range n.VMs[vm.Name].GetAttachments() {
			if w.clients.Do(client.NewOperation(&logv1.DeleteNetworkOp{Name: a.Network})).Error == nil && n.VMs[vm.Name] != nil {
				w.FailRun("what lives has its address", "the network %s is deleted, and %s is attached to it", a.Network, vm.Name)
			}
		}
		w.mustDelete(&logv1.DeleteVMOp{Name: vm.Name})
	}
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all VMs")
	for _, p := range world.SortedValues(n.Snapshots) {
		w.mustDelete(&logv1.DeleteSnapshotOp{Name: p.Name})
	}
	for _, v := range world.SortedValues(n.Volumes) {
		w.mustDelete(&logv1.DeleteVolumeOp{Name: v.Name})
	}
	if w.IsOver() {
		return
	}
	node := w.Leader().Daemon.Node
	node.View().Networks(func(o *logv1.ClusterNetwork) bool {
		if o.Name != vmspec.DefaultNetwork {
			w.mustDelete(&logv1.DeleteNetworkOp{Name: o.Name})
		}
		return true
	})
	for _, f := range node.View().FloatingAddresses() {
		w.mustDelete(&logv1.DeleteFloatingAddressOp{Address: f.Address})
	}
	for _, r := range node.View().Secrets() {
		w.mustDelete(&logv1.DeleteSecretOp{Name: r.Name})
	}
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all resources")
	node.View().Records(func(key string, _ []byte) {
		if kind, _, _ := strings.Cut(key, "/"); !slices.Contains(lastingRecords, kind) && key != "w/"+vmspec.DefaultNetwork {
			w.FailRun(noLeftovers, "the state still has the record %q", key)
		}
	})
	if len(n.Nodes) == 1 && w.clients.Workload.Files > 0 {
		w.RunFor(w.realDuration(uint32(check.ArtifactRetention().Milliseconds())) + 2*roundTrips)
		w.checkCollected(node.View())
	}
}

// lastingRecords has the key prefixes of the records that belong to no VM, snapshot, volume or network.
// SSH host keys are among them, because a key can be created before its VM.
var lastingRecords = []string{"a", "ca", "d", "e", "f", "i", "k", "m", "n", "r", "token", "user"}

func (w *env) checkCollected(v *cluster.State) {
	v.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if check.IsCollectable(a) {
			w.FailRun(noLeftovers, "the file %.8s is still kept after an hour without use", a.Digest)
		}
		return true
	})
}

// mustDelete fails the run unless an operation deletes its resource, or finds it gone.
func (w *env) mustDelete(what proto.Message) {
	if op := w.clients.Do(client.NewOperation(what)); op.Unknown || op.Error != nil && op.Error.Code != logv1.ErrorCode_ERROR_CODE_NOT_FOUND {
		w.FailRun(noLeftovers, "%v: %v", what, op)
	}
}
