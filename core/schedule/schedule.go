package schedule

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/blixard/blixard/vmm/bootspec"
)

// Resources is an amount of CPU, memory and disk space.
type Resources struct {
	// MilliCPU is thousandths of a vcpu, overcommit included.
	MilliCPU  uint64
	MemoryMiB uint64
	DiskMiB   uint64
	// GrowthMiB is memory that may be used beyond MemoryMiB: see Host.MemoryOf. A capacity has none.
	GrowthMiB uint64
}

// Add returns the sum of two amounts.
func (r Resources) Add(o Resources) Resources {
	return Resources{r.MilliCPU + o.MilliCPU, r.MemoryMiB + o.MemoryMiB, r.DiskMiB + o.DiskMiB, r.GrowthMiB + o.GrowthMiB}
}

// Sub returns r without o, which must be a part of it.
func (r Resources) Sub(o Resources) Resources {
	return Resources{r.MilliCPU - o.MilliCPU, r.MemoryMiB - o.MemoryMiB, r.DiskMiB - o.DiskMiB, r.GrowthMiB - o.GrowthMiB}
}

// Max returns the least amount that suffices for either r or o, on any host.
func (r Resources) Max(o Resources) Resources {
	memoryMiB := max(r.MemoryMiB, o.MemoryMiB)
	grownMiB := max(r.MemoryMiB+r.GrowthMiB, o.MemoryMiB+o.GrowthMiB)
	return Resources{max(r.MilliCPU, o.MilliCPU), memoryMiB, max(r.DiskMiB, o.DiskMiB), grownMiB - memoryMiB}
}

// OnlyDisk returns r without its vCPUs and memory.
func (r Resources) OnlyDisk() Resources { return Resources{DiskMiB: r.DiskMiB} }

// Host is the scheduler's view of one host.
type Host struct {
	ID        uint64
	Capacity  Resources
	Used      Resources
	Instances uint32
	Labels    map[string]string
	// Hypervisors lists the installed hypervisors.
	Hypervisors []Hypervisor
	// Overcommits is set if the host can end a VM that grows at the cost of the others.
	Overcommits bool
	// NoKVM is set if hardware virtualisation is unusable.
	NoKVM bool
	// CPUModels and Mitigations list the CPUs that the host can show a guest.
	CPUModels, Mitigations []string
	// Nix is set if the host can build NixOS systems.
	Nix bool
	// Bridges is set if the host can attach VMs to bridges.
	Bridges bool
	// Links are the interfaces that those of a flake's VM can attach to.
	Links []string
	// BridgeHelper is set if the host has qemu-bridge-helper.
	BridgeHelper bool
	// DiskFiles is set if the host can show a replicated volume as a file.
	DiskFiles bool
	// Networking is how the host connects VMs to routed networks.
	Networking Networking
	// CutOff lists the needed networks whose other VMs the host can't reach.
	CutOff []string
	// Shares is set if the host can share directories with VMs.
	Shares bool
	// SharesWhy is the reason why Shares is false, if reported.
	SharesWhy string
	// Directories lists the directories that VMs may use.
	Directories []string
	// SharedPaths lists the directories that have the same files on all hosts which list them.
	SharedPaths []string
	// UnmarkedPaths and EmptyPaths are as in HostFacts.
	UnmarkedPaths, EmptyPaths []string
	// Taken lists the needed ports that other VMs use.
	Taken []Taken
	// Interfaces are the names of other VMs, by the names of their interfaces on the host.
	Interfaces map[string]string
	// Devices is the number of available devices of each needed kind.
	Devices map[string]int
	// UnusableDevices are the devices that the host is configured to offer, and can't.
	UnusableDevices []UnusableDevice
	// Empty is set if the caller has ignored the host's current usage.
	Empty bool
	// Cordoned hosts keep their VMs and get no new ones.
	Cordoned bool
	// Suspect hosts have missed their heartbeats.
	Suspect bool
	// ShuttingDown hosts stop their VMs, or have stopped them.
	ShuttingDown bool
	// Away hosts hold no lease: not joined yet, fenced, or gone.
	Away bool
	// Full is set if the disk is nearly full. The host then takes only VMs whose data it has.
	Full *Shortage
	// Hung is set if the disk does not respond.
	Hung bool
}

