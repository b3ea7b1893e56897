package resource

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Fulfils reports whether a VM fulfils a condition, after the change with a revision. An error means
// that the VM will not fulfil it without another change.
func Fulfils(vm *logv1.VM, condition blixardv1.VMCondition, revision uint64) (bool, *logv1.Error) {
	done, err := fulfilsAlone(vm, condition, revision)
	if done && bootspec.IsPod(vm.Spec) && needsProgram(condition) {
		return containersFulfil(vm, condition, revision)
	}
	return done, err
}

// fulfilsAlone is Fulfils without regard to the containers of a pod.
func fulfilsAlone(vm *logv1.VM, condition blixardv1.VMCondition, revision uint64) (bool, *logv1.Error) {
	w := waitedVM{VM: vm, change: min(revision, vm.Revision)}
	deletesItself := vm.Spec.GetDeleteAfterEnd()
	if condition == blixardv1.VMCondition_VM_CONDITION_DELETED {
		willBeDeleted := vm.Deleting || deletesItself
		if revision != 0 && !willBeDeleted {
			return w.failWait("was not deleted", "blixard vm delete NAME")
		}
		return false, nil
	}
	if vm.Deleting {
		if deletesItself && condition == blixardv1.VMCondition_VM_CONDITION_STOPPED {
			return false, nil // the stop ends with the deletion
		}
		return w.failWait("is being deleted", "")
	}

	switch condition {
	case blixardv1.VMCondition_VM_CONDITION_UNSPECIFIED:
		return w.isObserved(), nil
	case blixardv1.VMCondition_VM_CONDITION_COPIED: // the caller also checks IsCopyingVM, which needs the volumes
		return true, nil
	case blixardv1.VMCondition_VM_CONDITION_STARTED:
		return w.hasStartedUnlessRefused()
	case blixardv1.VMCondition_VM_CONDITION_BOOTED:
		return w.hasBooted()
	case blixardv1.VMCondition_VM_CONDITION_RUNNING:
		return w.isRunning()
	case blixardv1.VMCondition_VM_CONDITION_HEALTHY:
		return w.isHealthy()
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
		return !w.isMigrating(), nil
	}
	return false, text.Invalid("condition", text.ConditionUnknown, int32(condition))
}

// waitedVM is a VM with the revision of the change that a client waits for.
type waitedVM struct {
	*logv1.VM
	change uint64
}

// failWait ends a wait. In the advice, NAME stands for the VM or the container, and VMNAME always for the VM.
func (w waitedVM) failWait(problem, next string) (bool, *logv1.Error) {
	subject := "VM "
	if bootspec.IsContainerName(w.Name) {
		subject = "container "
	}

	return false, &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
		Message: subject + w.Name + " " + text.Sentence(problem),
		Advice:  strings.NewReplacer("VMNAME", record.VMName(w.VM), "NAME", w.Name).Replace(next),
	}
}

// failWaitBecause is failWait with a cause, which may have many lines. text.Error would shorten it.
func (w waitedVM) failWaitBecause(problem, message, next string) (bool, *logv1.Error) {
	_, refusal := w.failWait(problem, next)
	cause, remedy := advice.CutRemedy(message)

	refusal.Reason = text.WaitFailed.Name
	refusal.Args = []string{refusal.Message, text.Sentence(cause), refusal.Advice}
	if remedy != nil { // more specific than the advice of the wait, so it comes first
		refusal.Args[2] = advice.Join(remedy.String(), refusal.Advice)
		refusal.Args = append(refusal.Args, remedy.String())
	}
	text.Fill(refusal)
	return false, refusal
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
	if !w.inPhase(logv1.Phase_PHASE_FAILED) {
		return false
	}

	// Whatever the policy is, the host repeats a failed download, and restarts a VM that it has ended for lack of memory.
	if reason := vocab.ReasonOf(w.Status); reason == vocab.BuildFailed || reason == vocab.Displaced {
		return false
	}

	// A container also has this phase while its VM has failed, and then starts again whatever its policy is.
	neverRestarts := w.Spec.GetRestartPolicy() == blixardv1.RestartPolicy_RESTART_POLICY_NEVER && !bootspec.IsContainerName(w.Name)
	return neverRestarts || record.HasFinished(w.VM)
}

// hostRetries is the advice for a VM whose guest doesn't get to run.
const hostRetries = "the host tries again; 'blixard vm stop VMNAME' gives up"

// logsOr returns the advice to read the console of a failed VM, or another one if its guest has not run.
func (w waitedVM) logsOr(advice string) string {
	if record.IsFailureBeforeBoot(vocab.ReasonOf(w.Status)) {
		return advice
	}
	return "blixard logs NAME"
}

