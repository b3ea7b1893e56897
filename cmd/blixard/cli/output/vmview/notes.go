package vmview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// StatusNotes returns lines with the details of a VM's status, beyond its phase.
func StatusNotes(v *blixardv1.VM) []string {
	st := v.GetStatus()
	if ShouldPause(v) && st.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED {
		return []string{"Paused by its user (blixard vm resume " + v.GetName() + ")"}
	}
	var notes []string
	if m := v.GetStatus().GetMigration(); m.GetState() != 0 && m.GetState() != blixardv1.MigrationState_MIGRATION_STATE_DONE {
		notes = append(notes, migrationText(m))
	}
	if st.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		notes = append(notes, "Unhealthy: "+output.FirstLine(st.GetHealthMessage()))
	}
	if isCrashLooping(v) {
		notes = append(notes, fmt.Sprintf("CrashLoop: the VM has failed %d times in a row, the last time %s; "+
			"the delay before each restart grows (blixard logs %s)",
			st.GetFailureCount(), lastEnd(st), v.GetName()))
	}
	if f := st.GetLastFailure(); f != nil && st.GetStartCount() > f.GetStart() {
		notes = append(notes, fmt.Sprintf("Restarted %s ago, after attempt %d: %s: %s",
			output.Age(f.GetTime()), f.GetStart(), f.GetReason(), output.FirstLine(f.GetMessage())))
	}
	if st.GetMessage() == "" {
		return notes
	}
	note := st.GetReason() + ": " + output.FirstLine(st.GetMessage())
	if vocab.ReasonOf(st) == vocab.BuildFailed && UsesNix(v) {
		note += " (blixard logs --build " + v.GetName() + ")"
	}
	if vocab.ReasonOf(st) == vocab.OutOfMemory {
		note += " (blixard vm resize " + v.GetName() + " --memory SIZE)"
	}
	return append(notes, note)
}

// lastEnd returns how a VM ended last. A VM that did not start has no exit code.
func lastEnd(st *blixardv1.VMStatus) string {
	reason := st.GetLastFailure().GetReason()
	code := st.GetLastFailure().GetExitCode()
	if st.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED {
		reason = st.GetReason()
		code = st.GetExitCode()
	}
	if code == 0 && reason != "" {
		return "by " + reason
	}
	return fmt.Sprintf("with exit code %d", code)
}

// migrationText returns one line with the progress of a migration, or why the last one failed.
func migrationText(m *blixardv1.VMMigration) string {
	s := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(m.GetState().String(), "MIGRATION_STATE_"), "_", " "))
	text := "Move from " + m.GetFrom()
	if m.GetTo() != "" {
		text += " to " + m.GetTo()
	}
	text += ": " + s
	if m.GetMessage() != "" {
		text += ": " + m.GetMessage()
	}
	if m.GetSentBytes() > 0 && m.GetState() == blixardv1.MigrationState_MIGRATION_STATE_SENDING {
		text += fmt.Sprintf(" (%d MiB sent, %d left)", m.GetSentBytes()>>20, m.GetRemainingBytes()>>20)
	}
	return text
}

// networkNotes returns a line with the addresses and ports of each interface of a VM.
func networkNotes(vm *blixardv1.VM) (notes []string) {
	onNetworks := slices.DeleteFunc(slices.Clone(vm.GetEffectiveSpec().GetInterfaces()), func(w *blixardv1.Interface) bool { return w.GetNetwork() == "" })
	for i, w := range onNetworks {
		if i >= len(vm.GetStatus().GetInterfaces()) {
			break
		}
		a := vm.GetStatus().GetInterfaces()[i]
		addresses := cmp.Or(strings.Join(strings.Fields(a.GetAddress()+" "+a.GetAddress6()), " and "), "DHCP")
		note := fmt.Sprintf("eth%d: %s on network %s, %s", i, addresses, a.GetNetwork(), a.GetMac())
		if a.GetServiceAddress() != "" {
			note += fmt.Sprintf("; its service has %s and %s", a.ServiceAddress, a.ServiceAddress6)
		}
		if len(w.GetAliases()) > 0 {
			note += "; also named " + strings.Join(w.GetAliases(), ", ")
		}
		for _, p := range w.GetPorts() {
			note += fmt.Sprintf("; host port %s is forwarded to guest port %s", specfile.FormatHostPorts(p), specfile.FormatPorts(p.GuestPort, p.Count))
			if p.GetProtocol() == blixardv1.Protocol_PROTOCOL_UDP {
				note += "/udp"
			}
		}
		notes = append(notes, note)
	}
	if name := vm.GetEffectiveSpec().GetService(); name != "" {
		notes = append(notes, "replica of "+name+map[bool]string{true: ": in service", false: ": not in service"}[vm.GetStatus().GetInService()])
	}
	return append(notes, NetworkWarnings(vm)...)
}

