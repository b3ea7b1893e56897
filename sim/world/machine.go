package world

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/sorted"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/clock"
	"github.com/blixard/blixard/sim/world/disk"
	"github.com/blixard/blixard/sim/world/lan"
	"github.com/blixard/blixard/vmm/shim"
)

// Machine is one simulated computer. The disk and the VM directories survive a power loss.
// Processes, timers and lease pages don't.
type Machine struct {
	Index  int
	Name   string
	Server bool
	Host   bool
	location
	Spare bool // in no cluster at first

	w  *World
	On bool
	shutdownState
	leavingState
	Boots             uint64
	AsleepUntil       int64 // real time at which a suspend ends
	BootID            string
	DiskFullSince     int64    // real time since which the disk that VMs are on is nearly full, or 0
	DiskHungSince     int64    // real time since which that disk does not respond, or 0
	takenPorts        []uint32 // by other programs
	Clock             clock.Clock
	Disk              *disk.Disk
	IsMember          bool // its disk holds an identity
	ID                uint64
	MaxClusterVersion uint32   // the highest cluster version that its binary supports
	Generation        uint64   // of the cluster that it is a member of
	leftGeneration    uint64   // in which its daemon never starts again
	NodeName          string   // its name in the cluster, new for each join
	NamesUsed         int      // how many node names it has used
	Busy              bool     // an operator is changing its membership
	CloneOf           *Machine // the original, during a Clone fault

	// WorkTime is how long the daemon takes for a unit of work: see workOf. With 0, a step takes no time.
	WorkTime time.Duration

	Daemon  *Daemon // nil: not running
	lastPID uint64  // the last id of a daemon, shim or guest

	vmFiles
	router
	Guests []*Guest              // the process table that checkers check
	Pages  map[string]*shim.Page // by path; in memory

	Templates map[string]*Template // by name
	// LostRecords counts, by uid, how often the machine has lost the record of a VM.
	LostRecords map[string]int
	// DamagedRecords has the uids of the VMs whose record or run directory has ever had a fault on the machine.
	DamagedRecords map[string]bool

	directories         []string // that VMs share, outside of the shared paths
	withdrawsSharedPath bool     // see drawSharedPaths
	unmountedUntil      int64    // see unmountSharedPaths
	sharesMountedAt     int64    // see findUnmountedShare

	softwareOf int // the index of the machine whose software was cloned, or 0

	noCrashUntil int64 // busy crash points are disabled until then

	Rand     *rand.Rand // processes and their delays
	entropy  *rand.Rand // the randomness of its daemon
	fileRand *rand.Rand // the keys of its store, and what a power cut loses

	Capacity  *logv1.Resources
	OthersMiB uint64 // the memory of programs other than VMs
	Labels    map[string]string

	Sender core.Sender // what its connections prove
	// LastHeartbeatArrival is the real time at which the last of the Raft heartbeats that it has sent arrives.
	LastHeartbeatArrival int64

	IsServerClone bool // of CloneServer, and not in World.Machines
}

// location has the address of a machine, and the flags that its daemon gets after a change of it.
type location struct {
	listenAddress   string
	movedTo         string   // its address, if that has changed since it joined
	ConfirmedMove   bool     // serve --moved
	serverAddresses []string // serve --moved-servers
}

// vmFiles are the files of VMs on a machine, which survive a power loss.
type vmFiles struct {
	Dirs      *sorted.Map[string, *Dir] // by uid
	Nix       NixStore
	Snapshots map[string]*Snapshot // snapshots, by uid
	Volumes   map[string]*Volume   // by uid; a file without a desired state is orphaned

	vmDisk *strictfs.Disk // has the files of the store
	// Files is the access to that disk for all but the daemon, and has no faults.
	Files *strictfs.Process

	// These fields are for readChanges.
	changedVolumes      map[string]bool
	hasChangedSnapshots bool
	replacements        map[string]replacement // by the uid of a volume
	listed              []*logv1.DesiredVolume // the last list that a store has got
}

// resetVMFiles gives the machine an empty disk for its VMs.
func (m *Machine) resetVMFiles() {
	m.vmFiles = vmFiles{
		Dirs:      &sorted.Map[string, *Dir]{},
		Nix:       newNixStore(),
		Snapshots: map[string]*Snapshot{},
		Volumes:   map[string]*Volume{},

		changedVolumes: map[string]bool{},
		replacements:   map[string]replacement{},
	}

	m.setVMDisk(strictfs.New(m.fileRand))
	m.vmDisk.SetDir(stateDir)
	m.vmDisk.SetDir(filepath.Clean(lostDir))
}

func (m *Machine) setVMDisk(d *strictfs.Disk) {
	d.Now = m.date
	m.vmDisk = d
	m.Files = d.Start(strictfs.Faults{}, nil)
}

