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
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// mib is the unit of sizes in records.
const mib = 1 << 20

// VM converts a VM as State.Shown returns it. nodeName returns the name of a node.
func VM(vm *logv1.VM, nodeName func(id uint64) string) *blixardv1.VM {
	return &blixardv1.VM{
		Name: vm.Name, Uid: vm.Uid, Labels: vm.GetTags().GetLabels(), Annotations: vm.GetTags().GetAnnotations(),
		Revision: vm.Revision, CreateTime: vm.CreateTime,
		Spec: Spec(record.WrittenSpec(vm)), EffectiveSpec: Spec(vm.Spec), Generation: vm.SpecGeneration,
		DesiredState: desiredState(vm), Status: vmStatus(vm, nodeName), PauseRevision: vm.PauseRevision,
	}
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
	st := vm.GetStatus()
	p := vm.GetPlacement()
	out := &blixardv1.VMStatus{
		Phase: blixardv1.VMPhase(st.GetPhase()), Reason: st.GetReason(), Message: text.Sentence(st.GetMessage()), ChangeTime: st.GetChangeTime(),
		ObservedRevision: observedRevision(vm), Node: p.GetNode(), Hypervisor: p.GetHypervisor(),
		Generation: st.GetSpecGeneration(), StartCount: st.GetAttempt(), FailureCount: st.GetFailures(),
		Health: blixardv1.HealthState(st.GetHealth()), HealthMessage: st.GetHealthMessage(), Boot: convertBoot(st),
		Migration: convertMigration(vm.Migration), Build: convertBuild(vm.Runner, st.GetBuiltGeneration(), nodeName),
		ReadyGeneration: max(st.GetBuiltGeneration(),
			st.GetSpecGeneration()), RestartPending: restartPending(vm), FromTemplate: st.GetFromTemplate(), MemoryMessage: record.DescribeMemory(vm),
		Resizing: isResizing(vm), RestoreSnapshot: vm.GetRestore().GetName(), Finished: record.HasFinished(vm),
	}
	if list := vm.PreparedNodes; len(list) > 0 {
		if out.Build == nil {
			out.Build = &blixardv1.VMBuild{}
		}
		for _, id := range list {
			if name := nodeName(id); name != "" {
				out.Build.PrebuildNodes = append(out.Build.PrebuildNodes, name)
			}
		}
	}
	if h := vm.GetRunner().GetHypervisor(); h != 0 {
		out.Hypervisor = h
	}
	if st.GetBuildMessage() != "" {
		if out.Build == nil {
			out.Build = &blixardv1.VMBuild{}
		}
		out.Build.Message = st.BuildMessage
	}
	if m := st.GetMemoryMib(); m != 0 {
		out.MemoryBytes = proto.Uint64(m * mib)
	}
	ended := out.Phase == blixardv1.VMPhase_VM_PHASE_FAILED || out.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED
	if ended && st.GetAttempt() > 0 {
		out.ExitCode = proto.Int32(st.ExitCode)
	}
	if out.Phase == blixardv1.VMPhase_VM_PHASE_FAILED && record.IsCleanExit(vocab.ReasonOf(st), st.GetExitCode()) {
		out.Phase = blixardv1.VMPhase_VM_PHASE_PENDING // it is started again
	}
	if f := st.GetLastFailure(); f != nil && !record.IsCleanExit(vocab.ReasonOf(f), f.ExitCode) {
		out.LastFailure = &blixardv1.VMFailure{Start: f.Attempt, Reason: f.Reason, Message: f.Message, ExitCode: proto.Int32(f.ExitCode), Time: f.Time}
	}
	for i, a := range vm.Attachments {
		if i < len(vm.GetSpec().NetworkInterfaces()) { // the others were of earlier specs
			out.Interfaces = append(out.Interfaces, &blixardv1.VMInterface{
				Network: a.Network, Address: a.Address, Address6: a.Address6, Mac: a.Mac, ServiceAddress: a.ServiceAddress, ServiceAddress6: a.ServiceAddress6,
			})
		}
	}
	out.InService = network.InService(vm)
	out.PortConflicts = Each(vm.PortConflicts, portConflict)
	for _, v := range vm.Volumes {
		if v.OwnDisk != "" {
			out.Disks = append(out.Disks, &blixardv1.VMDisk{Name: v.OwnDisk, Uid: v.Uid, Volume: v.Volume})
			continue
		}
		out.Volumes = append(out.Volumes, &blixardv1.VMVolume{Volume: v.Volume, Uid: v.Uid, ReadOnly: v.ReadOnly,
			Detaching: v.Leaving, Unnamed: isUnnamed(v.Uid)})
	}
	out.Devices = convertDevices(p.GetDevices())
	return out
}

