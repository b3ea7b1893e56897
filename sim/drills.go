package sim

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
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// While faults overlap, almost any delay or expired lease is legitimate. So a run ends with a
// drill: one disturbance of the converged cluster, with an exact expectation. Unlike a story, a drill
// begins in the state that the random run has left.

// drills has the drills by name.
var drills = map[string]func(*drillEnv, *rand.Rand){
	"failover": drillFailover, "restart": drillRestart, "outage": drillOutage, "settings": drillSettings, "orders": drillOrders,
	"health": drillHealth, "crash": drillCrash, "drain": drillDrain, "moves": drillMoves, "teardown": drillTeardown,
}

// drillEnv is a converged world, with the means to disturb and check it.
type drillEnv struct {
	*World
	clients  *Pool
	faults   *Injector
	checkers *Checkers
	drillAt  int64 // when the drill began
}

const (
	failsOver       = "a failover takes one lease"
	keepsVMs        = "a short disturbance ends no VM"
	ordersArrive    = "an order reaches its host at once"
	failuresHandled = "a failure of a guest is handled in time"
	drainAsPlanned  = "a drain does what its dry run shows"
	requestsSucceed = "an accepted move or snapshot succeeds without faults"
	noLeftovers     = "deleted resources leave nothing behind"

	// roundTrips is the time for a few messages, ticks and disk writes in a healed world.
	roundTrips = time.Second
	// inventoryTime is how long a new daemon may take to find its VMs.
	inventoryTime = 2 * time.Second
	// electionLimit allows for several split votes.
	electionLimit = 15 * time.Second
)

// drillNames returns the names of all drills, sorted.
func drillNames() []string { return slices.Sorted(maps.Keys(drills)) }

// runDrill waits until all delayed messages have arrived, and runs a drill.
func runDrill(name string, of *World, clients *Pool, faults *Injector, checkers *Checkers) {
	w := &drillEnv{World: of, clients: clients, faults: faults, checkers: checkers}
	if wait := time.Duration(w.net.lastArrival - w.now); wait > roundTrips {
		w.RunFor(wait)
	}
	w.expect("desired equals observed", w.checkers.LeaseRecoveryLimit(), "not all hosts have a lease", func() bool {
		return w.Leader() != nil && !slices.ContainsFunc(w.memberHosts(), func(m *Machine) bool { return !w.hasFreshLease(m) })
	})
	w.checkers.AwaitConvergence("desired equals observed", "healing")
	if !w.isOver() {
		w.drillAt = w.now
		w.countEvent("Drill" + strings.ToUpper(name[:1]) + name[1:])
		w.traceText(nil, "drill: "+name)
		drills[name](w, w.stream("drill"))
	}
}

// expect fails the run with the text otherwise, unless cond holds within limit.
func (w *drillEnv) expect(promise string, limit time.Duration, otherwise string, cond func() bool) {
	for end := w.now + int64(limit); !w.isOver() && !cond(); w.RunFor(w.cfg.Tick) {
		if w.now >= end {
			w.failRun(promise, "after %v, %s\n%s", limit, otherwise, w.describeNodes())
		}
	}
}

// memberHosts returns the machines that are hosts in the newest state.
func (w *drillEnv) memberHosts() []*Machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *Machine) bool {
		return !m.member || w.newest.nodes[m.id].GetHost() == nil
	})
}

func (w *drillEnv) hasFreshLease(m *Machine) bool {
	h := w.newest.nodes[m.id].Host
	if m.daemon == nil || h.Suspect || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return false
	}
	st := m.daemon.node.Status()
	return st.Granted && st.Epoch == h.Epoch
}

// steadyGuests returns the guests that nothing should kill.
func (w *drillEnv) steadyGuests() (list []*guest) {
	w.eachGuest(func(g *guest) {
		if s := g.dir.shim; s != nil && !s.busy && g.ready && !g.dying && !g.exits && !g.dir.unhealthy {
			list = append(list, g)
		}
	})
	return list
}

// expectNoKill fails the run if one of the guests is stopped or killed within d.
func (w *drillEnv) expectNoKill(guests []*guest, d time.Duration, after string) {
	w.RunFor(d)
	for _, g := range guests {
		w.checkers.Count("drills")
		if g.dying || g.exits {
			w.failRun(keepsVMs, "%s: %s was ended after %s\n%s", g.m.Name, g.instance, after, w.describeNodes())
		}
	}
}

