package resource

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// mib is the unit of sizes in records.
const mib = 1 << 20

// VM converts a VM as State.WithDerivedStatus returns it. nodeName returns the name of a node.
func VM(vm *logv1.VM, nodeName func(id uint64) string) *blixardv1.VM {
	out := &blixardv1.VM{
		Name:          vm.Name,
		Uid:           vm.Uid,
		Labels:        vm.GetTags().GetLabels(),
		Annotations:   vm.GetTags().GetAnnotations(),
		Project:       vm.GetProject(),
		Revision:      vm.Revision,
		CreateTime:    vm.CreateTime,
		Spec:          Spec(record.WrittenSpec(vm)),
		EffectiveSpec: Spec(vm.Spec),
		Generation:    vm.SpecGeneration,
		DesiredState:  desiredState(vm),
		Status:        vmStatus(vm, nodeName),
	}
	if bootspec.IsPod(vm.Spec) {
		addContainers(out, vm, nodeName)
	}
	return out
}

func desiredState(vm *logv1.VM) blixardv1.DesiredState {
	switch {
	case vm.Deleting:
		return blixardv1.DesiredState_DESIRED_STATE_DELETED
	case !vm.Run:
		return blixardv1.DesiredState_DESIRED_STATE_STOPPED
	case vm.Paused:
		return blixardv1.DesiredState_DESIRED_STATE_PAUSED
	}
	return blixardv1.DesiredState_DESIRED_STATE_RUNNING
}

func vmStatus(vm *logv1.VM, nodeName func(uint64) string) *blixardv1.VMStatus {
	status := vm.GetStatus()
	placement := vm.GetPlacement()
	out := &blixardv1.VMStatus{
		Phase:            blixardv1.VMPhase(status.GetPhase()),
		Reason:           status.GetReason(),
		Message:          text.Sentence(status.GetMessage()),
		ChangeTime:       status.GetChangeTime(),
		ObservedRevision: observedRevision(vm),
		Node:             placement.GetNode(),
		Hypervisor:       placement.GetHypervisor(),
		Generation:       status.GetSpecGeneration(),
		StartCount:       status.GetAttempt(),
		FailureCount:     status.GetFailures(),
		Health:           blixardv1.HealthState(status.GetHealth()),
		HealthMessage:    status.GetHealthMessage(),
		Boot:             convertBoot(status),
		Suspensions:      convertSuspensions(status.GetSuspensions()),
		Migration:        convertMigration(vm.Migration),
		Build:            buildStatus(vm, nodeName),
		ReadyGeneration:  max(status.GetBuiltGeneration(), status.GetSpecGeneration()),
		RestartPending:   restartPending(vm),
		FromTemplate:     status.GetFromTemplate(),
		MemoryMessage:    record.DescribeMemory(vm),
		MemoryExcess:     vmspec.MemoryExcess(vm),
		Resizing:         isResizing(vm),
		RestoreSnapshot:  vm.GetRestore().GetName(),
		Finished:         record.HasFinished(vm),
		Interfaces:       convertInterfaces(vm),
		InService:        network.InService(vm),
		Starting:         isStarting(status),
		Importing:        vm.Importing,
		PortConflicts:    Each(vm.PortConflicts, portConflict),
		Devices:          convertDevices(placement.GetDevices()),
	}

	if built := vm.GetRunner().GetHypervisor(); built != 0 {
		out.Hypervisor = built
	}
	if memoryMiB := status.GetMemoryMib(); memoryMiB != 0 {
		out.MemoryBytes = proto.Uint64(memoryMiB * mib)
	}
	addExit(out, status)
	addDisksAndVolumes(out, vm)
	return out
}

// isStarting reports whether a hypervisor runs, and its guest is known not to be ready yet.
func isStarting(status *logv1.VMStatus) bool {
	if status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return false
	}

	isBooting := vocab.ReasonOf(status) == vocab.Booting || status.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTING
	awaitsCheck := status.Health == logv1.HealthState_HEALTH_STATE_UNKNOWN
	awaitsPort := status.Replica == logv1.ReplicaState_REPLICA_STATE_STARTING || status.Replica == logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	return isBooting || awaitsCheck || awaitsPort
}

// buildStatus converts the build of a VM with its failure and its prebuilds, and returns nil if the VM has none of them.
func buildStatus(vm *logv1.VM, nodeName func(uint64) string) *blixardv1.VMBuild {
	build := convertBuild(vm.Runner, vm.GetStatus().GetBuiltGeneration())
	message := vm.GetStatus().GetBuildMessage()
	if len(vm.PreparedNodes) == 0 && message == "" {
		return build
	}

	if build == nil {
		build = &blixardv1.VMBuild{}
	}
	build.PrebuildNodes = existingNames(vm.PreparedNodes, nodeName)
	build.Message = message
	return build
}

