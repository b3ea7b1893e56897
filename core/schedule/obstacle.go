package schedule

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Kind is the category of an Obstacle.
type Kind uint8

const (
	Cordoned Kind = iota + 1
	Suspect
	Away
	Hypervisors
	KVM
	Lacks
	Nix
	Label
	Bridges
	Elsewhere
	Ports
	Device
	CPU
	Memory
	Disk
	Snapshot
	Shares
	Folder
	Full
	Interface
	ShuttingDown
	NetworkUnknown
	NoNetworking
	Rootless
	CutOff
	Link
	BridgeHelper
	DiskFiles
	Hung
	UnsharedPath
	HasOriginal
	NoCPUModels
	CPUModel
	CPUFlag
	UnmountedPath
)

// Obstacle is one reason why a VM cannot go to a host.
type Obstacle struct {
	Kind Kind
	// Need and Free are amounts: thousandths for CPU, MiB for Memory, Disk and Full, and a count for
	// Device.
	Need, Free uint64
	// All is set if Free is the host's whole capacity.
	All bool
	// The strings depend on Kind:
	//
	//	Kind         Want             Have
	//	Label        value of Label   the host's value
	//	Ports        the port         the VM that uses it (on the node Where, if another)
	//	Device       kind of device   why such a device, at the address Where, is unusable
	//	Elsewhere    disk or volume   the host that has it, unless it has copies
	//	Shares                        why the host has no shares
	//	Folder       the directory    the allowed directories
	//	UnsharedPath the path
	//	HasOriginal  the path
	//	UnmountedPath the path
	//	Hypervisors                   the accepted hypervisors
	//	KVM                           the hypervisor
	//	Lacks        the capability   the hypervisor
	//	Rootless     what needs root
	//	CutOff       the network
	//	Link         the interface
	//	CPUModel     the model
	//	CPUFlag      the flag
	Label, Want, Have, Where string
}

// String returns the obstacle as a clause that follows the name of the host.
func (o Obstacle) String() string { return text.Sentence(o.Text()) }

// Text returns the clause as a marker for the replicated state.
func (o Obstacle) Text() string {
	switch o.Kind {
	case Cordoned:
		return text.HostCordoned.With()
	case Suspect:
		return text.HostNotResponding.With()
	case ShuttingDown:
		return text.HostIsShuttingDown.With()
	case Away:
		return text.HostHasNoLease.With()
	case Hypervisors:
		if o.Have == "process" {
			return text.HostDeniesProcess.With()
		}
		return text.HostHasNo.With(o.Have)
	case KVM:
		return text.HostHasNoKVM.With(o.Have)
	case Lacks:
		return text.HostHypervisorHasNo.With(o.Want, o.Have)
	case NoCPUModels:
		return text.HostHasNoCPUModels.With()
	case CPUModel:
		return text.HostLacksCPUModel.With(o.Want)
	case CPUFlag:
		return text.HostLacksCPUFlag.With(o.Want)
	case Nix:
		return text.HostHasNoNix.With()
	case Label:
		if o.Have == "" {
			return text.HostLacksLabel.With(o.Label, o.Want)
		}
		return text.HostHasOtherLabel.With(o.Label, o.Have, o.Want)
	case Bridges:
		return text.HostHasNoNetworks.With()
	case NetworkUnknown:
		return text.HostNetworkUnknown.With()
	case NoNetworking:
		return text.HostWithoutNetworking.With()
	case Rootless:
		return text.HostWithoutRoot.With(o.Want)
	case CutOff:
		return text.HostIsCutOff.With(o.Want)
	case Shares:
		if o.Have == "" {
			return text.HostHasNoShares.With()
		}
		return text.HostHasNoSharesWhy.With(o.Have)
	case Folder:
		if o.Have == "" {
			return text.HostSharesNone.With(o.Want)
		}
		return text.HostSharesOther.With(o.Have, o.Want)
	case UnsharedPath:
		return text.HostPathNotShared.With(o.Want)
	case UnmountedPath:
		return text.HostPathNotMounted.With(o.Want)
	case HasOriginal:
		return text.HostHasOriginal.With(o.Want)
	case Elsewhere:
		if o.Have == "" {
			return text.NoInSyncCopy.With(o.Want)
		}
		return text.LocalElsewhere.With(o.Want, o.Have)
	case Ports:
		if o.Where != "" {
			return text.HostSharesPort.With(o.Where, o.Want, o.Have)
		}
		return text.HostPortTaken.With(o.Want, o.Have)
	case Link:
		return text.HostHasNoLink.With(o.Want)
	case BridgeHelper:
		return text.HostHasNoBridgeHelper.With()
	case DiskFiles:
		return text.HostHasNoDiskFiles.With()
	case Interface:
		return text.HostInterfaceTaken.With(o.Want, o.Have)
	case Device:
		if o.Where != "" {
			return text.HostDeviceUnusable.With(o.Where, o.Have)
		}
		return o.shortageText(text.HostDevices, text.HostDevicesOnly, formatCount)
	case CPU:
		return o.shortageText(text.HostCPUs, text.HostCPUsOnly, formatMilli)
	case Memory:
		return o.shortageText(text.HostMemory, text.HostMemoryOnly, formatCount)
	case Snapshot:
		return text.HostHasNoSnapshot.With()
	case Disk:
		return o.shortageText(text.HostDisk, text.HostDiskOnly, formatCount)
	case Hung:
		return text.HostDiskHangs.With()
	case Full:
		return text.HostDiskNearlyFull.With(o.Need)
	}
	return fmt.Sprintf("obstacle %d", o.Kind)
}