func (w *World) newMachine(index int, server, host bool) *Machine {
	m := &Machine{
		Index:             index,
		Name:              fmt.Sprintf("n%d", index),
		Server:            server,
		Host:              host,
		w:                 w,
		Pages:             map[string]*shim.Page{},
		Templates:         map[string]*Template{},
		LostRecords:       map[string]int{},
		DamagedRecords:    map[string]bool{},
		MaxClusterVersion: cluster.MaxClusterVersion,
	}

	m.Rand = w.Stream(m.Name + "/process")
	m.entropy = w.Stream(m.Name + "/entropy")
	m.fileRand = w.Stream(m.Name + "/files")
	m.resetVMFiles()
	m.WorkTime = w.Config.WorkTime
	m.listenAddress = m.Name + ":7000"
	m.setDisk(disk.New(w.Stream(m.Name + "/disk")))
	m.Capacity = m.drawCapacity()
	m.Floating = lan.NewHost(m.Name, m, w.Net.Caches)
	m.Labels = map[string]string{"name": m.Name}
	return m
}

// drawCapacity returns the size of a new machine. Only small machines differ from each other.
func (m *Machine) drawCapacity() *logv1.Resources {
	capacity := &logv1.Resources{Vcpus: 8, MemoryMib: 8192, DiskMib: 100 << 10}
	switch {
	case m.w.Config.Small:
		capacity.Vcpus = uint32(1 + m.Rand.IntN(4))
		capacity.MemoryMib = uint64(1024 << m.Rand.IntN(3))
	case m.w.Config.LargeMachines:
		capacity.Vcpus = 16
		capacity.MemoryMib = 16384
	}
	return capacity
}

func (m *Machine) setDisk(d *disk.Disk) {
	m.Disk = d
	d.OnEntry = func(key, value []byte) { Emit(m.w, EntryStored{m, d, key, value}) }
}

// Address returns the address at which the machine's daemon listens.
func (m *Machine) Address() string { return m.listenAddress }

// PowerOn boots the machine with a new boot id and a new BOOTTIME clock.
func (m *Machine) PowerOn() {
	if m.On {
		return
	}
	m.On = true
	m.w.ProbePeers()

	m.Boots++
	m.BootID = fmt.Sprintf("%08x-0000-4000-8000-%012x", m.Index, m.Boots)
	m.Clock = m.drawClock()
	m.w.TraceText(m, fmt.Sprintf("power on, boot %d, BOOTTIME at %.3f", m.Boots, m.Clock.Rate))

	if m.IsMember {
		m.RestartDaemon(chance.Uniform(m.Rand, time.Second, 3*time.Second))
	}
}

// drawClock returns the clock of a new boot. Half of all clocks drift as much as the first settings allow.
// A raised drift doesn't count, because a later request or a restore can take it back.
func (m *Machine) drawClock() clock.Clock {
	drift := float64(m.w.Config.Settings.GetDriftPpm()) / 1e6
	start := chance.Uniform(m.Rand, time.Second, 30*time.Second)
	anyRate := 1 - drift + 2*drift*m.Rand.Float64()
	return clock.Clock{
		Booted: m.w.Now,
		Start:  start,
		Rate:   chance.Pick(m.Rand, 1-drift, 1, 1+drift, anyRate),
		Wall:   m.Clock.Wall,
	}
}

// PowerOff ends all processes at once. Peers don't see their connections close.
func (m *Machine) PowerOff() {
	if !m.On {
		return
	}

	m.w.TraceText(m, "power lost")
	m.StopDaemon(false)
	m.loseVMProcesses()

	m.cutVMDisk()
	clear(m.Pages)
	m.On = false
	m.ShuttingDown = false
	m.AsleepUntil = 0
	m.Table = nil

	m.followCopies()
	m.Floating.Leave()
	m.w.ProbePeers()
}

// loseVMProcesses removes all shims and guests. No exit is recorded.
func (m *Machine) loseVMProcesses() {
	m.Dirs.Scan(func(_ string, dir *Dir) bool {
		if dir.Guest != nil {
			dir.Guest.flushDisks()
		}
		dir.loseProcesses()
		return true
	})

	for _, guest := range m.Guests {
		m.w.removeRunning(guest)
	}
	m.Guests = nil
}

// BootTime returns the machine's CLOCK_BOOTTIME.
func (m *Machine) BootTime() int64 { return m.Clock.BootTime(m.w.Now) }

func (m *Machine) coreTime() core.Time {
	return core.Time{Boot: m.BootTime(), Wall: m.Clock.WallTime(m.w.Now)}
}