// leaseLeft returns the real time until the first of a host's leases ends. Leases that have ended
// before the drill don't count.
func (w *drillEnv) leaseLeft(m *Machine) time.Duration {
	left, epoch := time.Duration(math.MaxInt64), w.newest.nodes[m.id].GetHost().GetEpoch()
	for _, p := range m.pages { // any order: computes a minimum
		if d := time.Duration(m.clock.realTimeOf(int64(p.Deadline)) - w.now); p.Host.Epoch == epoch && w.now+int64(d) > w.drillAt {
			left = min(left, d)
		}
	}
	return left
}

// awaitLeader waits for an election, and returns the guests whose hosts still have the time to find
// the leader and renew their leases.
func (w *drillEnv) awaitLeader(guests []*guest) []*guest {
	w.expect("a quorum is enough", electionLimit, "the cluster has no leader", func() bool { return w.Leader() != nil })
	return slices.DeleteFunc(guests, func(g *guest) bool { return w.leaseLeft(g.m) < roundTrips })
}

// realDuration returns how long ms milliseconds take on the slowest clock.
func (w *drillEnv) realDuration(ms uint32) time.Duration {
	return time.Duration(float64(ms) * 1e6 / (1 - float64(w.settings.DriftPpm)/1e6))
}

// failoverTime returns the longest real time from a host's last contact with the leader until its
// fence. The formula is that of docs/architecture.md.
func (w *drillEnv) failoverTime(m *Machine) time.Duration {
	n := &w.newest
	s := n.meta.Settings
	lease := s.LeaseMs
	for _, name := range n.vmsOn(m.id) {
		if p := n.vms[name].Placement; p.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
			lease = max(lease, p.LeaseMs)
		}
	}
	drift := float64(s.DriftPpm) / 1e6
	return w.realDuration(uint32((float64(lease)/(1-drift)+float64(s.KillMs))*(1+drift))) + roundTrips
}

// drillFailover switches a host off. The cluster must mark it as suspect after three renewals, and
// release its VMs with short leases after one lease. The guests of other hosts must continue.
func drillFailover(w *drillEnv, r *rand.Rand) {
	n := &w.newest
	hosts := slices.DeleteFunc(w.memberHosts(), func(m *Machine) bool { return len(n.meta.Voters) < 3 && m.Server })
	if len(hosts) == 0 {
		return
	}
	m := pickOne(r, hosts...)
	limit := w.failoverTime(m)
	m.powerOff()
	others := w.awaitLeader(w.steadyGuests())
	end := w.now + int64(limit)
	w.expect(failsOver, w.realDuration(3*n.meta.Settings.RenewMs)+roundTrips, m.Name+" is off, and not suspect", func() bool { return n.nodes[m.id].Host.Suspect })
	w.expect(failsOver, time.Duration(end-w.now), m.Name+" is suspect, and still has VMs with short leases", func() bool {
		return !slices.ContainsFunc(n.vmsOn(m.id), func(name string) bool { return n.vms[name].Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT })
	})
	w.expectNoKill(others, 0, "the loss of "+m.Name)
	w.stillBroken = []*Machine{m}
	w.checkers.AwaitConvergence(failsOver, "the loss of "+m.Name)
}

// drillRestart restarts a daemon, as an upgrade does. All guests must continue.
func drillRestart(w *drillEnv, r *rand.Rand) {
	m := pickOne(r, append(w.memberHosts(), w.Leader())...)
	guests := w.steadyGuests()
	m.stopDaemon(true)
	m.startDaemon()
	w.RunFor(inventoryTime)
	w.expectNoKill(w.awaitLeader(guests), w.realDuration(w.newest.meta.Settings.LeaseMs), "the restart of "+m.Name)
	w.checkers.AwaitConvergence(keepsVMs, "the restart of "+m.Name)
}

