package fleet

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// startTimeout is how long a deploy waits for each VM that was built, in addition to its boot.
const startTimeout = 15 * time.Minute

// rollout carries out a plan.
type rollout struct {
	*DeployCmd
	s    *session.Session
	out  io.Writer // for a line about each VM that is up
	plan []*step
}

func (r *rollout) run(local *localNix) error {
	if slices.ContainsFunc(r.plan, (*step).changesCluster) {
		if err := r.s.Confirm("Deploy?"); err != nil {
			return err
		}
	}
	// Otherwise, each repetition of a failed deploy would break one more VM.
	for _, st := range selectSteps(r.plan, func(st *step) bool { return st.recheck }) {
		if st.update { // it may correct the health check
			if err := r.submitSpec(st, st.spec); err != nil {
				return err
			}
			st.update = false
		}
		if err := r.awaitUp(st); err != nil {
			return r.stopAt(st, nil, err)
		}
	}
	for _, st := range r.plan {
		if local != nil && st.build {
			r.s.RenewTimeout(session.BuildTimeout)
			if err := local.uploadClosure(r.s, st.name, st.spec.GetFlake()); err != nil {
				return err
			}
		}
	}
	if err := r.buildAll(); err != nil {
		r.undoUpdates(r.plan)
		return err
	}
	steps := activationOrder(r.plan)
	for i, st := range steps {
		r.s.RenewTimeout(startTimeout)
		if err := r.activate(st); err != nil {
			r.undoUpdates(steps[i:])
			return err
		}
		if !st.prune && st.vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING && !st.recheck {
			if err := r.awaitUp(st); err != nil {
				return r.stopAt(st, steps[i+1:], err)
			}
		}
	}
	return nil
}

// activationOrder returns the steps that change the cluster, so that a system proves itself where a failure
// costs least: new VMs, restarts, VMs that change at their next start, and deletions.
func activationOrder(plan []*step) []*step {
	rank := func(st *step) int {
		return slices.Index([]bool{st.create, st.restart, st.update, st.prune}, true)
	}
	steps := selectSteps(plan, (*step).changesCluster)
	slices.SortStableFunc(steps, func(a, b *step) int { return cmp.Compare(rank(a), rank(b)) })
	return steps
}

// submitSpec creates or updates a VM.
func (r *rollout) submitSpec(st *step, spec *blixardv1.VMSpec) (err error) {
	var vm *blixardv1.VM
	if change := r.change(st, spec); st.create {
		vm, err = r.s.API.VM.CreateVM(r.s.Context(), change.GetCreate())
	} else {
		vm, err = r.s.API.VM.UpdateVM(r.s.Context(), change.GetUpdate())
	}
	if err != nil {
		return fmt.Errorf("cannot deploy the VM %s: %w", output.OneLine(st.name), err)
	}
	st.vm = vm
	return nil
}

// buildAll has the hosts build all new specs while the VMs run.
func (r *rollout) buildAll() error {
	existing, created := submissions(r.plan)
	for _, batch := range [][]*step{existing, created} {
		for _, st := range batch {
			if st.create || st.update {
				if err := r.submitSpec(st, st.spec); err != nil {
					return err
				}
			}
		}
		for _, st := range batch {
			if !st.create && !st.update && st.before.Status.GetGeneration() == 0 {
				continue // the status has the failure of an earlier try, which the restart repeats
			}
			r.s.RenewTimeout(session.BuildTimeout)
			if _, err := r.s.AwaitVM("build", st.vm, session.VMBuilt); err != nil {
				return err
			}
		}
	}
	return nil
}

// activate restarts or deletes a VM as planned, and waits for a deletion.
func (r *rollout) activate(st *step) (err error) {
	var vm *blixardv1.VM
	switch {
	case st.prune:
		vm, err = r.s.API.VM.DeleteVM(r.s.Context(), &blixardv1.DeleteVMRequest{Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision})
		if err == nil {
			_, err = r.s.AwaitVM("delete", vm, session.VMDeleted)
		}
	case st.restart:
		vm, err = r.s.API.VM.RestartVM(r.s.Context(), &blixardv1.RestartVMRequest{Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision})
		st.vm = cmp.Or(vm, st.vm)
	}
	return err
}