// addExit sets the exit code and the last failure. An exit with code 0 is not shown as a failure.
func addExit(out *blixardv1.VMStatus, status *logv1.VMStatus) {
	hasFailed := out.Phase == blixardv1.VMPhase_VM_PHASE_FAILED
	hasEnded := hasFailed || out.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED
	if hasEnded && status.GetAttempt() > 0 {
		out.ExitCode = proto.Int32(status.ExitCode)
	}
	if hasFailed && record.IsCleanExit(vocab.ReasonOf(status), status.GetExitCode()) {
		out.Phase = blixardv1.VMPhase_VM_PHASE_PENDING // it is started again
	}

	failure := status.GetLastFailure()
	if failure != nil && !record.IsCleanExit(vocab.ReasonOf(failure), failure.ExitCode) {
		out.LastFailure = &blixardv1.VMFailure{
			Start:    failure.Attempt,
			Reason:   failure.Reason,
			Message:  failure.Message,
			ExitCode: proto.Int32(failure.ExitCode),
			Time:     failure.Time,
		}
	}
}

func convertInterfaces(vm *logv1.VM) (list []*blixardv1.VMInterface) {
	for i, attachment := range vm.Attachments {
		if i >= len(vm.GetSpec().NetworkInterfaces()) {
			break // the other attachments are those of earlier specs
		}
		list = append(list, &blixardv1.VMInterface{
			Network:         attachment.Network,
			Address:         attachment.Address,
			Address6:        attachment.Address6,
			Mac:             attachment.Mac,
			ServiceAddress:  attachment.ServiceAddress,
			ServiceAddress6: attachment.ServiceAddress6,
		})
	}
	return list
}

// addDisksAndVolumes divides the volumes that a VM holds into its own disks and the others.
func addDisksAndVolumes(out *blixardv1.VMStatus, vm *logv1.VM) {
	for _, held := range vm.Volumes {
		if held.OwnDisk != "" {
			out.Disks = append(out.Disks, &blixardv1.VMDisk{Name: held.OwnDisk, Uid: held.Uid, Volume: held.Volume})
			continue
		}

		// Clients delete the unnamed volumes with their VM. That of an earlier VM was mounted by its name, and has old data.
		isCreatedForVM := strings.HasPrefix(held.Uid, vm.Uid+".")
		out.Volumes = append(out.Volumes, &blixardv1.VMVolume{
			Volume:    held.Volume,
			Uid:       held.Uid,
			ReadOnly:  held.ReadOnly,
			Detaching: held.Leaving,
			Unnamed:   isCreatedForVM && isUnnamed(held.Uid),
		})
	}
}

// convertBoot returns the report of a guest. The last report of a lost host may be outdated, and is left out.
func convertBoot(st *logv1.VMStatus) *blixardv1.BootReport {
	if st.GetBoot() == nil || st.Phase == logv1.Phase_PHASE_UNREACHABLE {
		return nil
	}
	return &blixardv1.BootReport{
		State:            blixardv1.BootState(st.Boot.State),
		FailedUnits:      st.Boot.FailedUnits,
		MissingAddresses: st.Boot.MissingAddresses,
	}
}

func convertSuspensions(s *logv1.Suspensions) *blixardv1.VMSuspensions {
	if s == nil {
		return nil
	}
	return &blixardv1.VMSuspensions{
		Count:   s.Count,
		Last:    durationpb.New(time.Duration(s.LastMs) * time.Millisecond),
		Longest: durationpb.New(time.Duration(s.LongestMs) * time.Millisecond),
	}
}

// isResizing reports whether the host is changing the memory of a running guest to that of its spec, and
// has not failed to do so.
func isResizing(vm *logv1.VM) bool {
	status := vm.GetStatus()
	bootedMiB := status.GetBootedMemoryMib()
	isExecuting := bootedMiB != 0 && vm.Run && !vm.Paused
	hasFailed := status.GetMemoryMessage() != ""
	if !isExecuting || hasFailed {
		return false
	}

	wantedMiB := min(vm.GetSpec().MemoryMiB(), bootedMiB)
	return status.GetMemoryMib() != wantedMiB
}

// staysActive reports whether a host will build and run a VM without another request.
func staysActive(vm *logv1.VM) bool { return vm.Run && !record.HasFinished(vm) }

// restartPending reports whether a VM has yet to restart with its newest spec. RestartWhenBuilt stays
// set after the restart.
func restartPending(vm *logv1.VM) bool {
	return vm.RestartWhenBuilt && staysActive(vm) && vm.GetStatus().GetSpecGeneration() < vm.SpecGeneration
}