// drillOutage stops all servers until the short leases have ended. Guests with a long lease must
// continue, if it lasts until their host has a new epoch.
func drillOutage(w *drillEnv, _ *rand.Rand) {
	guests, s := w.steadyGuests(), w.newest.meta.Settings
	for _, m := range w.serverMachines() {
		m.stopDaemon(true)
		m.restartDaemon(int64(w.realDuration(s.LeaseMs)))
	}
	w.RunFor(w.realDuration(s.LeaseMs) + inventoryTime)
	w.awaitLeader(nil)
	var last time.Duration
	guests = slices.DeleteFunc(guests, func(g *guest) bool {
		if g.dir.bound.class != logv1.LeaseClass_LEASE_CLASS_LONG {
			return g.dir.bound.class == logv1.LeaseClass_LEASE_CLASS_SHORT
		}
		left := time.Duration(g.m.clock.realTimeOf(int64(g.m.pages[g.dir.bound.page].Deadline)) - w.now)
		last = max(last, left)
		return left < w.failoverTime(g.m)+w.realDuration(s.RenewMs)+3*roundTrips
	})
	w.expectNoKill(guests, last+roundTrips, "an outage of all servers")
	w.checkers.AwaitConvergence(keepsVMs, "an outage of all servers")
}

// drillSettings changes the lengths of the leases. All guests must continue.
func drillSettings(w *drillEnv, r *rand.Rand) {
	guests := w.steadyGuests()
	w.faults.Apply(DrawSettle(r))
	w.expectNoKill(guests, w.realDuration(w.settings.LeaseMs)+roundTrips, "a change of the settings")
	w.checkers.AwaitConvergence(keepsVMs, "a change of the settings")
}

// drillOrders stops, starts and restarts VMs. The host must confirm each order without waiting for
// its next renewal.
func drillOrders(w *drillEnv, r *rand.Rand) {
	n := &w.newest
	for range min(len(n.vms), 8) {
		op := w.clients.Do(&Operation{Verb: pickOne(r, Stop, Start, Restart), Name: pickOne(r, sortedValues(n.vms)...).Name})
		w.expect(ordersArrive, roundTrips, fmt.Sprint("the host has not confirmed ", op), func() bool {
			vm := n.vms[op.Name]
			return vm.GetPlacement() == nil || vm.Status.AssignmentRevision >= op.VM.GetAssignmentRevision()
		})
	}
	w.checkers.AwaitConvergence("desired equals observed", "new orders")
}

// runningVMs returns the steady guests that run the newest spec, and their VMs.
func (w *drillEnv) runningVMs() (guests []*guest, vms []*logv1.VM) {
	for _, g := range w.steadyGuests() {
		if vm := w.newest.vmByUID(g.instance.UID); !g.paused && vm.GetSpecGeneration() == g.dir.specGeneration {
			guests, vms = append(guests, g), append(vms, vm)
		}
	}
	return guests, vms
}

// drillHealth makes guests fail their health checks, one after the other. Each VM must be shown as
// unhealthy after the number of probes in its spec, and not before. Single failures between passed
// probes must not add up.
func drillHealth(w *drillEnv, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, g := range guests {
		g.flaky = vms[i].Spec.Health.GetUnhealthyThreshold() > 1
	}
	w.expectNoKill(guests, 30*time.Second, "single failed probes")
	for i, g := range guests {
		h, start := vms[i].Spec.Health, w.now
		if vms[i].Status.Health != logv1.HealthState_HEALTH_STATE_HEALTHY || g.dir.guest != g {
			continue
		}
		g.unhealthy, g.dir.unhealthy = true, true
		limit := time.Duration(h.UnhealthyThreshold+1)*(w.realDuration(max(h.IntervalMs, h.TimeoutMs))+2*w.cfg.Tick) + roundTrips
		w.expect(failuresHandled, limit, vms[i].Name+" is not shown as unhealthy", func() bool {
			return g.dir.guest != g || w.newest.vms[vms[i].Name].Status.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY
		})
		least := time.Duration(int(h.UnhealthyThreshold)-3) * time.Duration(float64(h.IntervalMs)*1e6/g.m.clock.rate)
		if took := time.Duration(w.now - start); g.dir.guest == g && (took < least || g.failedProbes < h.UnhealthyThreshold) {
			w.failRun(failuresHandled, "%s is shown as unhealthy after %v and %d probes, and has the check %v", vms[i].Name, took, g.failedProbes, h)
		}
	}
	w.checkers.AwaitConvergence(failuresHandled, "the failure of health checks")
}

