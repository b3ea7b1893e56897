package record

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file turns records of the state into the clauses of events, refusals and explanations. Most
// results are markers of package text.

// FirstLine returns a message up to its first line break.
func FirstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// CrashLoops is the number of failures without a stable run in between that counts as a crash loop.
const CrashLoops = 3

// IsWait reports whether a VM with this reason fails to start only until its host has its data, or has stopped its original.
// The host counts such attempts as failures, for its backoff and to end the wait of a command, but they are not crashes.
func IsWait(reason vocab.VMReason) bool {
	return reason == vocab.DiskMissing || reason == vocab.OriginalOn
}

// IsRefusedStart reports whether a VM with this reason has failed because of an obstacle on its host, before its guest ran.
func IsRefusedStart(reason vocab.VMReason) bool {
	return slices.Contains([]vocab.VMReason{vocab.StartFailed, vocab.OriginalOn, vocab.DiskMissing, vocab.PortTaken}, reason)
}

// IsFailureBeforeBoot reports whether a VM with this reason has failed before its guest ran. Its console then doesn't show
// the cause, and may not exist.
func IsFailureBeforeBoot(reason vocab.VMReason) bool {
	return IsRefusedStart(reason) || reason == vocab.BuildFailed
}

// DescribeRestart returns the failure after which a VM was restarted, or "".
func DescribeRestart(vm *logv1.VM) string {
	status := vm.GetStatus()
	failure := status.GetLastFailure()
	hasRestarted := failure != nil && status.GetAttempt() > failure.Attempt
	if !hasRestarted || !vm.Run || vm.Paused {
		return ""
	}

	why := FirstLine(failure.Message)
	if vocab.ReasonOf(failure) != vocab.Unhealthy {
		why = failure.Reason + ": " + why
	}
	return fmt.Sprintf("the VM was restarted at %s, because attempt %d had ended: %s", DescribeTime(failure.Time), failure.Attempt, why)
}

// DescribeStop adds the reason to the reported status of a placed VM that the cluster stops. The host gets the request without its reason.
func DescribeStop(status *logv1.VMStatus, vm *logv1.VM, movesOffline, isStoppedForMove, awaitsDisks bool) {
	placement := vm.Placement
	isKeptStopped := vm.Run && status.Phase == logv1.Phase_PHASE_STOPPED
	hasPlainReason := vocab.ReasonOf(status) == vocab.Stopped

	switch {
	case placement.Leaving && status.Phase == logv1.Phase_PHASE_DELETING:
		status.Phase = logv1.Phase_PHASE_STOPPING
		status.Reason = string(vocab.Moving)
		status.Message = text.LeavesDrained.With(placement.Node)
		if movesOffline || placement.UnlessRun || placement.Evacuated {
			status.Message = text.Leaves.With(placement.Node)
		}
	case isStoppedForMove && status.Phase == logv1.Phase_PHASE_STOPPING:
		status.Reason = string(vocab.Moving)
		status.Message = text.Leaves.With(placement.Node)
	case isKeptStopped && placement.Held:
		status.Reason = string(vocab.HostDrained)
		status.Message = text.HeldByDrain.With(placement.Node)
		if vm.Spec.OneOff && status.Attempt > 0 {
			status.Message = text.OneOffInterrupted.With(text.VMHeld.With())
		}
	case isKeptStopped && hasPlainReason && isStoppedForMove:
		status.Message = text.Leaves.With(placement.Node)
	case isKeptStopped && hasPlainReason && awaitsDisks:
		status.Message = text.StoppedForDisks.With(vm.Name)
	}
}

// DescribeCrashLoop returns a message with advice if the VM is in a crash loop, or "".
func DescribeCrashLoop(vm *logv1.VM) string {
	st := vm.GetStatus()
	if st.GetFailures() < CrashLoops || !vm.Run {
		return ""
	}

	message := fmt.Sprintf("the VM is in a crash loop: it has failed %d times in a row, each time within a minute, "+
		"so the delay before each restart grows to at most 5 minutes; the last time it ended %s; "+
		"'blixard vm get %s' shows the failure",
		st.GetFailures(), DescribeLastEnd(st), vm.Name)
	if IsFailureBeforeBoot(vocab.ReasonOf(st)) {
		return message
	}
	return message + fmt.Sprintf(", and 'blixard logs %s' its last output", vm.Name)
}