// acknowledgedRevision returns a revision whose changes the host of a VM has received.
func acknowledgedRevision(vm *logv1.VM) uint64 {
	if seen := vm.GetStatus().GetAssignmentRevision(); vm.Placement != nil && seen < vm.AssignmentRevision {
		return seen
	}
	return vm.Revision
}

// observedRevision returns a revision whose changes the status of a VM reflects.
func observedRevision(vm *logv1.VM) uint64 {
	revision := acknowledgedRevision(vm)
	if awaitsRequestedRestart(vm) {
		revision = min(revision, vm.RestartMark.Revision-1)
	}
	if restartPending(vm) {
		revision = min(revision, vm.SpecRevision-1)
	}
	return revision
}

// awaitsRequestedRestart reports whether a VM has not been started since a request to restart it.
func awaitsRequestedRestart(vm *logv1.VM) bool {
	mark := vm.RestartMark
	if mark == nil || !vm.Run {
		return false
	}
	isSameIncarnation := vm.GetPlacement().GetIncarnation().GetIndex() == mark.Incarnation
	return isSameIncarnation && vm.GetStatus().GetAttempt() <= mark.Attempt
}

func convertMigration(m *logv1.Migration) *blixardv1.VMMigration {
	if m == nil {
		return nil
	}
	out := &blixardv1.VMMigration{
		Id:             m.Id,
		State:          blixardv1.MigrationState(m.State),
		Offline:        m.Offline,
		From:           m.From,
		To:             m.To,
		Message:        text.Sentence(m.Message),
		StartTime:      m.StartTime,
		EndTime:        m.EndTime,
		SentBytes:      m.GetProgress().GetSentBytes(),
		RemainingBytes: m.GetProgress().GetLeftBytes(),
	}
	if m.DowntimeMs != 0 {
		out.Downtime = durationFromMs(m.DowntimeMs)
	}
	return out
}

func durationFromMs(n uint32) *durationpb.Duration {
	return durationpb.New(time.Duration(n) * time.Millisecond)
}

// convertBuild converts a runner without its holders, which AddHolders adds.
func convertBuild(r *logv1.Runner, generation uint32) *blixardv1.VMBuild {
	if r == nil {
		return nil
	}
	return &blixardv1.VMBuild{
		Generation: generation,
		Path:       r.StorePath,
		SizeBytes:  r.ClosureBytes,
	}
}

// existingNames returns the names of those nodes in a list that still exist.
func existingNames(ids []uint64, nodeName func(uint64) string) (names []string) {
	for _, id := range ids {
		if name := nodeName(id); name != "" {
			names = append(names, name)
		}
	}
	return names
}

func packages(r *logv1.Runner) []string {
	return strings.FieldsFunc(r.GetPackages(), func(c rune) bool { return c == '\n' })
}

func convertDevices(list []*logv1.Device) (out []*blixardv1.VMDevice) {
	for _, d := range list {
		out = append(out, &blixardv1.VMDevice{Kind: d.Kind, Address: d.Address})
	}
	return out
}

// Generations converts the specs that a VM has and had, the newest first.
func Generations(vm *logv1.VM, history []*logv1.Generation) (list []*blixardv1.VMGeneration) {
	newest := &logv1.Generation{
		SpecGeneration: vm.SpecGeneration,
		Spec:           vm.Spec,
		WrittenSpec:    vm.WrittenSpec,
		Runner:         vm.Runner,
	}
	oldestFirst := append(slices.Clone(history), newest)

	for _, generation := range slices.Backward(oldestFirst) {
		out := &blixardv1.VMGeneration{
			Generation:  generation.SpecGeneration,
			Spec:        Spec(cmp.Or(generation.WrittenSpec, generation.Spec)),
			ReplaceTime: generation.CreateTime,
			Build:       convertBuild(generation.Runner, generation.SpecGeneration),
			Packages:    packages(generation.Runner),
		}

		// Clients only compare this number, so that of a pod just has to change with any of its layers.
		for _, layer := range record.WritableLayers(generation.Spec) {
			out.WritableLayer += layer
		}

		// Only the running generation has its effective spec, because all of them could exceed the size limit of gRPC.
		if generation.SpecGeneration == vm.GetStatus().GetSpecGeneration() {
			out.EffectiveSpec = Spec(generation.Spec)
		}
		list = append(list, out)
	}
	return list
}

// Verdicts converts the reasons for a VM's host.
func Verdicts(list []*logv1.Verdict) (out []*blixardv1.PlacementVerdict) {
	for _, v := range list {
		out = append(out, &blixardv1.PlacementVerdict{
			Node:        v.Node,
			Fits:        v.Fits,
			Chosen:      v.Chosen,
			Reasons:     v.Reasons,
			LoadPercent: float64(v.Load) / ppmPerPercent,
		})
	}
	return out
}