// drillCrash crashes guests, one after the other. Each status must show the failure at once. Unless the
// policy is never, the next attempt must begin after at most 1.1 s, doubled for each earlier failure.
func drillCrash(w *drillEnv, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, g := range guests {
		name := vms[i].Name
		status := func() *logv1.VMStatus { return w.newest.vms[name].GetStatus() }
		failures := status().GetFailures()
		if g.dir.guest != g || vms[i].Spec.DeleteAfterEnd || failures > 3 {
			continue
		}
		g.terminateWith(shim.Status{Signal: 11})
		w.expect(failuresHandled, roundTrips, "the crash of "+name+" is not shown", func() bool {
			f := status().GetLastFailure()
			return f.GetAttempt() == g.instance.Attempt && f.Reason == "Crashed" && f.ExitCode == 128+11
		})
		if vms[i].Spec.Restart != logv1.RestartPolicy_RESTART_POLICY_NEVER {
			w.expect(failuresHandled, w.realDuration(1100<<failures)+roundTrips, name+" is not started again", func() bool {
				return status().Phase == logv1.Phase_PHASE_BUILDING || status().Attempt > g.instance.Attempt
			})
		}
	}
	if i := slices.IndexFunc(vms, func(vm *logv1.VM) bool {
		return vm.Spec.Restart != logv1.RestartPolicy_RESTART_POLICY_NEVER && !vm.Spec.DeleteAfterEnd
	}); i >= 0 {
		w.restartInBackoff(vms[i])
	}
	w.RunFor(stableRun + 10*time.Second) // the failures must then be forgotten
	w.checkers.AwaitConvergence(failuresHandled, "the crash of guests")
}

// restartInBackoff crashes a VM until its next attempt is seconds away, and then restarts it. The
// request must end the delay.
func (w *drillEnv) restartInBackoff(vm *logv1.VM) {
	status := func() *logv1.VMStatus { return w.newest.vms[vm.Name].GetStatus() }
	var crashed shim.Instance
	for range 2 {
		if !w.RunUntil(time.Minute, func() bool { uid, _ := w.Running(vm.Name); return uid != "" && w.running[uid][0].instance != crashed }) {
			return // the VM fails for another reason
		}
		g := w.running[vm.Uid][0]
		crashed = g.instance
		g.terminateWith(shim.Status{Signal: 11})
	}
	w.expect(failuresHandled, roundTrips, "the crash of "+vm.Name+" is not shown", func() bool {
		return status().GetLastFailure().GetAttempt() == crashed.Attempt
	})
	w.clients.Do(&Operation{Verb: Restart, Name: vm.Name})
	w.expect(ordersArrive, roundTrips, "the restart of "+vm.Name+" has not ended its backoff", func() bool {
		return status().Phase == logv1.Phase_PHASE_BUILDING || status().Attempt > crashed.Attempt
	})
}

// drillDrain drains a host, and restores it. The drain must begin as its dry run has shown, up to the
// first move. Later moves depend on the order in which VMs stop.
func drillDrain(w *drillEnv, r *rand.Rand) {
	n := &w.newest
	node := n.nodes[pickOne(r, w.memberHosts()...).id]
	op := &logv1.DrainOp{Name: node.Name, Parallel: uint32(r.IntN(3)), StopLocal: r.IntN(2) == 0}
	plan := w.Leader().daemon.node.View().DrainMoves(op.StopLocal, node)
	w.clients.Do(&Operation{Verb: Drain, Name: node.Name, drain: op})
	first := true
	for _, move := range plan {
		vm := n.vms[move.Vm]
		leaves := vm.GetPlacement().GetNodeId() != node.Id || vm.Placement.Leaving || vm.Migration.GetOther() != nil
		next := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT
		if first && (leaves != next || move.Step == logv1.DrainStep_DRAIN_STEP_STOPPING && !vm.Placement.Held) {
			w.failRun(drainAsPlanned, "the dry run has %v, and the placement is %v", move, vm.GetPlacement())
		}
		first = first && !next
	}
	w.checkers.AwaitConvergence(drainAsPlanned, "the drain of "+node.Name)
	w.clients.Do(&Operation{Verb: Restore, Name: node.Name})
	w.checkers.AwaitConvergence(drainAsPlanned, "the restore of "+node.Name)
}