// awaitUp waits until a VM has booted and is healthy. Only then does it replace st.vm, whose revision
// protects the changes of other users from a rollback.
func (r *rollout) awaitUp(st *step) error {
	vm, err := r.awaitBoot(st.vm)
	if err != nil {
		return err
	}
	started := st.create || st.restart || st.build
	if units := st.newlyFailed(vm); len(units) > 0 && (started || st.rejected) && r.BootCheck && !r.AllowFailedUnits {
		return &failure.Failure{Code: failure.ExitError, What: "VM " + st.name + " has booted, but units have failed",
			Why: output.OneLine(strings.Join(units, ", ")) + " (--allow-failed-units accepts that)"}
	}
	if st.spec.GetHealth() != nil {
		if vm, err = r.s.AwaitVM("check the health of", st.vm, blixardv1.VMCondition_VM_CONDITION_HEALTHY); err != nil {
			return err
		}
	}
	if st.vm = vm; started || st.recheck {
		fmt.Fprintf(r.out, "%s %s\n", st.name, output.OneLine(r.describeBoot(vm)))
	}
	if _, failed := vm.Annotations[failedAnnotation]; failed && (st.restart || st.recheck) {
		return r.setFailedAnnotation(st, nil)
	}
	return nil
}

// awaitBoot waits until the guest has booted. --boot-timeout begins when the hypervisor of that boot first runs.
func (r *rollout) awaitBoot(changed *blixardv1.VM) (*blixardv1.VM, error) {
	r.s.RenewTimeout(startTimeout + r.BootTimeout)
	if !r.BootCheck {
		return r.s.AwaitVM("start", changed, session.VMStarted)
	}
	var booted bool
	var deadline time.Time
	last := changed
	get := func() (_ *blixardv1.VM, err error) {
		var now *blixardv1.VM
		now, booted, err = r.s.CheckCondition(changed, blixardv1.VMCondition_VM_CONDITION_BOOTED, 500*time.Millisecond)
		last = cmp.Or(now, last)
		return last, err
	}
	return session.NewWait("boot "+changed.Name, "blixard vm logs "+changed.Name, get, func(vm *blixardv1.VM) (string, bool, error) {
		if deadline.IsZero() && vm.Status.GetObservedRevision() >= changed.Revision && vm.Status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING {
			deadline = time.Now().Add(r.BootTimeout)
		}
		if !booted && !deadline.IsZero() && time.Now().After(deadline) {
			return "", false, &failure.Failure{Code: failure.ExitError,
				What: fmt.Sprintf("VM %s has not booted within %s (--boot-timeout)", vm.Name, r.BootTimeout), Why: "last seen: " + vmview.Progress(vm)}
		}
		return vmview.Progress(vm), booted, nil
	}).Await(r.s)
}

// newlyFailed returns the failed units of a VM, except those that had failed in an accepted system before the deploy.
func (st *step) newlyFailed(now *blixardv1.VM) []string {
	return slices.DeleteFunc(slices.Clone(now.GetStatus().GetBoot().GetFailedUnits()), func(unit string) bool {
		return !st.rejected && slices.Contains(st.before.GetStatus().GetBoot().GetFailedUnits(), unit)
	})
}

// describeBoot returns what is known about a VM that has started, as the rest of a sentence about it.
func (r *rollout) describeBoot(vm *blixardv1.VM) string {
	switch boot, on := vm.Status.GetBoot(), " on "+vm.Status.GetNode(); {
	case !r.BootCheck:
		return "has started" + on + "; its boot was not checked."
	case vm.Status.GetPhase() == blixardv1.VMPhase_VM_PHASE_STOPPED:
		return "has run" + on + ", and has ended."
	case boot == nil:
		return "has started" + on + "; its boot can't be checked, because the guest lacks Blixard's NixOS module or a serial console."
	case len(boot.FailedUnits) > 0:
		return "has booted" + on + "; failed units: " + strings.Join(boot.FailedUnits, ", ")
	default:
		return "has booted" + on + "."
	}
}
