package vmview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// StatusNotes returns lines with the details of a VM's status, beyond its phase.
func StatusNotes(vm *blixardv1.VM) (lines []string) {
	for _, note := range statusNotes(vm) {
		lines = append(lines, note.String())
	}
	return lines
}

// StatusNotesWithPhase is StatusNotes with the phase at the beginning of each line.
func StatusNotesWithPhase(vm *blixardv1.VM) (lines []string) {
	phase := Phase(vm)
	for _, note := range statusNotes(vm) {
		if note.label == phase { // don't name the phase twice
			lines = append(lines, note.String())
		} else {
			lines = append(lines, phase+": "+note.String())
		}
	}
	return lines
}

func oneOffNotes(vm *blixardv1.VM) []string {
	if !vm.GetEffectiveSpec().GetOneOff() {
		return nil
	}
	return []string{"One-off: the VM boots at most once for each start, so it does not return after a reboot or the loss of its host"}
}

// statusNote is a line about the status of a VM. The label is one word, such as a reason, or empty.
type statusNote struct{ label, text string }

func (n statusNote) String() string {
	if n.label == "" {
		return n.text
	}
	return n.label + ": " + n.text
}

func statusNotes(vm *blixardv1.VM) []statusNote {
	status := vm.GetStatus()
	if ShouldPause(vm) && status.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED {
		vmName, _ := bootspec.SplitName(vm.GetName())
		return []statusNote{{text: "Paused by its user (blixard vm resume " + vmName + ")"}}
	}

	var notes []statusNote
	move := status.GetMigration().GetState()
	if move != blixardv1.MigrationState_MIGRATION_STATE_UNSPECIFIED && move != blixardv1.MigrationState_MIGRATION_STATE_DONE {
		notes = append(notes, statusNote{text: migrationText(status.GetMigration())})
	}
	if status.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		notes = append(notes, statusNote{"Unhealthy", output.FirstLine(status.GetHealthMessage())})
	}

	if failure := status.GetKernel().GetFailure(); failure != "" {
		notes = append(notes, statusNote{string(vocab.KernelFailed), output.OneLine(failure)})
	}

	if isCrashLooping(vm) {
		text := fmt.Sprintf("the VM has failed %d times in a row, the last time %s; the delay before each restart grows",
			status.GetFailureCount(), lastEnd(status))
		if !record.IsFailureBeforeBoot(vocab.ReasonOf(status)) {
			text += " (blixard logs " + vm.GetName() + ")"
		}
		notes = append(notes, statusNote{"CrashLoop", text})
	}
	if last := status.GetLastFailure(); last != nil && status.GetStartCount() > last.GetStart() {
		text := fmt.Sprintf("Restarted %s ago, after attempt %d: %s: %s",
			output.Age(last.GetTime()), last.GetStart(), last.GetReason(), output.FirstLine(last.GetMessage()))
		notes = append(notes, statusNote{text: text})
	}

	if status.GetMessage() != "" {
		notes = append(notes, reasonNote(vm))
	}
	return notes
}

// reasonNote returns the reason and the message of a VM's status, with the command that helps if there is one.
func reasonNote(vm *blixardv1.VM) statusNote {
	status := vm.GetStatus()
	note := output.FirstLine(status.GetMessage())

	reason := vocab.ReasonOf(status)
	if reason == vocab.BuildFailed && UsesNix(vm) {
		note += " (blixard logs --build " + vm.GetName() + ")"
	}
	if reason == vocab.Degraded && len(status.GetBoot().GetFailedUnits()) > 0 {
		note += " (blixard logs " + vm.GetName() + " --unit UNIT)"
	}
	if reason == vocab.OutOfMemory && !bootspec.IsContainerName(vm.GetName()) {
		note += " (blixard vm update " + vm.GetName() + " --memory SIZE)"
	}
	return statusNote{status.GetReason(), note}
}