// drillMoves takes a snapshot of each running VM, and moves the VM. A request may be refused, but an
// accepted one must succeed, unless another program on the target has taken one of the VM's ports.
func drillMoves(w *drillEnv, r *rand.Rand) {
	n := &w.newest
	guests, vms := w.runningVMs()
	for i, vm := range vms {
		g := guests[i]
		if vm.Spec.GetProcess() != nil || g.dir.guest != g {
			continue
		}
		if op := w.clients.Do(&Operation{Verb: TakeSnapshot, Name: vm.Name}); op.Snapshot != nil {
			w.expect(requestsSucceed, time.Minute, "the snapshot of "+vm.Name+" is not ready", func() bool {
				return n.snapshots[op.Snapshot.Name].State == logv1.SnapshotState_SNAPSHOT_STATE_READY
			})
		}
		op := w.clients.Do(&Operation{Verb: pickOne(r, MoveVM, MoveVM, LeaveVM), Name: vm.Name})
		if target := op.VM.GetMigration().GetOther(); target != nil && !w.byID(target.NodeId).hasTakenPort(op.VM.Spec) {
			w.expect(requestsSucceed, 2*time.Minute, fmt.Sprint("the move has not succeeded: ", op), func() bool {
				return n.vms[vm.Name].Migration.State == logv1.MigrationState_MIGRATION_STATE_DONE
			})
		}
	}
	w.checkers.AwaitConvergence(requestsSucceed, "snapshots and moves")
}

// drillTeardown deletes all VMs, snapshots, volumes and networks. A network must be kept while a VM uses
// it. No other request may be refused, and no record may remain.
//
// A cluster of one machine also waits until its files are collected.
func drillTeardown(w *drillEnv, _ *rand.Rand) {
	n := &w.newest
	for _, vm := range sortedValues(n.vms) {
		for _, a := range n.vms[vm.Name].GetAttachments() {
			if a.Network != "" && w.clients.Do(NewOperation(&logv1.DeleteNetworkOp{Name: a.Network})).Error == nil && n.vms[vm.Name] != nil {
				w.failRun("what lives has its address", "the network %s is deleted, and %s is attached to it", a.Network, vm.Name)
			}
		}
		w.mustDelete(&logv1.DeleteVMOp{Name: vm.Name})
	}
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all VMs")
	for _, p := range sortedValues(n.snapshots) {
		w.mustDelete(&logv1.DeleteSnapshotOp{Name: p.Name})
	}
	for _, v := range sortedValues(n.volumes) {
		w.mustDelete(&logv1.DeleteVolumeOp{Name: v.Name})
	}
	if w.isOver() {
		return
	}
	node := w.Leader().daemon.node
	node.View().Networks(func(o *logv1.ClusterNetwork) bool {
		w.mustDelete(&logv1.DeleteNetworkOp{Name: o.Name})
		return true
	})
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all resources")
	node.View().Records(func(key string, _ []byte) {
		if kind, _, _ := strings.Cut(key, "/"); !slices.Contains(lastingRecords, kind) {
			w.failRun(noLeftovers, "the state still has the record %q", key)
		}
	})
	if len(n.nodes) == 1 && w.clients.mix.Files > 0 {
		w.RunFor(w.realDuration(uint32(keptFor.Milliseconds())) + 2*roundTrips)
		w.checkCollected(node.View())
	}
}

// lastingRecords has the key prefixes of the records that belong to no VM, snapshot, volume or network.
// SSH host keys are among them, because a key can be created before its VM.
var lastingRecords = []string{"a", "ca", "d", "e", "f", "i", "k", "m", "n", "r", "token", "user"}

func (w *drillEnv) checkCollected(v *cluster.State) {
	v.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if isCollectable(a) {
			w.failRun(noLeftovers, "the file %.8s is still kept after an hour without use", a.Digest)
		}
		return true
	})
}

// mustDelete fails the run unless an operation deletes its resource, or finds it gone.
func (w *drillEnv) mustDelete(what proto.Message) {
	if op := w.clients.Do(NewOperation(what)); op.Unknown || op.Error != nil && op.Error.Code != logv1.ErrorCode_ERROR_CODE_NOT_FOUND {
		w.failRun(noLeftovers, "%v: %v", what, op)
	}
}
