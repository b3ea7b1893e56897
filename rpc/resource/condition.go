package resource

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Fulfils reports whether a VM fulfils a condition, after the change with a revision. An error means
// that the VM will not fulfil it without another change.
func Fulfils(vm *logv1.VM, condition blixardv1.VMCondition, revision uint64) (bool, *logv1.Error) {
	w := waitedVM{vm, min(revision, vm.Revision)}
	switch {
	case condition == blixardv1.VMCondition_VM_CONDITION_DELETED:
		if !vm.Deleting && revision != 0 && !vm.Spec.GetDeleteAfterEnd() {
			return w.failWait("was not deleted", "blixard vm delete NAME")
		}
		return false, nil
	case vm.Deleting && vm.Spec.GetDeleteAfterEnd() && condition == blixardv1.VMCondition_VM_CONDITION_STOPPED:
		return false, nil // the stop ends with the deletion
	case vm.Deleting:
		return w.failWait("is being deleted", "")
	}
	switch condition {
	case blixardv1.VMCondition_VM_CONDITION_UNSPECIFIED:
		return w.isObserved(), nil
	case blixardv1.VMCondition_VM_CONDITION_COPIED: // the caller also checks IsCopyingVM, which needs the volumes
		return true, nil
	case blixardv1.VMCondition_VM_CONDITION_STARTED:
		return w.hasStarted()
	case blixardv1.VMCondition_VM_CONDITION_BOOTED:
		return w.hasBooted()
	case blixardv1.VMCondition_VM_CONDITION_RUNNING:
		return w.isRunning()
	case blixardv1.VMCondition_VM_CONDITION_HEALTHY:
		running, err := w.isRunning()
		health := vm.Status.GetHealth()
		return running && (health == 0 || health == logv1.HealthState_HEALTH_STATE_HEALTHY), err
	case blixardv1.VMCondition_VM_CONDITION_PAUSED:
		return w.isPaused()
	case blixardv1.VMCondition_VM_CONDITION_STOPPED:
		return w.isStopped()
	case blixardv1.VMCondition_VM_CONDITION_BUILT:
		return w.isBuilt()
	case blixardv1.VMCondition_VM_CONDITION_PREBUILT:
		return w.isPrebuilt()
	case blixardv1.VMCondition_VM_CONDITION_RESIZED:
		return !isResizing(vm), nil
	case blixardv1.VMCondition_VM_CONDITION_MIGRATED:
		return w.hasMigrated()
	case blixardv1.VMCondition_VM_CONDITION_NOT_MIGRATING:
		state := vm.Migration.GetState()
		return state == 0 || state == logv1.MigrationState_MIGRATION_STATE_DONE || state == logv1.MigrationState_MIGRATION_STATE_FAILED, nil
	}
	return false, text.Invalid("condition", text.ConditionUnknown, int32(condition))
}

// waitedVM is a VM with the revision of the change that a client waits for.
type waitedVM struct {
	*logv1.VM
	change uint64
}

// failWait ends a wait. NAME in the advice stands for the name of the VM.
func (w waitedVM) failWait(problem, advice string) (bool, *logv1.Error) {
	return false, &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
		Message: "VM " + w.Name + " " + text.Sentence(problem), Advice: strings.ReplaceAll(advice, "NAME", w.Name),
	}
}

// isAcknowledged reports whether the host has reported since it received the change.
func (w waitedVM) isAcknowledged() bool { return acknowledgedRevision(w.VM) >= w.change }

// isObserved reports whether the host has also done the restart that the change requires.
func (w waitedVM) isObserved() bool { return observedRevision(w.VM) >= w.change }

func (w waitedVM) inPhase(p logv1.Phase) bool { return w.Status.GetPhase() == p }

func (w waitedVM) restartsAlways() bool {
	policy := w.Spec.GetRestartPolicy()
	return policy == 0 || policy == blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
}

func (w waitedVM) hasFailedPermanently() bool {
	return w.inPhase(logv1.Phase_PHASE_FAILED) && (w.Spec.GetRestartPolicy() == blixardv1.RestartPolicy_RESTART_POLICY_NEVER || record.HasFinished(w.VM))
}

func (w waitedVM) hasStarted() (bool, *logv1.Error) {
	st := w.Status
	switch {
	case !w.Run:
		return w.failWait("was stopped", "blixard vm start NAME")
	case !w.isAcknowledged():
		return false, nil
	case vocab.ReasonOf(st) == vocab.HostDrained && w.inPhase(logv1.Phase_PHASE_STOPPED):
		return w.failWait("does not start: "+st.Message, "blixard node uncordon "+w.Placement.GetNode())
	case w.Restore != nil && w.inPhase(logv1.Phase_PHASE_FAILED):
		disks := "its earlier disks"
		mayHaveCopies := w.Spec.GetCopies() > 1 || len(w.Spec.GetVolumes()) > 0
		if mayHaveCopies { // such disks are not put back
			disks += ", or with those of the snapshot if they have copies and were replaced already"
		}
		return w.failWait("does not start from the snapshot "+w.Restore.Name+": "+st.Message,
			"Blixard tries again; 'blixard vm restart NAME' gives up, and starts the VM with "+disks)
	}
	// A VM starts with an earlier spec if its newest one can't be built.
	needsBuild := w.RestartWhenBuilt && w.SpecRevision <= w.change || st.GetBuildMessage() == ""
	if _, err := w.isBuilt(); err != nil && needsBuild {
		return false, err
	}
	switch {
	case !w.isObserved() || w.Restore != nil:
		return false, nil
	case w.hasFailedPermanently():
		return w.failWait("failed and will not be restarted: "+st.Message, "blixard logs NAME")
	case w.inPhase(logv1.Phase_PHASE_STOPPED):
		return st.Attempt > 0 && !w.restartsAlways(), nil
	}
	return w.inPhase(logv1.Phase_PHASE_RUNNING) || w.Paused && w.inPhase(logv1.Phase_PHASE_PAUSED), nil
}