// suspensionNotes returns a line about the suspensions after which the instance of a VM has continued, if there were any.
func suspensionNotes(vm *blixardv1.VM) []string {
	suspensions := vm.GetStatus().GetSuspensions()
	last := suspensions.GetLast().AsDuration()
	switch suspensions.GetCount() {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("Suspended once, for %s, while its host had no lease", last)}
	}
	return []string{fmt.Sprintf("Suspended %d times while its host had no lease: the last time for %s, and at most for %s",
		suspensions.Count, last, suspensions.Longest.AsDuration())}
}

// lastEnd returns how a VM ended last. A VM that did not start has no exit code.
func lastEnd(status *blixardv1.VMStatus) string {
	reason := status.GetLastFailure().GetReason()
	code := status.GetLastFailure().GetExitCode()
	if status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED {
		reason = status.GetReason()
		code = status.GetExitCode()
	}

	if code == 0 && reason != "" {
		return "by " + reason
	}
	return fmt.Sprintf("with exit code %d", code)
}

// migrationText returns one line with the progress of a migration, or why the last one failed.
func migrationText(migration *blixardv1.VMMigration) string {
	text := "Move from " + migration.GetFrom()
	if migration.GetTo() != "" {
		text += " to " + migration.GetTo()
	}

	state := output.KebabCase(migration.GetState().String(), "MIGRATION_STATE_")
	text += ": " + strings.ReplaceAll(state, "-", " ")
	if migration.GetMessage() != "" {
		text += ": " + migration.GetMessage()
	}

	if migration.GetSentBytes() > 0 && migration.GetState() == blixardv1.MigrationState_MIGRATION_STATE_SENDING {
		text += fmt.Sprintf(" (%d MiB sent, %d left)", migration.GetSentBytes()>>20, migration.GetRemainingBytes()>>20)
	}
	return text
}

// containerNotes returns the network of a VM. For a pod, it returns the state and the network of each container.
func containerNotes(vm *blixardv1.VM) (notes []string) {
	if len(vm.GetContainers()) == 0 {
		return networkNotes(vm)
	}

	for _, container := range vm.Containers {
		notes = append(notes, fmt.Sprintf("Container %s: %s%s", container.Name, Phase(container), ProgramNote(container)))
		for _, note := range slices.Concat(StatusNotes(container), networkNotes(container)) {
			if !slices.Contains(StatusNotes(vm), note) {
				notes = append(notes, "  "+note)
			}
		}
	}
	return notes
}

// networkNotes returns a line with the addresses and ports of each interface of a VM.
func networkNotes(vm *blixardv1.VM) (notes []string) {
	// The status has only the interfaces on networks, in the order of the spec.
	var onNetworks []*blixardv1.Interface
	for _, wanted := range vm.GetEffectiveSpec().GetInterfaces() {
		if wanted.GetNetwork() != "" {
			onNetworks = append(onNetworks, wanted)
		}
	}
	for i := range min(len(onNetworks), len(vm.GetStatus().GetInterfaces())) {
		notes = append(notes, interfaceNote(vm, i, onNetworks[i]))
	}

	if service := vm.GetEffectiveSpec().GetService(); service != "" {
		state := "not in service"
		if vm.GetStatus().GetInService() {
			state = "in service"
		}
		notes = append(notes, "replica of "+service+": "+state)
	}
	return append(notes, NetworkWarnings(vm)...)
}

// interfaceNote describes the interface with an index in the status of a VM. wanted is that interface in the spec.
func interfaceNote(vm *blixardv1.VM, index int, wanted *blixardv1.Interface) string {
	assigned := vm.GetStatus().GetInterfaces()[index]
	addresses := strings.Fields(assigned.GetAddress() + " " + assigned.GetAddress6()) // either may be empty
	if len(addresses) == 0 {
		addresses = []string{"DHCP"}
	}
	note := fmt.Sprintf("eth%d: %s on network %s, %s",
		index, strings.Join(addresses, " and "), assigned.GetNetwork(), assigned.GetMac())

	if assigned.GetServiceAddress() != "" {
		note += fmt.Sprintf("; its service has %s and %s", assigned.ServiceAddress, assigned.ServiceAddress6)
	}
	if len(wanted.GetAliases()) > 0 {
		note += "; also named " + strings.Join(wanted.GetAliases(), ", ")
	}

	for _, port := range wanted.GetPorts() {
		note += fmt.Sprintf("; host port %s is forwarded to guest port %s",
			specfile.FormatHostPorts(port), specfile.FormatPorts(port.GuestPort, port.Count))
		if port.GetProtocol() == blixardv1.Protocol_PROTOCOL_UDP {
			note += "/udp"
		}
	}
	return note
}