// convertBoot returns the report of a guest. The last report of a lost host may be outdated, and is left out.
func convertBoot(st *logv1.VMStatus) *blixardv1.BootReport {
	if st.GetBoot() == nil || st.Phase == logv1.Phase_PHASE_UNREACHABLE {
		return nil
	}
	return &blixardv1.BootReport{State: blixardv1.BootState(st.Boot.State), FailedUnits: st.Boot.FailedUnits}
}

// isResizing reports whether the host is changing the memory of a running guest to that of its spec, and
// has not failed to do so.
func isResizing(vm *logv1.VM) bool {
	st := vm.GetStatus()
	boot := st.GetBootedMemoryMib()
	return boot != 0 && vm.Run && !vm.Paused && st.GetMemoryMessage() == "" && st.GetMemoryMib() != min(vm.GetSpec().MemoryMiB(), boot)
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
	st := vm.GetStatus()
	p := vm.GetPlacement()
	revision := acknowledgedRevision(vm)
	if m := vm.RestartMark; m != nil && vm.Run && p.GetIncarnation().GetIndex() == m.Incarnation && st.GetAttempt() <= m.Attempt {
		revision = min(revision, m.Revision-1) // the VM has not been restarted yet
	}
	if restartPending(vm) {
		revision = min(revision, vm.SpecRevision-1)
	}
	return revision
}

func convertMigration(m *logv1.Migration) *blixardv1.VMMigration {
	if m == nil {
		return nil
	}
	out := &blixardv1.VMMigration{
		Id: m.Id, State: blixardv1.MigrationState(m.State), Offline: m.Offline, From: m.From, To: m.To, Message: text.Sentence(m.Message),
		StartTime: m.StartTime, EndTime: m.EndTime, SentBytes: m.GetProgress().GetSentBytes(), RemainingBytes: m.GetProgress().GetLeftBytes(),
	}
	if m.DowntimeMs != 0 {
		out.Downtime = durationFromMs(m.DowntimeMs)
	}
	return out
}

func durationFromMs(n uint32) *durationpb.Duration {
	return durationpb.New(time.Duration(n) * time.Millisecond)
}

func convertBuild(r *logv1.Runner, generation uint32, nodeName func(uint64) string) *blixardv1.VMBuild {
	if r == nil {
		return nil
	}
	out := &blixardv1.VMBuild{Generation: generation, Path: r.StorePath, SizeBytes: r.ClosureBytes}
	for _, id := range r.Nodes {
		if name := nodeName(id); name != "" {
			out.Nodes = append(out.Nodes, name)
		}
	}
	return out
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
func Generations(vm *logv1.VM, history []*logv1.Generation, nodeName func(uint64) string) (list []*blixardv1.VMGeneration) {
	newest := &logv1.Generation{SpecGeneration: vm.SpecGeneration, Spec: vm.Spec, WrittenSpec: vm.WrittenSpec, Runner: vm.Runner}
	for _, g := range slices.Backward(append(slices.Clone(history), newest)) {
		out := &blixardv1.VMGeneration{
			Generation: g.SpecGeneration, Spec: Spec(cmp.Or(g.WrittenSpec, g.Spec)), ReplaceTime: g.CreateTime, Build: convertBuild(g.Runner,
				g.SpecGeneration, nodeName),
			Packages: packages(g.Runner), WritableLayer: g.Spec.GetBoot().GetProgram().GetWritableLayer(),
		}
		if g.SpecGeneration == vm.GetStatus().GetSpecGeneration() { // all of them could exceed the size limit of gRPC
			out.EffectiveSpec = Spec(g.Spec)
		}
		list = append(list, out)
	}
	return list
}

// Verdicts converts the reasons for a VM's host.
func Verdicts(list []*logv1.Verdict) (out []*blixardv1.PlacementVerdict) {
	for _, v := range list {
		out = append(out, &blixardv1.PlacementVerdict{Node: v.Node, Fits: v.Fits, Chosen: v.Chosen, Reasons: v.Reasons, LoadPercent: float64(v.Load) / 1e4})
	}
	return out
}