// hostFacts returns the facts that a daemon reports about this machine.
func (m *Machine) hostFacts() *logv1.HostFacts {
	devices, unusableDevices := m.devices()
	return m.removeFeature(&logv1.HostFacts{
		Capacity:        m.Capacity,
		Devices:         devices,
		UnusableDevices: unusableDevices,
		Hypervisors: []*logv1.HypervisorFact{
			m.qemuFact(),
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS, Version: "sim"},
		},
		Labels:       m.Labels,
		Version:      "sim",
		MachineIds:   m.hardwareIDs(),
		HoldsForks:   m.HoldsForks(),
		Nix:          true,
		Bridges:      true,
		Shares:       m.HasVirtiofsd(),
		SharesWhy:    m.sharesWhy(),
		AllowPaths:   m.AllowedPaths(),
		SharedPaths:  m.SharedPaths(),
		PortSpace:    m.PortSpace(),
		Kvm:          &logv1.KVM{Usable: true, Why: "sim"},
		Cpu:          m.cpu(),
		DiskShortage: m.diskShortage(),
		Links:        []string{"br0", "eth0"}[m.Index%2:],
		BridgeHelper: m.Index%3 > 0,

		UnmarkedPaths: m.unmountedPaths(),
		EmptyPaths:    m.unmountedPaths(),
		DiskFiles:     m.HoldsForks(),
		DiskHangs:     m.hasNoticedHang(),
		Freezes:       m.CanFreeze(),
		FreezesWhy:    m.freezesWhy(),
		Isolation:     m.isolation(),
		HostOnly:      !m.Server && m.Index%3 == 0,
	})
}

// devices returns what the machine can pass to VMs: see DeviceKind. After every third boot, the host uses one device itself.
func (m *Machine) devices() (devices []*logv1.Device, unusable []*logv1.UnusableDevice) {
	for i := range (m.Index + 1) % 3 {
		devices = append(devices, &logv1.Device{Kind: DeviceKind, Address: fmt.Sprintf("0000:%02x:00.0", i+1)})
	}
	if len(devices) == 0 {
		return nil, nil
	}

	other := &logv1.Device{Kind: OtherDeviceKind, Address: "0000:10:00.0"}
	if m.Boots%3 == 2 {
		return devices, []*logv1.UnusableDevice{{Device: other, Why: "sim"}}
	}
	return append(devices, other), nil
}

// hardwareIDs returns the ids of the machine that don't come from its disk. A third of the machines
// have none, and another third only a MAC address.
func (m *Machine) hardwareIDs() []string {
	switch m.Index % 3 {
	case 0:
		return nil
	case 1:
		return []string{"dmi:" + m.Name, "mac:" + m.Name}
	}
	return []string{"mac:" + m.Name}
}

func (m *Machine) sharesWhy() string {
	if m.HasVirtiofsd() {
		return ""
	}
	return "the host has no virtiofsd"
}

// PortSpace identifies the nodes that share host ports with this one.
func (m *Machine) PortSpace() string {
	if !m.w.Config.SharedPorts {
		return ""
	}
	return fmt.Sprintf("ports-%d", (m.softwareIndex()+1)/2)
}

// HoldsForks reports whether a namespace can contain the children of a process VM here.
func (m *Machine) HoldsForks() bool { return !m.w.Config.Uncontained || m.Index%2 == 0 }

func (m *Machine) nextPID() uint64 {
	m.lastPID++
	return m.lastPID
}

// Number is a machine by its number; it prints as n2.
type Number int

// Number is the machine's number, as faults name it.
func (m *Machine) Number() Number { return Number(m.Index) }

// Applied is the newest entry that a server has applied; 0 without a daemon.
func (m *Machine) Applied() uint64 {
	if m.Daemon == nil {
		return 0
	}
	return m.Daemon.Node.Status().Applied
}

// Deadline returns the latest deadline of the machine's lease pages.
func (m *Machine) Deadline() (d uint64) {
	for _, p := range m.Pages {
		d = max(d, p.Deadline)
	}
	return d
}

// WipeDisk stops the daemon, and erases the machine's identity and files.
func (m *Machine) WipeDisk() {
	m.StopDaemon(true)
	m.w.TraceText(m, "disk is empty")

	twin := m.w.ByID(m.ID)
	for _, file := range SortedValues(m.Volumes) {
		survivesInClone := twin != nil && twin != m && twin.Volumes[file.UID] != nil
		if !survivesInClone {
			Emit(m.w, VolumeVanished{file.UID})
		}
	}

	Emit(m.w, StoreLost{m})
	m.setDisk(disk.New(m.Disk.Rand))
	m.resetVMFiles()
	m.followCopies()
	clear(m.Templates)
	m.IsMember = false
	m.ID = 0
	m.Table = nil
	m.Floating.Leave()
}

// IsOutdated reports whether the recorded start of a server was made with another disk.
func (m *Machine) IsOutdated() bool {
	number := m.w.Newest.Nodes[m.ID].GetStart()
	return number != 0 && !slices.Contains(m.Disk.Starts, number)
}

// DeviceKind is a kind of device that some hosts have a few of. They also have one of OtherDeviceKind.
const (
	DeviceKind      = "gpu"
	OtherDeviceKind = "nic"
)

// Rate is how fast the machine's clock is, in this boot.
func (m *Machine) Rate() float64 { return m.Clock.Rate }
