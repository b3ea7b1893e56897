package vmspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// want is a required capability, with the field of the spec that requires it.
type want struct {
	capability logv1.Capability
	field      string
}

// requiredCapabilities returns the capabilities that a spec requires, in the order in which they are
// checked.
func requiredCapabilities(s *blixardv1.VMSpec) (list []want) {
	visitRequired(s, func(c logv1.Capability, field string) { list = append(list, want{c, field}) })
	return list
}

// visitRequired calls add for each of the requiredCapabilities.
func visitRequired(s *blixardv1.VMSpec, add func(c logv1.Capability, field string)) {
	switch {
	case s.GetBoot() != nil:
		add(logv1.Capability_CAPABILITY_IMAGE, "spec.hypervisor")
	case s.GetProcess() != nil:
		add(logv1.Capability_CAPABILITY_PROGRAM, "spec.hypervisor")
	case NixBuilt(s):
		add(logv1.Capability_CAPABILITY_NIXOS, "spec.hypervisor")
	}
	if bootspec.HasPrograms(s.GetBoot()) {
		add(logv1.Capability_CAPABILITY_AGENT, "spec.boot.program")
	}

	if len(s.GetBoot().GetDisks()) > 0 {
		add(logv1.Capability_CAPABILITY_VOLUMES, "spec.boot.disks")
	}
	if len(s.GetVolumes()) > 0 {
		add(logv1.Capability_CAPABILITY_VOLUMES, "spec.volumes")
	}
	if len(s.GetNixos().GetDisks()) > 0 {
		add(logv1.Capability_CAPABILITY_VOLUMES, "spec.nixos.disks")
	}
	if len(s.GetShares()) > 0 {
		add(logv1.Capability_CAPABILITY_SHARES, "spec.shares")
	}
	if s.GetCopies() > 1 {
		add(logv1.Capability_CAPABILITY_COPIES, "spec.copies")
	}

	if s.GetMachine() != 0 {
		add(logv1.Capability_CAPABILITY_MACHINE_TYPES, "spec.machine")
	}
	if s.GetCpuModel() != "" {
		add(logv1.Capability_CAPABILITY_CPU_MODELS, "spec.cpu_model")
	}
	if s.GetHealth().GetAgent() != nil {
		add(logv1.Capability_CAPABILITY_AGENT, "spec.health.agent")
	}
	if s.GetHealth().GetCommand() != nil {
		add(logv1.Capability_CAPABILITY_AGENT, "spec.health.command")
	}
	if len(s.GetSecrets()) > 0 {
		add(logv1.Capability_CAPABILITY_AGENT, "spec.secrets")
	}
	if len(s.GetDevices()) > 0 {
		add(logv1.Capability_CAPABILITY_DEVICES, "spec.devices")
	}

	for i, iface := range s.GetInterfaces() {
		switch iface.GetKind().(type) {
		case *blixardv1.Interface_Tap:
			add(logv1.Capability_CAPABILITY_NETWORKS, fmt.Sprintf("spec.interfaces[%d].tap", i))
		case *blixardv1.Interface_User:
			add(logv1.Capability_CAPABILITY_USER_NETWORK, fmt.Sprintf("spec.interfaces[%d].user", i))
		}
	}
	if namesNetwork(s) {
		add(logv1.Capability_CAPABILITY_NETWORKS, "spec.interfaces")
	}
}

// Wanted returns the capabilities that a spec requires of its hypervisor.
func Wanted(s *blixardv1.VMSpec) (all hypervisor.Set) {
	visitRequired(s, func(c logv1.Capability, _ string) { all |= hypervisor.Of(c) })
	return all
}

// Kinds returns the hypervisor that a spec names, or else all that support wants and its devices. For a flake
// without a named hypervisor it returns nil, because the build decides.
func Kinds(s *blixardv1.VMSpec, wants hypervisor.Set) []*hypervisor.Kind {
	if k := hypervisor.Get(s.GetHypervisor()); k != nil {
		return []*hypervisor.Kind{k}
	}
	if s.GetFlake() != nil {
		return nil
	}

	able := hypervisor.Able(wants)
	if needed := slotsOf(s); needed > firecrackerSlots {
		return slices.DeleteFunc(slices.Clone(able), func(k *hypervisor.Kind) bool { return needed > slotsUnder(k.Hypervisor) })
	}
	return able
}

// checkHypervisor rejects a spec that its hypervisor does not support. Without a named hypervisor,
// at least one must support it.
func checkHypervisor(s *blixardv1.VMSpec) *logv1.Error {
	if s.GetMachine() != 0 && s.GetBoot() == nil {
		return text.Invalid("spec.machine", text.MachineNeedsQEMU)
	}
	if err := checkCPUModel(s.GetCpuModel()); err != nil {
		return err
	}

	chosen := s.GetHypervisor()
	if chosen == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED && s.GetNixos() != nil {
		chosen = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR // see CompleteNixos
	}
	kind := hypervisor.Get(chosen)
	able := hypervisor.Able(Wanted(s))
	if kind == nil {
		if len(able) > 0 {
			return nil
		}
		return firstUnsupported(s, hypervisor.Able(0), able)
	}

	if n := s.GetVcpus(); n > kind.MaxVCPUs {
		return text.Invalid("spec.vcpus", text.TooManyVCPUs, kind.Name, kind.MaxVCPUs, n)
	}
	if slices.Contains(able, kind) {
		return nil
	}
	return firstUnsupported(s, []*hypervisor.Kind{kind}, able)
}

