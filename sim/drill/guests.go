package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

const (
	sigsegv          = 11
	segfaultExitCode = 128 + sigsegv

	// firstBackoffMs is the longest delay of the attempt after a first failure.
	firstBackoffMs = 1100
)

// steadyGuests returns the guests that nothing should kill.
func (w *env) steadyGuests() (list []*world.Guest) {
	w.EachGuest(func(g *world.Guest) {
		hasIdleShim := g.Dir.Shim != nil && !g.Dir.Shim.Busy
		mayEnd := g.Dying || g.Exits || g.Dir.Unhealthy
		if hasIdleShim && g.Ready && !mayEnd {
			list = append(list, g)
		}
	})
	return list
}

// runningVMs returns the steady guests that run the newest spec, and their VMs in the same order.
func (w *env) runningVMs() (guests []*world.Guest, vms []*logv1.VM) {
	for _, g := range w.steadyGuests() {
		vm := w.Newest.VMByUID(g.Instance.UID)
		if !g.Paused && vm.GetSpecGeneration() == g.Dir.SpecGeneration {
			guests = append(guests, g)
			vms = append(vms, vm)
		}
	}
	return guests, vms
}

// hasEnded reports whether a guest is no longer that of its VM's directory.
func hasEnded(g *world.Guest) bool { return g.Dir.Guest != g }

// statusOf returns the newest status of a VM, or nil.
func (w *env) statusOf(name string) *logv1.VMStatus { return w.Newest.VMs[name].GetStatus() }

// drillHealth makes guests fail their health checks, one after the other. Each VM must be shown as
// unhealthy after the number of probes in its spec, and not before. Single failures between passed
// probes must not add up.
func drillHealth(w *env, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, guest := range guests {
		guest.Flaky = vms[i].Spec.Health.GetUnhealthyThreshold() > 1
	}
	w.expectNoKill(guests, 30*time.Second, "single failed probes")

	for i, guest := range guests {
		if vms[i].Status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY && !hasEnded(guest) {
			w.failProbes(guest, vms[i])
		}
	}
	w.checkers.AwaitConvergence(failuresHandled, "the failure of health checks")
}

// failProbes makes a guest fail all probes, and checks when its VM is shown as unhealthy.
func (w *env) failProbes(guest *world.Guest, vm *logv1.VM) {
	health := vm.Spec.Health
	start := w.Now
	guest.Unhealthy = true
	guest.Dir.Unhealthy = true

	slowestProbe := w.realDuration(max(health.IntervalMs(), health.TimeoutMs())) + 2*w.Config.Tick
	latest := time.Duration(health.UnhealthyThreshold+1)*slowestProbe + roundTrips
	w.expect(failuresHandled, latest, vm.Name+" is not shown as unhealthy", func() bool {
		return hasEnded(guest) || w.statusOf(vm.Name).Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	})
	if hasEnded(guest) {
		return
	}

	interval := time.Duration(float64(health.IntervalMs()) * float64(time.Millisecond) / guest.Machine.Clock.Rate)
	earliest := time.Duration(int(health.UnhealthyThreshold)-3) * interval
	took := time.Duration(w.Now - start)
	if took < earliest || guest.FailedProbes < health.UnhealthyThreshold {
		w.FailRun(failuresHandled, "%s is shown as unhealthy after %v and %d probes, and has the check %v",
			vm.Name, took, guest.FailedProbes, health)
	}
}

// drillCrash crashes guests, one after the other. Each status must show the failure at once. Unless the
// policy is never, the next attempt must begin after at most 1.1 s, doubled for each earlier failure.
func drillCrash(w *env, _ *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, guest := range guests {
		vm := vms[i]
		hasLongBackoff := w.statusOf(vm.Name).GetFailures() > 3
		if hasEnded(guest) || vm.Spec.DeleteAfterEnd || hasLongBackoff {
			continue
		}
		w.crashGuest(guest, vm)
	}

	if i := slices.IndexFunc(vms, restartsAfterCrash); i >= 0 {
		w.restartInBackoff(vms[i])
	}

	w.RunFor(check.StableRun + 10*time.Second) // the failures must then be forgotten
	w.checkers.AwaitConvergence(failuresHandled, "the crash of guests")
}

func restartsAfterCrash(vm *logv1.VM) bool {
	return vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && !vm.Spec.DeleteAfterEnd
}

// crashGuest crashes a guest, and checks the status of its VM and the time of the next attempt.
func (w *env) crashGuest(guest *world.Guest, vm *logv1.VM) {
	earlierFailures := w.statusOf(vm.Name).GetFailures()
	guest.TerminateWith(shim.Status{Signal: sigsegv})

	w.expect(failuresHandled, roundTrips, "the crash of "+vm.Name+" is not shown", func() bool {
		failure := w.statusOf(vm.Name).GetLastFailure()
		if failure.GetAttempt() != guest.Instance.Attempt {
			return false
		}
		return vocab.ReasonOf(failure) == vocab.Crashed && failure.ExitCode == segfaultExitCode
	})
	if !restartsAfterCrash(vm) {
		return
	}

	backoff := w.realDuration(firstBackoffMs << earlierFailures)
	w.expect(failuresHandled, backoff+roundTrips, vm.Name+" is not started again", func() bool {
		return w.hasBegunAgain(vm.Name, guest.Instance) || newest.HasUsedAllRestarts(w.Newest.VMs[vm.Name])
	})
}

// hasBegunAgain reports whether the attempt after a crashed instance has begun.
func (w *env) hasBegunAgain(name string, crashed shim.Instance) bool {
	status := w.statusOf(name)
	return status.Phase == logv1.Phase_PHASE_BUILDING || status.Attempt > crashed.Attempt || w.isMovedByDrain(name)
}

// isMovedByDrain reports whether a VM is down because a drain of its host copies its disks to another one.
func (w *env) isMovedByDrain(name string) bool {
	vm := w.Newest.VMs[name]
	if vocab.ReasonOf(vm.GetStatus()) != vocab.Moving || !record.IsMigrating(vm) || !vm.Migration.Offline {
		return false
	}
	return w.Newest.Nodes[vm.Placement.GetNodeId()].GetDrain() != nil
}

// restartInBackoff crashes a VM until its next attempt is seconds away, and then restarts it. The
// request must end the delay.
func (w *env) restartInBackoff(vm *logv1.VM) {
	var crashed shim.Instance
	runsAgain := func() bool {
		uid, _ := w.Running(vm.Name)
		return uid != "" && w.RunningGuests[uid][0].Instance != crashed
	}
	for range 2 {
		if !w.RunUntil(time.Minute, runsAgain) {
			return // the VM fails for another reason
		}
		guest := w.RunningGuests[vm.Uid][0]
		crashed = guest.Instance
		guest.TerminateWith(shim.Status{Signal: sigsegv})
	}
	w.expect(failuresHandled, roundTrips, "the crash of "+vm.Name+" is not shown", func() bool {
		return w.statusOf(vm.Name).GetLastFailure().GetAttempt() == crashed.Attempt
	})

	hasFinished := newest.HasUsedAllRestarts(w.Newest.VMs[vm.Name])
	restart := w.clients.Do(&client.Operation{Verb: client.Restart, Name: vm.Name})
	if restart.Error != nil && hasFinished {
		return // another VM has taken its resources (docs/spec/vms.md); the checker "refusals" judges that
	}

	w.expect(requestsArrive, roundTrips, "the restart of "+vm.Name+" has not ended its backoff", func() bool {
		return w.hasBegunAgain(vm.Name, crashed)
	})
}