// Networking is the way in which a host connects VMs to routed networks. The values are those of logv1.NetworkMode.
type Networking int32

// The ways of networking.
const (
	NetworkingUnknown Networking = iota
	NetworkingNone
	NetworkingRootless
	NetworkingRoot
)

// Shortage is a nearly full disk.
type Shortage struct{ FreeMiB, NeededMiB uint64 }

// Port is a port of a host.
type Port struct {
	Number uint16
	UDP    bool // or TCP
}

// String returns the number and the protocol, such as "80/tcp".
func (p Port) String() string {
	if p.UDP {
		return fmt.Sprintf("%d/udp", p.Number)
	}
	return fmt.Sprintf("%d/tcp", p.Number)
}

// Taken is a port that the VM named By uses.
type Taken struct {
	Port
	By string
	// Where names that VM's node, if it is another one that shares this host's ports.
	Where string
}

// UnusableDevice is a device that a host can't give to a VM, with the host's reason.
type UnusableDevice struct{ Kind, Address, Why string }

// Devices is a number of devices of one kind.
type Devices struct {
	Kind  string
	Count int
}

// HypervisorOption is a kind of hypervisor that can run a VM.
type HypervisorOption struct {
	// ID is defined by the caller. Name is used in messages.
	ID   int32
	Name string
	// KVM is set if the hypervisor requires hardware virtualisation.
	KVM bool
	// Taps is set if the hypervisor requires taps for routed networks, which only root can create.
	Taps bool
}

// Hypervisor is a hypervisor installed on a host.
type Hypervisor struct {
	ID int32 // matches HypervisorOption.ID
	// Can has a bit for each capability, defined by the caller.
	Can uint64
}

// Capability is a required capability of a hypervisor.
type Capability struct {
	Bit  uint64
	Name string
}

// Requirements holds a VM's requirements for a host.
type Requirements struct {
	Resources
	// Accept lists the suitable hypervisors in order of preference, and must not be empty.
	Accept []HypervisorOption
	// Wants lists the capabilities that the hypervisor must have.
	Wants []Capability
	// CPUModel is the value of VMSpec.cpu_model.
	CPUModel string
	// Nix is set if Nix builds the VM. The build includes the hypervisor, so the host need not have it.
	Nix bool
	// Bridges is set if the VM is attached to a bridge.
	Bridges bool
	// Networks lists the routed networks that the VM is attached to.
	Networks []string
	// Limits is set if an interface on one of them has a bandwidth limit.
	Limits bool
	// Shares is set if the host must serve shared directories.
	Shares bool
	// Directories lists the host paths that the VM uses.
	Directories []string
	// SharedPaths lists the paths that must be within Host.SharedPaths, because the VM has used them on such a host.
	SharedPaths []string
	// Mounts lists the shared paths that must be usable now. The place of a copy does not depend on that.
	Mounts []bootspec.PathUse
	// Originals lists the imported files that the paths of the VM must not lead to.
	Originals []Original
	// Ports lists the host ports that are forwarded to the VM.
	Ports []Port
	// Interfaces are the names of the interfaces that it creates on its host.
	Interfaces []string
	// Links are the interfaces of the host that it attaches to.
	Links []string
	// BridgeHelper is set if it attaches to one through qemu-bridge-helper.
	BridgeHelper bool
	// DiskFiles is set if it needs its replicated volumes as files.
	DiskFiles bool
	// Local lists the data that binds the VM to a host.
	Local []Local
	// Devices lists the devices that the VM needs exclusively, one entry per kind.
	Devices []Devices
	// Only is the host with the snapshot that the VM starts from, or 0 for any host.
	Only uint64
	// Require lists labels that the host must have, with exactly these values.
	Require map[string]string
	// Replicas are the other VMs of its service. They rule out no host.
	Replicas []Replica

	// These fields cause no Obstacle. They only let package placement skip hosts that the caller would reject.
	MigrationClasses []string // each is among the host's placement.MigrationClasses
	AvoidedZones     []string
}