// NetworkWarnings returns a line for each part of a VM's networking that a user may expect, and the VM lacks.
func NetworkWarnings(vm *blixardv1.VM) []string {
	spec := vm.GetEffectiveSpec()
	flake := vm.GetEffectiveSpec().GetFlake()
	joins := spec.GetBoot() != nil || spec.GetImage() != nil || spec.GetNixos() != nil || flake.GetConfig() != nil && !flake.Config.HasInterfaces
	if joins && len(vm.GetSpec().GetInterfaces())+len(spec.GetInterfaces()) == 0 {
		return []string{"the VM has no network, because no host has root, and only QEMU can join a network without it"}
	}
	return PortConflicts(vm)
}

// PortConflicts returns a line for each host that does not offer a published port of a VM.
func PortConflicts(vm *blixardv1.VM) (notes []string) {
	for _, c := range vm.GetStatus().GetPortConflicts() {
		notes = append(notes, fmt.Sprintf("the host %s does not offer port %d/%s, because %s uses it there",
			c.Node, c.Port, specfile.ProtocolName(c.Protocol), c.Program))
	}
	return notes
}

// memoryNotes returns notes if the memory of a guest differs from its spec.
func memoryNotes(v *blixardv1.VM) (notes []string) {
	program := SpecMemory(v)
	all := v.GetEffectiveSpec().GetMemoryBytes()
	if program < all {
		notes = append(notes, fmt.Sprintf("Memory: %s for the program, and %s for its kernel and agent", output.Size(program), output.Size(all-program)))
	}
	if m := v.GetStatus().GetMemoryMessage(); m != "" {
		notes = append(notes, "Memory: "+m)
	}
	return notes
}

// SpecMemory returns the memory that a user has asked for. With a container image, that is the part of the program.
func SpecMemory(v *blixardv1.VM) uint64 {
	if v.GetSpec().GetImage() != nil {
		return cmp.Or(v.GetSpec().GetMemoryBytes(), 512<<20)
	}
	return v.GetEffectiveSpec().GetMemoryBytes()
}

// buildNotes describes the build of a VM, the hosts that have it, and the generation of the next
// start.
func buildNotes(v *blixardv1.VM) (notes []string) {
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	st := v.GetStatus()
	gen := v.GetGeneration()
	build := st.GetBuild()
	if build.GetPath() != "" {
		note("Runner: %s (%s with its dependencies), on %s", build.GetPath(), output.Bytes(build.GetSizeBytes()),
			cmp.Or(strings.Join(build.GetNodes(), ", "), "no host"))
	}
	others := build.GetPrebuildNodes()
	if len(others) > 0 {
		text := "Prepared on " + strings.Join(others, ", ")
		if missing := slices.DeleteFunc(slices.Clone(others), func(n string) bool { return slices.Contains(build.GetNodes(), n) }); len(missing) > 0 {
			text += "; pending on " + strings.Join(missing, ", ")
		}
		note("%s", text)
	}
	if n := v.GetSpec().GetPrebuild(); n > uint32(len(others)) && build.GetPath() != "" {
		note("The build should be prepared on %d hosts, but only %d others can run it; 'blixard vm explain %s' shows why", n, len(others), v.GetName())
	}
	runs := st.GetGeneration()
	switch {
	case gen <= 1 || runs == 0 || runs >= gen || !ShouldRun(v):
	case build.GetMessage() != "":
		note("Spec generation %d could not be built; the VM runs with generation %d: %s", gen, runs, output.FirstLine(build.GetMessage()))
		note("'blixard logs --build %s' shows the build log; 'blixard vm rollback %s' restores the earlier spec", v.GetName(), v.GetName())
	case !isBuilt(v):
		note("Spec generation %d is being built; the VM runs with generation %d until then", gen, runs)
	case st.GetRestartPending():
		note("Spec generation %d is built, and the VM is being restarted with it", gen)
	default:
		note("Spec generation %d is built, and takes effect at the next start (blixard vm restart %s); the VM runs with generation %d", gen, v.GetName(), runs)
	}
	return notes
}

// volumeNotes returns a line for each volume of a VM.
func volumeNotes(vm *blixardv1.VM) (notes []string) {
	for _, m := range vm.GetEffectiveSpec().GetVolumes() {
		note := "Volume " + m.GetVolume()
		if m.GetDisk() != m.GetVolume() {
			note += ", attached as disk " + m.GetDisk()
		}
		if m.GetReadOnly() {
			note += ", read-only"
		}
		notes = append(notes, note)
	}
	for _, h := range vm.GetStatus().GetVolumes() {
		if h.GetDetaching() {
			notes = append(notes, fmt.Sprintf("Volume %s belongs to an earlier spec, and is released at the next start (blixard vm restart %s)",
				h.GetVolume(), vm.GetName()))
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