func (w waitedVM) hasStarted() (bool, *logv1.Error) {
	status := w.Status
	switch {
	case !w.Run:
		return w.failWait("was stopped", "blixard vm start NAME")
	case !w.isAcknowledged():
		return false, nil
	case vocab.ReasonOf(status) == vocab.HostDrained && w.inPhase(logv1.Phase_PHASE_STOPPED):
		return w.failWaitBecause("does not start", status.Message, "blixard node uncordon "+w.Placement.GetNode())
	case w.Restore != nil && w.inPhase(logv1.Phase_PHASE_FAILED):
		return w.failRestore()
	case len(w.Importing) > 0 && w.inPhase(logv1.Phase_PHASE_FAILED) && vocab.ReasonOf(status) == vocab.BuildFailed:
		return w.failWaitBecause("still uses its shares instead of disks", status.Message, "blixard logs --build NAME")
	}

	// A VM starts with an earlier spec if its newest one can't be built. That is enough, unless the change has asked
	// for a restart with the newest spec.
	wantsNewestSpec := w.RestartWhenBuilt && w.SpecRevision <= w.change
	hasEarlierSpec := status.GetBuildMessage() != ""
	needsBuild := wantsNewestSpec || !hasEarlierSpec
	if _, err := w.isBuilt(); err != nil && needsBuild {
		return false, err
	}

	switch {
	case !w.isObserved() || w.Restore != nil || record.AwaitsFallbackKernel(w.VM):
		return false, nil
	case w.hasFailedPermanently():
		return w.failWaitBecause("failed and will not be restarted", status.Message, w.logsOr("remove the cause, and run 'blixard vm start NAME'"))
	case w.inPhase(logv1.Phase_PHASE_STOPPED): // a short program may have ended already
		return status.Attempt > 0 && !w.restartsAlways(), nil
	case w.inPhase(logv1.Phase_PHASE_PAUSED):
		return w.Paused, nil
	case record.IsTryingKernel(w.VM): // the VM may yet start again, with its previous kernel
		return false, nil
	}
	return w.inPhase(logv1.Phase_PHASE_RUNNING) && vocab.ReasonOf(status) != vocab.Switching, nil
}

// hasStartedUnlessRefused is hasStarted, but ends the wait if the host keeps refusing the start or failing to fetch
// its files. The first failures don't end it, because their cause may pass, or the cluster may try another host.
func (w waitedVM) hasStartedUnlessRefused() (bool, *logv1.Error) {
	if started, err := w.hasStarted(); started || err != nil {
		return started, err
	}

	keepsFailing := w.isObserved() && w.inPhase(logv1.Phase_PHASE_FAILED) && w.Status.Failures >= record.CrashLoops
	if keepsFailing && record.IsFailureBeforeBoot(vocab.ReasonOf(w.Status)) {
		return w.failWaitBecause("does not start", w.Status.Message, hostRetries)
	}
	return false, nil
}

// failRestore ends the wait for a VM that has failed to start from a snapshot.
func (w waitedVM) failRestore() (bool, *logv1.Error) {
	problem := "does not start from the snapshot " + w.Restore.Name
	if w.Restore.Clone { // it has no earlier disks, so a restart would use the snapshot again
		return w.failWaitBecause(problem, w.Status.Message, "Blixard tries again; 'blixard vm delete VMNAME' gives up")
	}

	disks := "its earlier disks"
	mayHaveCopies := w.Spec.GetCopies() > 1 || len(w.Spec.GetVolumes()) > 0
	if mayHaveCopies { // such disks are not put back
		disks += ", or with those of the snapshot if they have copies and were replaced already"
	}
	return w.failWaitBecause(problem, w.Status.Message,
		"Blixard tries again; 'blixard vm restart VMNAME' gives up, and starts the VM with "+disks)
}

func (w waitedVM) hasBooted() (bool, *logv1.Error) {
	started, err := w.hasStarted()
	if err != nil {
		return false, err
	}
	if !w.isObserved() {
		return false, nil
	}

	// After a restart, an earlier spec runs until the newest one is built.
	status := w.Status
	wasRestarted := w.RestartMark.GetRevision() > w.SpecRevision
	if wasRestarted && status.GetSpecGeneration() < w.SpecGeneration {
		return false, nil
	}

	if started {
		switch status.Boot.GetState() {
		case logv1.BootState_BOOT_STATE_FAILED:
			return w.failWaitBecause("has not booted", status.Message, "blixard logs NAME")
		case logv1.BootState_BOOT_STATE_BOOTING:
			if w.inPhase(logv1.Phase_PHASE_STOPPED) {
				return w.failWaitBecause("has ended before it has booted", status.Message, "blixard logs NAME")
			}
		default: // the guest has booted, or does not report its boot
			return true, nil
		}
	}

	if w.inPhase(logv1.Phase_PHASE_FAILED) && status.Failures >= record.CrashLoops {
		return w.failWaitBecause(fmt.Sprintf("has failed %d times in a row", status.Failures), status.Message, w.logsOr(hostRetries))
	}
	return false, nil
}