// NetworkWarnings returns a line for each part of a VM's networking that a user may expect, and the VM lacks.
func NetworkWarnings(vm *blixardv1.VM) []string {
	spec := vm.GetEffectiveSpec()
	hasInterfaces := len(vm.GetSpec().GetInterfaces()) > 0 || len(spec.GetInterfaces()) > 0
	mayShareNetwork := bootspec.IsContainerName(vm.GetName()) || bootspec.IsPod(spec)
	if joinsNetworkByDefault(spec) && !hasInterfaces && !mayShareNetwork {
		return []string{"the VM has no network, because no host has root, and only QEMU can join a network without it"}
	}
	return PortConflicts(vm)
}

// joinsNetworkByDefault reports whether a VM of this kind usually gets an interface if its spec has none.
func joinsNetworkByDefault(spec *blixardv1.VMSpec) bool {
	if config := spec.GetFlake().GetConfig(); config != nil {
		return !config.HasInterfaces
	}
	return spec.GetBoot() != nil || spec.GetImage() != nil || spec.GetNixos() != nil
}

// PortConflicts returns a line for each host that does not offer a published port of a VM.
func PortConflicts(vm *blixardv1.VM) (notes []string) {
	for _, c := range vm.GetStatus().GetPortConflicts() {
		if c.MissingAddress != "" {
			notes = append(notes, fmt.Sprintf("no host offers port %d/%s, because none has the address %s",
				c.Port, specfile.ProtocolName(c.Protocol), c.MissingAddress))
			continue
		}
		notes = append(notes, fmt.Sprintf("the host %s does not offer port %d/%s, because %s uses it there",
			c.Node, c.Port, specfile.ProtocolName(c.Protocol), c.Program))
	}
	return notes
}

// memoryNotes returns notes if the memory of a guest differs from its spec.
func memoryNotes(vm *blixardv1.VM) (notes []string) {
	program := SpecMemory(vm)
	all := vm.GetEffectiveSpec().GetMemoryBytes()
	if program < all {
		notes = append(notes, fmt.Sprintf("Memory: %s for the program, and %s for its kernel and agent",
			output.Size(program), output.Size(all-program)))
	}
	if spec := vm.GetEffectiveSpec(); bootspec.GrowthMiB(spec) > 0 && !bootspec.IsContainerName(vm.GetName()) {
		notes = append(notes, "Memory: a host that overcommits reserves "+output.Size(spec.MemoryReservationBytes))
	}
	if excess := vm.GetStatus().GetMemoryExcess(); excess != nil {
		notes = append(notes, "Memory: "+vmspec.DescribeExcess(excess))
	}
	if message := vm.GetStatus().GetMemoryMessage(); message != "" {
		notes = append(notes, "Memory: "+message)
	}
	return notes
}

const defaultMemoryBytes = 512 << 20

// SpecMemory returns the memory that a user has asked for. With a container image, that is the part of the program.
func SpecMemory(vm *blixardv1.VM) uint64 {
	if vm.GetSpec().GetImage() != nil && !bootspec.IsContainerName(vm.GetName()) {
		return cmp.Or(vm.GetSpec().GetMemoryBytes(), defaultMemoryBytes)
	}
	return vm.GetEffectiveSpec().GetMemoryBytes()
}