func (w waitedVM) hasBooted() (bool, *logv1.Error) {
	st := w.Status
	started, err := w.hasStarted()
	switch {
	case err != nil || !w.isObserved():
		return false, err
	case w.RestartMark.GetRevision() > w.SpecRevision && st.GetSpecGeneration() < w.SpecGeneration:
		return false, nil // an earlier spec runs until the restarted one is built
	case started && st.Boot.GetState() == logv1.BootState_BOOT_STATE_FAILED:
		return w.failWait("has not booted: "+st.Message, "blixard logs NAME")
	case started && st.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTING && w.inPhase(logv1.Phase_PHASE_STOPPED):
		return w.failWait("has ended before it has booted: "+st.Message, "blixard logs NAME")
	case started && st.Boot.GetState() != logv1.BootState_BOOT_STATE_BOOTING:
		return true, nil
	case w.inPhase(logv1.Phase_PHASE_FAILED) && st.Failures >= record.CrashLoops:
		return w.failWait(fmt.Sprintf("has failed %d times in a row: %s", st.Failures, st.Message), "blixard logs NAME")
	}
	return false, nil
}

func (w waitedVM) isRunning() (bool, *logv1.Error) {
	if w.Paused {
		return w.failWait("was paused", "blixard vm resume NAME")
	}
	started, err := w.hasStarted()
	if started && !w.inPhase(logv1.Phase_PHASE_RUNNING) {
		return w.failWait("has ended and will not be restarted: "+w.Status.Message, "blixard logs NAME")
	}
	return started, err
}

func (w waitedVM) isPaused() (bool, *logv1.Error) {
	if !w.Paused {
		return w.failWait("is not paused, or was resumed, stopped or restarted", "blixard vm pause NAME")
	}
	if record.HasFinished(w.VM) {
		return w.failWait("has ended and will not be restarted: "+w.Status.Message, "blixard vm restart NAME")
	}
	// A guest that waits for disk space has the same phase, and continues by itself.
	return w.isAcknowledged() && w.inPhase(logv1.Phase_PHASE_PAUSED) && vocab.ReasonOf(w.Status) == vocab.Paused, nil
}

func (w waitedVM) isStopped() (bool, *logv1.Error) {
	if !w.Run {
		return w.isAcknowledged() && w.inPhase(logv1.Phase_PHASE_STOPPED) && w.Deallocated, nil
	}
	if w.restartsAlways() {
		return w.failWait("was started, and its restart policy is always", "blixard vm stop NAME")
	}
	if record.HasFinished(w.VM) { // the caller may need its ports and volumes next
		return w.Deallocated, nil
	}
	return w.isObserved() && (w.inPhase(logv1.Phase_PHASE_STOPPED) || w.hasFailedPermanently()), nil
}

func (w waitedVM) isBuilt() (bool, *logv1.Error) {
	const showLog = "'blixard logs --build NAME' shows the build log; the host retries; "
	switch st := w.Status; {
	case w.Run && vocab.ReasonOf(st) == vocab.NoHostCan:
		return w.failWait("was accepted, but no host can run it now: "+st.Message,
			"the VM starts when a host can run it; 'blixard vm explain NAME' shows what each host lacks, 'blixard vm delete NAME' deletes the VM")
	case !staysActive(w.VM) || max(st.GetBuiltGeneration(), st.GetSpecGeneration()) >= w.SpecGeneration:
		return true, nil
	case !vmspec.NixBuilt(w.Spec) || !w.isAcknowledged(): // a failed download usually succeeds later
	case st.GetBuildMessage() != "":
		return w.failWait(fmt.Sprintf("continues with spec generation %d, because generation %d could not be built: %s", st.SpecGeneration, w.SpecGeneration,
			st.BuildMessage),
			showLog+"'blixard vm rollback NAME' restores the earlier spec")
	case w.inPhase(logv1.Phase_PHASE_FAILED) && vocab.ReasonOf(st) == vocab.BuildFailed:
		return w.failWait("could not be built: "+st.Message, showLog+"'blixard vm update NAME' changes the spec, 'blixard vm delete NAME' deletes the VM")
	}
	return false, nil
}

func (w waitedVM) isPrebuilt() (bool, *logv1.Error) {
	if built, err := w.isBuilt(); !built || !staysActive(w.VM) || !vmspec.NixBuilt(w.Spec) {
		return built, err
	}
	return w.Runner != nil && !slices.ContainsFunc(w.PreparedNodes, func(id uint64) bool { return !slices.Contains(w.Runner.Nodes, id) }), nil
}

func (w waitedVM) hasMigrated() (bool, *logv1.Error) {
	switch m := w.Migration; {
	case m == nil:
		return w.failWait("is not being moved", "blixard vm migrate NAME")
	case w.change != 0 && m.Id > w.change: // the id of a migration is the revision of its start
		return w.failWait("was moved again during the wait", "blixard vm get NAME")
	case m.State == logv1.MigrationState_MIGRATION_STATE_FAILED:
		return w.failWait("was not moved: "+m.Message, "blixard vm get NAME")
	case m.State != logv1.MigrationState_MIGRATION_STATE_DONE:
		return false, nil
	case !w.Run, record.HasFinished(w.VM): // only the disks have moved
		return true, nil
	}
	w.change = 0 // the status is that of the target
	return w.hasStarted()
}