// DescribeFailedContainer returns a message with advice if a container of a running pod has failed or keeps failing, or "".
func DescribeFailedContainer(vm *logv1.VM) string {
	if !bootspec.IsPod(vm.Spec) || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return ""
	}

	for _, container := range Containers(vm) {
		status := container.Status
		if container.Run && (status.Phase == logv1.Phase_PHASE_FAILED || status.Failures >= CrashLoops) {
			return fmt.Sprintf("the container %s has ended %s; 'blixard logs %s' shows its last output",
				ContainerName(container), DescribeLastEnd(status), container.Name)
		}
	}
	return ""
}

// DescribeLastEnd returns how a VM ended last, as a clause that follows "it ended". A VM that has never run,
// because its build failed or a port was in use, has no exit code.
func DescribeLastEnd(st *logv1.VMStatus) string {
	reason := st.GetLastFailure().GetReason()
	if st.GetPhase() == logv1.Phase_PHASE_FAILED {
		reason = st.GetReason()
	}
	if st.GetExitCode() == 0 && reason != "" {
		return "by " + reason
	}
	return fmt.Sprintf("with exit code %d", st.GetExitCode())
}

// DescribeEarlierHost returns where else a VM was tried before it was placed on its host; "" if nowhere.
func DescribeEarlierHost(vm *logv1.VM) string {
	for _, f := range slices.Backward(vm.StartFailures) {
		if f.NodeId != vm.GetPlacement().GetNodeId() {
			return fmt.Sprintf("the VM did not start on %s before (%s)", f.Node, f.Message)
		}
	}
	return ""
}

// DescribeHostLoss returns which host was lost before a VM was started where it is; "" if none was, or if
// the VM has failed by itself since.
func DescribeHostLoss(vm *logv1.VM) string {
	loss := vm.HostLoss
	if loss == nil || !vm.Run {
		return ""
	}

	failure := vm.GetStatus().GetLastFailure()
	hasFailedSince := failure != nil && failure.Time.AsTime().After(loss.Time.AsTime())
	if hasFailedSince {
		return ""
	}

	when := ""
	if loss.Time != nil {
		when = " at " + DescribeTime(loss.Time)
	}
	if loss.Node == vm.GetPlacement().GetNode() {
		return fmt.Sprintf("the host was lost%s, and has restarted the VM after its return", when)
	}
	return fmt.Sprintf("the earlier host %s was lost%s", loss.Node, when)
}

// DescribeToken returns the message of an event about a token.
func DescribeToken(t *logv1.Token) string {
	switch {
	case t.Kind == logv1.TokenKind_TOKEN_KIND_API:
		return text.TokenForAPI.With(t.Id, t.Name, DescribeRole(t.Role))
	case t.Kind == logv1.TokenKind_TOKEN_KIND_USER:
		return text.TokenForUser.With(t.Id, t.Name, DescribeRole(t.Role))
	case len(t.NodeNames) > 0:
		return text.TokenForNodes.With(t.Id, DescribeInvitedNames(t), describeNodeRole(t.NodeRole))
	}
	return text.TokenForNode.With(t.Id, describeNodeRole(t.NodeRole))
}

func describeNodeRole(role logv1.NodeRole) string {
	if role == logv1.NodeRole_NODE_ROLE_UNSPECIFIED {
		return "auto"
	}
	return strings.ToLower(strings.TrimPrefix(role.String(), "NODE_ROLE_"))
}

// DescribeInvitedNames returns the first few names that an invitation can still admit.
func DescribeInvitedNames(t *logv1.Token) string {
	const maxShown = 10
	if len(t.NodeNames) <= maxShown {
		return strings.Join(t.NodeNames, ", ")
	}
	return strings.Join(t.NodeNames[:maxShown], ", ") + ", ..."
}

// DescribeRole returns the name of a role, such as "admin".
func DescribeRole(r logv1.Role) string {
	return strings.ToLower(strings.TrimPrefix(r.String(), "ROLE_"))
}

// DescribeMigration describes the kind and the hosts of a move.
func DescribeMigration(vm *logv1.VM) string {
	m := vm.Migration
	if m.GetOffline() {
		return text.OfflineFrom.With(m.From)
	}
	return text.LiveFromTo.With(m.GetFrom(), m.GetTo())
}