// Original is a share or an image of a host that a VM has imported into a disk, or is importing.
type Original struct {
	Host uint64 // 0 if the host was removed
	// Path is the path with which the VM to be placed would reach the files.
	Path string
	// SharedPath is set if each host that has this path within Host.SharedPaths also has the files.
	SharedPath string
}

// isOn reports whether a host has the files.
func (o Original) isOn(h *Host) bool {
	isShared := o.SharedPath != "" && bootspec.Within(o.SharedPath, h.SharedPaths)
	return o.Host == h.ID || isShared
}

// Local is a disk or volume on a specific host.
type Local struct {
	Host        uint64
	What, Where string // names of the data and the host, for messages
	// CopyHosts are the other hosts with an in-sync copy, followed by zeros.
	CopyHosts [5]uint64
}

// IsOn reports whether a host has the data.
func (l Local) IsOn(host uint64) bool { return l.Host == host || slices.Contains(l.CopyHosts[:], host) }

// Excludes reports whether the VM's data or snapshot is on another host. Such a host can be skipped
// without a look at its other obstacles.
func (n *Requirements) Excludes(host uint64) bool {
	snapshotIsElsewhere := n.Only != 0 && n.Only != host
	return snapshotIsElsewhere || slices.ContainsFunc(n.Local, func(l Local) bool { return !l.IsOn(host) })
}

// AtLeast reports whether n requires everything that m does, so a host that does not fit m can't fit
// n. False negatives are possible. Both VMs must hold no ports yet, because a VM's own port blocks
// only the other VM.
func (n *Requirements) AtLeast(m *Requirements) bool {
	needsAsMuch := n.Max(m.Resources) == n.Resources
	if !needsAsMuch || !n.includesFeaturesOf(m) {
		return false
	}
	return n.includesListsOf(m) && n.equalsInOtherFields(m)
}

// includesFeaturesOf reports whether n needs bridges and shares if m does.
func (n *Requirements) includesFeaturesOf(m *Requirements) bool {
	omitsBridges := m.Bridges && !n.Bridges
	omitsShares := m.Shares && !n.Shares
	return !omitsBridges && !omitsShares
}

// includesListsOf reports whether n needs all ports, devices and directories that m does.
func (n *Requirements) includesListsOf(m *Requirements) bool {
	for _, port := range m.Ports {
		if !slices.Contains(n.Ports, port) {
			return false
		}
	}
	for _, devices := range m.Devices {
		if n.deviceCount(devices.Kind) < devices.Count {
			return false
		}
	}
	for _, directory := range m.Directories {
		if !slices.Contains(n.Directories, directory) {
			return false
		}
	}
	return true
}

// equalsInOtherFields compares the remaining fields that can cause an Obstacle. Equality is stricter than
// necessary, which can only cause a false negative of AtLeast.
func (n *Requirements) equalsInOtherFields(m *Requirements) bool {
	return n.Nix == m.Nix &&
		n.Only == m.Only &&
		n.CPUModel == m.CPUModel &&
		n.Limits == m.Limits &&
		n.BridgeHelper == m.BridgeHelper &&
		n.DiskFiles == m.DiskFiles &&
		slices.Equal(n.Accept, m.Accept) &&
		slices.Equal(n.Wants, m.Wants) &&
		maps.Equal(n.Require, m.Require) &&
		slices.Equal(n.Local, m.Local) &&
		slices.Equal(n.Interfaces, m.Interfaces) &&
		slices.Equal(n.Networks, m.Networks) &&
		slices.Equal(n.SharedPaths, m.SharedPaths) &&
		slices.Equal(n.Mounts, m.Mounts) &&
		slices.Equal(n.Originals, m.Originals) &&
		slices.Equal(n.Links, m.Links)
}