// buildNotes describes the build of a VM, the hosts that have it, and the generation of the next
// start.
func buildNotes(vm *blixardv1.VM) (notes []string) {
	build := vm.GetStatus().GetBuild()
	if build.GetPath() != "" {
		hosts := cmp.Or(strings.Join(build.GetNodes(), ", "), "no host")
		notes = append(notes, fmt.Sprintf("Runner: %s (%s with its dependencies), on %s",
			build.GetPath(), output.Bytes(build.GetSizeBytes()), hosts))
	}
	return slices.Concat(notes, prebuildNotes(vm), generationNotes(vm))
}

// prebuildNotes describes the other hosts that keep the build of a VM ready.
func prebuildNotes(vm *blixardv1.VM) (notes []string) {
	build := vm.GetStatus().GetBuild()
	chosen := build.GetPrebuildNodes()
	if len(chosen) > 0 && build.GetPath() != "" {
		note := "Prepared on " + strings.Join(chosen, ", ")
		if pending := pendingStandbys(vm); len(pending) > 0 {
			note += "; pending on " + strings.Join(pending, ", ")
		}
		notes = append(notes, note)
	}

	wanted := vm.GetSpec().GetPrebuild()
	if wanted > uint32(len(chosen)) && build.GetPath() != "" {
		notes = append(notes, fmt.Sprintf("The build should be prepared on %d hosts, but only %d others can run it; "+
			"'blixard vm explain %s' shows why", wanted, len(chosen), vm.GetName()))
	}
	return notes
}

// pendingStandbys returns the hosts that should have the build of a VM, and don't have it yet.
func pendingStandbys(vm *blixardv1.VM) []string {
	build := vm.GetStatus().GetBuild()
	hasBuild := func(node string) bool { return slices.Contains(build.GetNodes(), node) }
	return slices.DeleteFunc(slices.Clone(build.GetPrebuildNodes()), hasBuild)
}

// generationNotes explains why a VM does not run with its newest spec yet.
func generationNotes(vm *blixardv1.VM) []string {
	status := vm.GetStatus()
	newest := vm.GetGeneration()
	running := status.GetGeneration()
	runsOlderSpec := running > 0 && running < newest
	if !runsOlderSpec || !ShouldRun(vm) {
		return nil
	}

	buildError := status.GetBuild().GetMessage()
	switch {
	case buildError != "":
		return []string{
			fmt.Sprintf("Spec generation %d could not be built; the VM runs with generation %d: %s",
				newest, running, output.FirstLine(buildError)),
			fmt.Sprintf("'blixard logs --build %s' shows the build log; 'blixard vm rollback %[1]s' restores the earlier spec",
				vm.GetName()),
		}
	case !isBuilt(vm):
		return []string{fmt.Sprintf("Spec generation %d is being built; the VM runs with generation %d until then", newest, running)}
	case status.GetRestartPending():
		return []string{fmt.Sprintf("Spec generation %d is built, and the VM is being restarted with it", newest)}
	}
	return []string{fmt.Sprintf("Spec generation %d is built, and the guest gets it at its next start (blixard vm restart %s); "+
		"the VM runs with generation %d", newest, vm.GetName(), running)}
}

// volumeNotes returns a line for each volume of a VM.
func volumeNotes(vm *blixardv1.VM) (notes []string) {
	for _, mount := range vm.GetEffectiveSpec().GetVolumes() {
		note := "Volume " + mount.GetVolume()
		if mount.GetDisk() != mount.GetVolume() {
			note += ", attached as disk " + mount.GetDisk()
		}
		if mount.GetReadOnly() {
			note += ", read-only"
		}
		notes = append(notes, note)
	}

	for _, held := range vm.GetStatus().GetVolumes() {
		if held.GetDetaching() {
			notes = append(notes, fmt.Sprintf("Volume %s belongs to an earlier spec, and is released at the next start (blixard vm restart %s)",
				held.GetVolume(), vm.GetName()))
		}
	}
	return notes
}

// deviceNotes returns a line for each device of a VM.
func deviceNotes(vm *blixardv1.VM) (notes []string) {
	for _, d := range vm.GetStatus().GetDevices() {
		notes = append(notes, fmt.Sprintf("device %s: %s of %s", d.GetKind(), d.GetAddress(), vm.GetStatus().GetNode()))
	}
	return notes
}