// isHealthy reports whether the VM has booted, is not degraded, and passes its health check if it has one.
func (w waitedVM) isHealthy() (bool, *logv1.Error) {
	running, err := w.isRunning()
	health := w.Status.GetHealth()
	passes := health == logv1.HealthState_HEALTH_STATE_UNSPECIFIED || health == logv1.HealthState_HEALTH_STATE_HEALTHY
	boot := w.Status.GetBoot()
	hasBooted := boot == nil || boot.State == logv1.BootState_BOOT_STATE_BOOTED
	isUp := running && hasBooted && vocab.ReasonOf(w.Status) != vocab.Degraded
	return isUp && passes, err
}

func (w waitedVM) isMigrating() bool {
	switch w.Migration.GetState() {
	case logv1.MigrationState_MIGRATION_STATE_UNSPECIFIED,
		logv1.MigrationState_MIGRATION_STATE_DONE,
		logv1.MigrationState_MIGRATION_STATE_FAILED:
		return false
	}
	return true
}

func (w waitedVM) isRunning() (bool, *logv1.Error) {
	if w.Paused {
		return w.failWait("was paused", "blixard vm resume VMNAME")
	}

	started, err := w.hasStarted()
	if started && !w.inPhase(logv1.Phase_PHASE_RUNNING) {
		return w.failWaitBecause("has ended and will not be restarted", w.Status.Message, "blixard logs NAME")
	}
	return started, err
}

func (w waitedVM) isPaused() (bool, *logv1.Error) {
	if !w.Paused {
		return w.failWait("is not paused, or was resumed, stopped or restarted", "blixard vm pause NAME")
	}
	if record.HasFinished(w.VM) {
		return w.failWaitBecause("has ended and will not be restarted", w.Status.Message, "blixard vm restart NAME")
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
	if bootspec.IsContainerName(w.Name) { // a run that the end of its VM has interrupted is repeated
		return false, nil
	}

	hasEnded := w.inPhase(logv1.Phase_PHASE_STOPPED) || w.hasFailedPermanently()
	return w.isObserved() && hasEnded, nil
}

func (w waitedVM) isBuilt() (bool, *logv1.Error) {
	status := w.Status
	if vocab.ReasonOf(status) == vocab.SetAside {
		return w.failWaitBecause("gets no host", status.Message, "report the bug with this message, and upgrade")
	}
	if w.Run && vocab.ReasonOf(status) == vocab.NoHostCan {
		return w.failWaitBecause("was accepted, but no host can run it now", status.Message,
			"the VM starts when a host can run it; 'blixard vm explain VMNAME' shows what each host lacks, 'blixard vm delete VMNAME' deletes the VM")
	}

	readyGeneration := max(status.GetBuiltGeneration(), status.GetSpecGeneration())
	if !staysActive(w.VM) || readyGeneration >= w.SpecGeneration {
		return true, nil
	}

	// Only a build by Nix ends the wait when it fails, because a failed download usually succeeds later.
	if !vmspec.NixBuilt(w.Spec) || !w.isAcknowledged() {
		return false, nil
	}

	const showLog = "'blixard logs --build NAME' shows the build log; the host retries; "
	if status.GetBuildMessage() != "" {
		problem := fmt.Sprintf("continues with spec generation %d, because generation %d could not be built",
			status.SpecGeneration, w.SpecGeneration)
		return w.failWaitBecause(problem, status.BuildMessage, showLog+"'blixard vm rollback NAME' restores the earlier spec")
	}
	if w.inPhase(logv1.Phase_PHASE_FAILED) && vocab.ReasonOf(status) == vocab.BuildFailed {
		return w.failWaitBecause("could not be built", status.Message,
			showLog+"'blixard vm update NAME' changes the spec, 'blixard vm delete NAME' deletes the VM")
	}
	return false, nil
}

// isPrebuilt reports whether the cluster has recorded the VM's build. The caller also checks SystemFulfils.
func (w waitedVM) isPrebuilt() (bool, *logv1.Error) {
	if built, err := w.isBuilt(); !built {
		return false, err
	}
	if !staysActive(w.VM) || !vmspec.NixBuilt(w.Spec) {
		return true, nil
	}
	return w.Runner != nil, nil
}

func (w waitedVM) hasMigrated() (bool, *logv1.Error) {
	migration := w.Migration
	switch {
	case migration == nil:
		return w.failWait("is not being moved", "blixard vm migrate NAME")
	case w.change != 0 && migration.Id > w.change: // the id of a migration is the revision of its start
		return w.failWait("was moved again during the wait", "blixard vm get NAME")
	case migration.State == logv1.MigrationState_MIGRATION_STATE_FAILED:
		return w.failWaitBecause("was not moved", migration.Message, "blixard vm get NAME")
	case migration.State != logv1.MigrationState_MIGRATION_STATE_DONE:
		return false, nil
	case !w.Run || record.HasFinished(w.VM): // only the disks have moved
		return true, nil
	}

	w.change = 0 // the status is that of the target
	return w.hasStarted()
}