// WhyLeft returns the reason for which a VM has left a host.
func WhyLeft(vm *logv1.VM, host string) string {
	switch {
	case leavesToMove(vm):
		return text.HasLeftToMove.With(host)
	case vm.Placement.GetUnlessRun():
		return text.HasLeftAfterFailure.With(host)
	}
	return text.HasLeftForDrain.With(host)
}

// leavesToMove reports whether an offline move or a shutdown takes a VM from its host.
func leavesToMove(vm *logv1.VM) bool {
	return vm.GetMigration().GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING || vm.Placement.GetEvacuated()
}

// DescribeSilence returns since when a host does not respond, with a leading space, or "".
func DescribeSilence(n *logv1.Node) string {
	since := n.Host.GetSilentSince()
	switch {
	case n.Host.GetLapsed():
		return " " + text.WithValidLease.With()
	case n.Host.GetSilentEarlier():
		return " " + text.SinceOrEarlier.With(DescribeTime(since))
	case since != nil:
		return " " + text.SinceTime.With(DescribeTime(since))
	}
	return " lately"
}

// DescribeTime returns a time in UTC, to the second.
func DescribeTime(t *timestamppb.Timestamp) string {
	return t.AsTime().Format("2006-01-02 15:04:05 UTC")
}

// DescribePhase returns the name of a phase in lower case.
func DescribePhase(p logv1.Phase) string {
	return strings.ToLower(strings.TrimPrefix(p.String(), "PHASE_"))
}

// DescribeHosts names up to three hosts, or two and the number of the others.
func DescribeHosts(names []string) string {
	switch n := len(names); {
	case n == 1:
		return names[0]
	case n <= 3:
		return text.EachOf.With(strings.Join(names[:n-1], ", "), names[n-1])
	default:
		return text.EachOfMore.With(names[0], names[1], n-2)
	}
}

// DescribeNames lists up to five names, and counts the rest.
func DescribeNames(names []string) string {
	const most = 5
	if len(names) > most {
		return text.AndMore.With(strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// DescribeMemory returns how much memory a guest has, if that differs from its spec; otherwise "".
func DescribeMemory(vm *logv1.VM) string {
	status := vm.GetStatus()
	specMiB := vm.GetSpec().MemoryMiB()
	bootedMiB := status.GetBootedMemoryMib()
	currentMiB := status.GetMemoryMib()

	// The size of a guest that has resumed from a snapshot is 0 until its host has queried the balloon.
	if currentMiB == 0 && status.GetMemoryMessage() == "" {
		currentMiB = bootedMiB
	}

	matchesSpec := bootedMiB == specMiB && currentMiB == specMiB
	if bootedMiB == 0 || matchesSpec {
		return ""
	}

	description := fmt.Sprintf("%d MiB, as at its start", bootedMiB)
	if currentMiB != bootedMiB && currentMiB != 0 {
		description = fmt.Sprintf("%d of the %d MiB that it was started with; the balloon holds the rest, which stays reserved until the next start",
			currentMiB, bootedMiB)
	}

	// The balloon can't give a guest more than it has booted with.
	if targetMiB := min(specMiB, bootedMiB); currentMiB != targetMiB {
		if obstacle := status.GetMemoryMessage(); obstacle != "" {
			description += fmt.Sprintf("; the target is %d MiB, but %s", targetMiB, FirstLine(obstacle))
		} else {
			description += fmt.Sprintf("; the target is %d MiB, and the guest has been asked", targetMiB)
		}
	}
	if specMiB > bootedMiB {
		description += fmt.Sprintf("; the next start gives the guest %d MiB, including the memory for its kernel", specMiB)
	}
	return description
}

// DescribeVolumeUser names a VM that holds a volume, with the reason if its spec does not explain that.
func DescribeVolumeUser(vm *logv1.VM, volumeUID string) string {
	if vm.Deleting {
		return text.TheVMBeingDeleted.With(vm.Name)
	}

	i := slices.IndexFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == volumeUID })
	if vm.Volumes[i].Leaving {
		return text.TheVMWithEarlierSpec.With(vm.Name)
	}
	return text.TheVM.With(vm.Name)
}