// checkCPUModel checks the form of cpu_model. Only the hosts know which models exist.
func checkCPUModel(value string) *logv1.Error {
	if value == "" {
		return nil
	}

	cpu := bootspec.ParseCPU(value)
	if !bootspec.IsVersionedCPUModel(cpu.Model) {
		return text.Invalid("spec.cpu_model", text.CPUModelMalformed, fmt.Sprintf("%.60q", cpu.Model))
	}
	for i, flag := range cpu.Mitigations {
		if !slices.Contains(bootspec.Mitigations, flag) || slices.Contains(cpu.Mitigations[:i], flag) {
			return text.Invalid("spec.cpu_model", text.CPUFlagNoMitigation, fmt.Sprintf("%.60q", flag), strings.Join(bootspec.Mitigations, ", "))
		}
	}
	return nil
}

// firstUnsupported returns an error for the required capability that rules out the last of the candidates, which
// it modifies. able has the kinds that support the whole spec, for the advice.
func firstUnsupported(s *blixardv1.VMSpec, candidates, able []*hypervisor.Kind) *logv1.Error {
	for _, required := range requiredCapabilities(s) {
		names := hypervisor.Names(candidates)
		lacksIt := func(k *hypervisor.Kind) bool { return k.Answer(required.capability) != hypervisor.Yes }
		candidates = slices.DeleteFunc(candidates, lacksIt)
		if len(candidates) > 0 {
			continue
		}

		capability := hypervisor.Name(required.capability)
		switch {
		case len(able) == 0:
			return text.Invalid(required.field, text.HypervisorsUnable, names, capability)
		case required.field == "spec.hypervisor":
			return text.Invalid(required.field, text.HypervisorWrong, names, hypervisor.Names(able))
		}
		return text.Invalid(required.field, text.HypervisorUnable, names, capability, hypervisor.Names(able))
	}
	return nil
}

// Each disk, volume, interface and share needs a slot. These numbers remain besides the devices that each VM has.
const (
	firecrackerSlots = 16
	// QEMU's microvm has 24 virtio slots, of which two are always used. The balloon is omitted if no slot is left.
	microvmDevices       = 22
	cloudHypervisorSlots = 26
	// QEMU's q35 has eight functions in each PCI slot.
	mostSlots = 192
)

// slotsOf returns the number of slots that the devices of a spec need.
func slotsOf(s *blixardv1.VMSpec) int {
	return len(s.GetBoot().GetDisks()) + len(s.GetVolumes()) + len(s.NetworkInterfaces()) + len(s.AttachedShares())
}

func slotsUnder(h blixardv1.Hypervisor) int {
	switch h {
	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecrackerSlots
	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return cloudHypervisorSlots
	}
	return mostSlots
}

// exceedsMicrovm reports whether a VM may get QEMU's microvm machine, and has too many devices for it.
func exceedsMicrovm(s *blixardv1.VMSpec) bool {
	mayBeQEMU := s.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED || s.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU
	defaultsToMicrovm := s.Machine == blixardv1.Machine_MACHINE_UNSPECIFIED && len(s.Devices) == 0
	isMicrovm := s.Machine == blixardv1.Machine_MACHINE_MICROVM || defaultsToMicrovm
	return mayBeQEMU && isMicrovm && slotsOf(s) > microvmDevices
}

// leavesMachineOpen reports whether the cluster may choose q35 for a VM. Another kernel than Blixard's may lack PCI.
func leavesMachineOpen(s *blixardv1.VMSpec) bool {
	return s.Machine == blixardv1.Machine_MACHINE_UNSPECIFIED && bootspec.HasPrograms(s.GetBoot())
}

// CompleteMachine gives containers with many devices the machine that has enough slots.
func CompleteMachine(s *blixardv1.VMSpec) {
	if leavesMachineOpen(s) && exceedsMicrovm(s) {
		s.Machine = blixardv1.Machine_MACHINE_Q35
	}
}

// checkSlots checks that the devices of an image fit its hypervisor and its machine.
func checkSlots(s *blixardv1.VMSpec) *logv1.Error {
	needed := slotsOf(s)
	if exceedsMicrovm(s) && !leavesMachineOpen(s) {
		return text.Invalid("spec.machine", text.TooManyDevices, needed, microvmDevices)
	}
	if most := slotsUnder(s.Hypervisor); needed > most && bootspec.HasPrograms(s.GetBoot()) {
		name := hypervisor.NameOf(cmp.Or(s.Hypervisor, blixardv1.Hypervisor_HYPERVISOR_QEMU))
		return text.Invalid("spec.hypervisor", text.TooManySlots, needed, name, most)
	}
	return nil
}

// HasHostAccess reports whether a VM runs programs on its host, or uses the host's files or devices.
func HasHostAccess(spec *blixardv1.VMSpec) bool {
	runsOnHost := spec.GetProcess() != nil || NixBuilt(spec)
	hasShares := len(spec.GetShares()) > 0 ||
		slices.ContainsFunc(bootspec.PodContainers(spec), func(c *blixardv1.Container) bool { return len(c.GetShares()) > 0 })
	return runsOnHost || hasShares || len(spec.GetDevices()) > 0
}