// shortageText describes a lack of a countable resource.
func (o Obstacle) shortageText(ofFree, ofCapacity *text.Template, format func(uint64) string) string {
	template := ofFree
	if o.All {
		template = ofCapacity
	}
	return template.With(format(o.Free), format(o.Need), o.Want)
}

func formatCount(n uint64) string { return strconv.FormatUint(n, 10) }

func formatMilli(n uint64) string {
	if n%1000 == 0 {
		return fmt.Sprint(n / 1000)
	}
	return fmt.Sprintf("%.1f", float64(n)/1000)
}

// Obstacles appends every reason why the host cannot take the VM. A host without obstacles fits.
func Obstacles(to []Obstacle, h *Host, need Requirements) []Obstacle {
	to = appendStateObstacles(to, h, &need)

	if _, ok := chooseHypervisor(h, need); !ok {
		to = appendHypervisorObstacles(to, h, need)
	}
	if need.CPUModel != "" {
		to = appendCPUObstacle(to, h, bootspec.ParseCPU(need.CPUModel))
	}
	if need.Nix && !h.Nix {
		to = append(to, Obstacle{Kind: Nix})
	}
	if len(need.Require) > 0 {
		to = appendLabelObstacles(to, h, need)
	}

	if need.Bridges && !h.Bridges {
		to = append(to, Obstacle{Kind: Bridges})
	}
	if len(need.Networks) > 0 {
		to = appendNetworkObstacles(to, h, need)
	}

	to = appendDataObstacles(to, h, &need)
	to = appendAttachmentObstacles(to, h, &need)
	return appendResourceObstacles(to, h, &need)
}

// appendStateObstacles appends the reasons that rule out a host whatever it can run.
func appendStateObstacles(to []Obstacle, h *Host, need *Requirements) []Obstacle {
	if h.Away {
		to = append(to, Obstacle{Kind: Away})
	}
	if need.Only != 0 && need.Only != h.ID {
		to = append(to, Obstacle{Kind: Snapshot})
	}
	if h.Cordoned {
		to = append(to, Obstacle{Kind: Cordoned})
	}
	if h.Suspect {
		to = append(to, Obstacle{Kind: Suspect})
	}
	if h.Hung {
		to = append(to, Obstacle{Kind: Hung})
	}
	if h.ShuttingDown {
		to = append(to, Obstacle{Kind: ShuttingDown})
	}
	if h.Full != nil && !need.hasDataOn(h.ID) {
		to = append(to, Obstacle{Kind: Full, Need: h.Full.NeededMiB, Free: h.Full.FreeMiB})
	}
	return to
}