// deviceCount returns the number of needed devices of a kind.
func (n *Requirements) deviceCount(kind string) int {
	for _, d := range n.Devices {
		if d.Kind == kind {
			return d.Count
		}
	}
	return 0
}

// MemoryOf returns the MiB that an amount reserves on the host.
func (h *Host) MemoryOf(r Resources) uint64 {
	if h.Overcommits {
		return r.MemoryMiB
	}
	return r.MemoryMiB + r.GrowthMiB
}

// Load returns the host's dominant share in parts per million. A host without capacity is full.
func (h *Host) Load() uint32 {
	return max(usedShare(h.Used.MilliCPU, h.Capacity.MilliCPU),
		usedShare(h.MemoryOf(h.Used), h.Capacity.MemoryMiB),
		usedShare(h.Used.DiskMiB, h.Capacity.DiskMiB))
}

// usedShare returns used/capacity in parts per million, and at most a million.
func usedShare(used, capacity uint64) uint32 {
	switch {
	case used == 0 && capacity > 0:
		return 0
	case used >= capacity:
		return 1e6
	}
	return uint32(float64(used) / float64(capacity) * 1e6)
}

// Key returns the host's sort key for Choose: load, instances and id.
func (h *Host) Key() string {
	var b [16]byte
	binary.BigEndian.PutUint32(b[:], h.Load())
	binary.BigEndian.PutUint32(b[4:], h.Instances)
	binary.BigEndian.PutUint64(b[8:], h.ID)
	return string(b[:])
}

// Choose returns the first host that fits, and the hypervisor to use there. For a replica, that is the first
// of the hosts with the fewest replicas, and then with the fewest in their zones.
// Hosts must come in the order of their keys.
func Choose(hosts iter.Seq[*Host], need *Requirements) (id uint64, hypervisor int32, ok bool) {
	c := contest{need: need, replicas: crowdingOf(need.Replicas), remaining: len(need.Replicas) + spreadHosts}
	hosts(c.enter)
	return c.id, c.hypervisor, c.hasBest
}

// contest is the state of Choose. A loop over an iterator would allocate each of its variables separately.
type contest struct {
	need      *Requirements
	replicas  crowding
	remaining int // fitting hosts that may still be compared

	// The best host so far.
	hasBest    bool
	id         uint64
	hypervisor int32
	least      [2]int // replicas on it, and in its zone
}

// enter compares a host with the best one, and reports whether more hosts should be compared.
func (c *contest) enter(h *Host) bool {
	if len(Obstacles(nil, h, *c.need)) > 0 {
		return true
	}

	counts := c.replicas.at(h)
	isLessCrowded := slices.Compare(counts[:], c.least[:]) < 0
	if !c.hasBest || isLessCrowded {
		c.hypervisor, _ = chooseHypervisor(h, *c.need) // a host that fits has one
		c.id = h.ID
		c.least = counts
		c.hasBest = true
	}

	c.remaining--
	isIdeal := c.least == [2]int{}
	return c.remaining > 0 && !isIdeal
}

// chooseHypervisor returns the first accepted hypervisor that can run the VM on h.
func chooseHypervisor(h *Host, need Requirements) (kind int32, ok bool) {
	for _, choice := range need.Accept {
		lacksKVM := choice.KVM && h.NoKVM
		if lacksKVM || lacksTaps(h, need, choice) {
			continue
		}

		if need.Nix {
			return choice.ID, true
		}
		for _, installed := range h.Hypervisors {
			if installed.ID == choice.ID && firstUnsupported(installed, need.Wants) < 0 {
				return choice.ID, true
			}
		}
	}
	return 0, false
}

func lacksTaps(h *Host, need Requirements, k HypervisorOption) bool {
	return k.Taps && len(need.Networks) > 0 && h.Networking == NetworkingRootless
}

// firstUnsupported returns the index of the first capability in wants that h lacks, or -1.
func firstUnsupported(h Hypervisor, wants []Capability) int {
	return slices.IndexFunc(wants, func(w Capability) bool { return h.Can&w.Bit == 0 })
}
