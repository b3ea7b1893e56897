package vmspec

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// maxConfigItems limits each list of a MicrovmConfig.
const maxConfigItems = 256

// checkMicrovmConfig checks the values of a flake, and that the spec has no others.
func checkMicrovmConfig(s *blixardv1.VMSpec) *logv1.Error {
	c := s.GetFlake().GetConfig()
	const field = "spec.flake.config."
	switch {
	case c == nil:
		return nil
	case c.Hypervisor < blixardv1.Hypervisor_HYPERVISOR_QEMU || c.Hypervisor > blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return text.Invalid(field+"hypervisor", text.Unknown, int32(c.Hypervisor), "qemu, cloud-hypervisor or firecracker")
	case c.Vcpus < 1 || c.Vcpus > maxVCPUs:
		return text.Invalid(field+"vcpus", text.OutOfRange, c.Vcpus, 1, maxVCPUs)
	case c.MemoryMiB() < minMemoryMiB || c.MemoryMiB() > maxMemoryMiB:
		return text.Invalid(field+"memory_bytes", text.SizeOutOfRange, c.MemoryMiB(), minMemoryMiB, maxMemoryMiB)
	case c.DiskMiB() > MaxDiskMiB:
		return text.Invalid(field+"disk_bytes", text.DisksTooLarge, c.DiskMiB())
	case cmp.Or(s.Vcpus, c.Vcpus) != c.Vcpus:
		return text.Invalid("spec.vcpus", text.FlakeDecides, "microvm.vcpu", c.Vcpus, s.Vcpus)
	case cmp.Or(s.MemoryMiB(), c.MemoryMiB()) != c.MemoryMiB():
		return text.Invalid("spec.memory_bytes", text.FlakeDecides, "microvm.mem", c.MemoryMiB(), s.MemoryMiB())
	case cmp.Or(s.Hypervisor, c.Hypervisor) != c.Hypervisor:
		return text.Invalid("spec.hypervisor", text.FlakeDecides, "microvm.hypervisor", hypervisor.NameOf(c.Hypervisor), hypervisor.NameOf(s.Hypervisor))
	}
	var images []string
	for _, v := range c.Volumes {
		images = append(images, v.GetImage())
	}
	fits := func(p string) bool { return len(p) <= maxHostPath }
	return cmp.Or(
		checkItems(field+"host_paths", c.HostPaths, text.PathInvalid, func(p string) bool { return path.IsAbs(p) && len(p) <= maxHostPath }),
		checkItems(field+"host_volumes", c.HostVolumes, text.PathInvalid, func(p string) bool { return slices.Contains(c.HostPaths, path.Clean(p)) }),
		checkItems(field+"host_interfaces", c.HostInterfaces, text.InterfaceNameInvalid, isInterfaceName),
		checkItems(field+"host_links", c.HostLinks, text.InterfaceNameInvalid, isInterfaceName),
		checkItems(field+"pci_devices", c.PciDevices, text.PCIAddressInvalid, func(a string) bool { return len(a) == 12 && strings.Count(a, ":") == 2 }),
		checkConfigPorts(field+"ports", c.Ports),
		checkItems(field+"volumes", images, text.PathInvalid, fits),
		checkItems(field+"other_storage", c.OtherStorage, text.PathInvalid, fits),
	)
}

func isInterfaceName(name string) bool { return name != "" && len(name) <= interfaceNameLen }

func checkItems(field string, list []string, refusal *text.Template, valid func(string) bool) *logv1.Error {
	if len(list) > maxConfigItems {
		return text.Invalid(field, text.TooMany, len(list), maxConfigItems)
	}
	if i := slices.IndexFunc(list, func(s string) bool { return !valid(s) }); i >= 0 {
		return text.Invalid(fmt.Sprintf("%s[%d]", field, i), refusal, list[i])
	}
	return nil
}

func checkConfigPorts(field string, ports []*blixardv1.PortForward) *logv1.Error {
	if len(ports) > maxConfigItems {
		return text.Invalid(field, text.TooMany, len(ports), maxConfigItems)
	}
	for i, p := range ports {
		if p.HostPort < 1 || p.HostPort > 65535 {
			return text.Invalid(fmt.Sprintf("%s[%d].host_port", field, i), text.OutOfRange, p.HostPort, 1, 65535)
		}
		if _, known := blixardv1.Protocol_name[int32(p.Protocol)]; !known {
			return text.Invalid(fmt.Sprintf("%s[%d].protocol", field, i), text.Unknown, int32(p.Protocol), "tcp or udp")
		}
	}
	return nil
}

// ValidateTakeOver checks that a VM can take over a directory.
func ValidateTakeOver(spec *blixardv1.VMSpec, directory string) *logv1.Error {
	if spec.GetFlake() != nil && spec.Copies > 1 {
		return text.Invalid("take_over", text.TakeOverWithCopies)
	}
	if spec.GetFlake() == nil || !WaitsForHost(spec) {
		return text.Invalid("take_over", text.TakeOverNeedsFlake)
	}
	return checkPath("take_over.directory", directory)
}

// HostInterfaces returns the names that a NixOS VM chooses for interfaces of its host.
func HostInterfaces(spec *blixardv1.VMSpec) []string {
	names := slices.Clone(spec.GetFlake().GetConfig().GetHostInterfaces())
	for _, n := range spec.NixosInterfaces() {
		if id := n.GetTap().GetName(); id != "" {
			names = append(names, id)
		}
	}
	return names
}