// hasDataOn reports whether a host has the VM's snapshot, one of its disks or volumes, or the shares that tie it.
func (n *Requirements) hasDataOn(host uint64) bool {
	return n.Only == host || slices.ContainsFunc(n.Local, func(l Local) bool { return l.IsOn(host) })
}

// appendDataObstacles appends the shares, directories, disks and volumes that the VM can't use on a host.
func appendDataObstacles(to []Obstacle, h *Host, need *Requirements) []Obstacle {
	if need.Shares && !h.Shares {
		to = append(to, Obstacle{Kind: Shares, Have: h.SharesWhy})
	}
	for _, f := range need.Directories {
		if !bootspec.Within(f, h.Directories) {
			to = append(to, Obstacle{Kind: Folder, Want: f, Have: strings.Join(h.Directories, ", ")})
		}
	}
	for _, path := range need.SharedPaths {
		if !bootspec.Within(path, h.SharedPaths) {
			to = append(to, Obstacle{Kind: UnsharedPath, Want: path})
		}
	}
	for _, use := range need.Mounts {
		lacksMarker := !use.IsProvidedByHost() && bootspec.Within(use.Path, h.UnmarkedPaths)
		if lacksMarker || bootspec.Within(use.Path, h.EmptyPaths) {
			to = append(to, Obstacle{Kind: UnmountedPath, Want: use.Path})
		}
	}
	for _, original := range need.Originals {
		if original.isOn(h) {
			to = append(to, Obstacle{Kind: HasOriginal, Want: original.Path})
		}
	}
	for _, l := range need.Local {
		if !l.IsOn(h.ID) {
			to = append(to, Obstacle{Kind: Elsewhere, Want: l.What, Have: l.Where})
		}
	}
	return to
}

// appendAttachmentObstacles appends the interfaces, helpers and ports that a host lacks, or that other VMs use.
func appendAttachmentObstacles(to []Obstacle, h *Host, need *Requirements) []Obstacle {
	for _, name := range need.Interfaces {
		if vm := h.Interfaces[name]; vm != "" {
			to = append(to, Obstacle{Kind: Interface, Want: name, Have: vm})
		}
	}
	for _, name := range need.Links {
		if !slices.Contains(h.Links, name) {
			to = append(to, Obstacle{Kind: Link, Want: name})
		}
	}

	if need.BridgeHelper && !h.BridgeHelper {
		to = append(to, Obstacle{Kind: BridgeHelper})
	}
	if need.DiskFiles && !h.DiskFiles {
		to = append(to, Obstacle{Kind: DiskFiles})
	}

	for _, t := range h.Taken {
		to = append(to, Obstacle{Kind: Ports, Want: t.Port.String(), Have: t.By, Where: t.Where})
	}
	return to
}

// appendResourceObstacles appends each countable resource of which a host has too little.
func appendResourceObstacles(to []Obstacle, h *Host, need *Requirements) []Obstacle {
	for _, d := range need.Devices {
		free := h.Devices[d.Kind]
		if free >= d.Count {
			continue
		}

		obstacle := Obstacle{Kind: Device, Want: d.Kind, Need: uint64(d.Count), Free: uint64(free), All: h.Empty}
		isWanted := func(device UnusableDevice) bool { return device.Kind == d.Kind || device.Address == d.Kind }
		if i := slices.IndexFunc(h.UnusableDevices, isWanted); i >= 0 {
			obstacle.Where = h.UnusableDevices[i].Address
			obstacle.Have = h.UnusableDevices[i].Why
		}
		to = append(to, obstacle)
	}

	to = appendShortage(to, CPU, need.MilliCPU, h.Capacity.MilliCPU, h.Used.MilliCPU, h.Empty)
	to = appendShortage(to, Memory, h.MemoryOf(need.Resources), h.Capacity.MemoryMiB, h.MemoryOf(h.Used), h.Empty)
	return appendShortage(to, Disk, need.DiskMiB, h.Capacity.DiskMiB, h.Used.DiskMiB, h.Empty)
}

// IsUnresolvable reports whether waiting does not remove the obstacle: the host has to change, or
// another VM has to release a port.
func (o Obstacle) IsUnresolvable() bool {
	switch o.Kind {
	case Hypervisors, KVM, Lacks, Nix, Label, Bridges, Shares, Folder, Ports, Interface,
		NoNetworking, Rootless, Link, BridgeHelper, DiskFiles, NoCPUModels, CPUModel, CPUFlag:
		return true
	case CPU, Memory, Disk, Device:
		return o.All
	}
	return false
}

// appendHypervisorObstacles appends why each accepted hypervisor on h can't run the VM, or that h
// has none. chooseHypervisor must have failed.
func appendHypervisorObstacles(to []Obstacle, h *Host, need Requirements) []Obstacle {
	before := len(to)
	var names []string
	for _, choice := range need.Accept {
		names = append(names, choice.Name)

		// A missing hypervisor is reported only if all are missing. A Nix build includes its hypervisor.
		i := slices.IndexFunc(h.Hypervisors, func(installed Hypervisor) bool { return installed.ID == choice.ID })
		if i < 0 && !need.Nix {
			continue
		}

		switch {
		case choice.KVM && h.NoKVM:
			to = append(to, Obstacle{Kind: KVM, Have: choice.Name})
		case lacksTaps(h, need, choice):
			to = append(to, Obstacle{Kind: Rootless, Want: choice.Name})
		default:
			unsupported := need.Wants[firstUnsupported(h.Hypervisors[i], need.Wants)]
			to = append(to, Obstacle{Kind: Lacks, Have: choice.Name, Want: unsupported.Name})
		}
	}

	if len(to) == before {
		to = append(to, Obstacle{Kind: Hypervisors, Have: joinOr(names)})
	}
	return to
}

// appendCPUObstacle appends the first part of a CPU that a host does not support.
func appendCPUObstacle(to []Obstacle, h *Host, cpu bootspec.CPU) []Obstacle {
	if len(h.CPUModels) == 0 {
		return append(to, Obstacle{Kind: NoCPUModels})
	}
	if !slices.Contains(h.CPUModels, cpu.Model) {
		return append(to, Obstacle{Kind: CPUModel, Want: cpu.Model})
	}

	for _, flag := range cpu.Mitigations {
		if !slices.Contains(h.Mitigations, flag) {
			return append(to, Obstacle{Kind: CPUFlag, Want: flag})
		}
	}
	return to
}

func appendNetworkObstacles(to []Obstacle, h *Host, need Requirements) []Obstacle {
	switch {
	case h.Networking == NetworkingUnknown:
		return append(to, Obstacle{Kind: NetworkUnknown})
	case h.Networking == NetworkingNone:
		return append(to, Obstacle{Kind: NoNetworking})
	case h.Networking == NetworkingRootless && need.Limits:
		to = append(to, Obstacle{Kind: Rootless, Want: text.ABandwidthLimit.With()})
	}
	if len(h.CutOff) > 0 {
		to = append(to, Obstacle{Kind: CutOff, Want: h.CutOff[0]})
	}
	return to
}

// joinOr joins names: a, b or c.
func joinOr(names []string) string {
	n := len(names)
	if n < 2 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:n-1], ", ") + " or " + names[n-1]
}

func appendLabelObstacles(to []Obstacle, h *Host, need Requirements) []Obstacle {
	for _, k := range slices.Sorted(maps.Keys(need.Require)) {
		want := need.Require[k]
		if have := h.Labels[k]; have != want {
			to = append(to, Obstacle{Kind: Label, Label: k, Want: want, Have: have})
		}
	}
	return to
}

func appendShortage(to []Obstacle, kind Kind, need, capacity, used uint64, all bool) []Obstacle {
	free := capacity - min(used, capacity)
	if need > free {
		to = append(to, Obstacle{Kind: kind, Need: need, Free: free, All: all})
	}
	return to
}

// FitsWhenEmpty reports whether one of hosts could run a VM if no other one used its resources.
// It clears Used of each host that it visits.
func FitsWhenEmpty(hosts iter.Seq[*Host], n Requirements) bool {
	for h := range hosts {
		h.Used = Resources{}
		if len(Obstacles(nil, h, n)) == 0 {
			return true
		}
	}
	return false
}
