package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	spare bool // in no cluster at first

	w              *World
	on             bool
	boots          uint64
	asleepUntil    int64 // real time at which a suspend ends
	bootID         string
	diskNearlyFull bool     // the disk that VMs are on is nearly full
	takenPorts     []uint32 // by other programs
	clock          clock
	disk           *Disk
	member         bool // its disk holds an identity
	id             uint64
	level          uint32   // the highest level that its binary supports
	generation     uint64   // of the cluster that it is a member of
	nodeName       string   // its name in the cluster, new for each join
	namesUsed      int      // how many node names it has used
	busy           bool     // an operator is changing its membership
	cloneOf        *Machine // the original, during a Clone fault

	daemon *Daemon // nil: not running
	lives  uint64  // the last id of a daemon, shim or guest

	vmFiles
	guests []*guest              // the process table that judges check
	pages  map[string]*shim.Page // by path; in memory

	savedBoots map[string]*savedBoot // by uid; lost at a reboot

	softwareOf int // the index of the machine whose software was cloned, or 0

	noCrashUntil int64 // busy crash points are disabled until then

	rand    *rand.Rand // processes and their delays
	entropy *rand.Rand // the randomness of its daemon

	capacity *logv1.Resources
	labels   map[string]string

	sender core.Sender // what its connections prove

	isServerCopy bool // of CopyServer, and not in World.machines
}

// location has the address of a machine, and the flags that its daemon gets after a change of it.
type location struct {
	listenAddress   string
	movedTo         string   // its address, if that has changed since it joined
	confirmedMove   bool     // serve --moved
	serverAddresses []string // serve --servers
}

// vmFiles are the files of VMs on a machine, which survive a power loss.
type vmFiles struct {
	dirs      *btree.Map[string, *vmDir] // by uid
	nix       nixStore
	snapshots map[string]*savedVM   // snapshots, by uid
	volumes   map[string]*simVolume // by uid
	leftDisks []leftDisk            // its left-behind files
}

func newVMFiles() vmFiles {
	return vmFiles{dirs: btree.NewMap[string, *vmDir](0), nix: newNixStore(), snapshots: map[string]*savedVM{}, volumes: map[string]*simVolume{}}
}

func (w *World) newMachine(index int, server, host bool) *Machine {
	m := &Machine{
		Index: index, Name: fmt.Sprintf("n%d", index), Server: server, Host: host, w: w,
		vmFiles: newVMFiles(), pages: map[string]*shim.Page{}, savedBoots: map[string]*savedBoot{}, level: cluster.Level,
	}
	m.rand = w.stream(m.Name + "/process")
	m.entropy = w.stream(m.Name + "/entropy")
	m.listenAddress = m.Name + ":7000"
	m.setDisk(newDisk(w.stream(m.Name + "/disk")))
	m.capacity = &logv1.Resources{Vcpus: 8, MemoryMib: 8192, DiskMib: 100 << 10}
	if w.cfg.LargeMachines {
		m.capacity.Vcpus, m.capacity.MemoryMib = 16, 16384
	}
	if w.cfg.Small {
		m.capacity.Vcpus, m.capacity.MemoryMib = uint32(1+m.rand.IntN(4)), uint64(1024<<m.rand.IntN(3))
	}
	m.labels = map[string]string{"name": m.Name}
	return m
}

func (m *Machine) setDisk(d *Disk) {
	m.disk = d
	d.logged = func(key, value []byte) { Emit(m.w, EntryStored{m, d, key, value}) }
}

func (m *Machine) address() string { return m.listenAddress }

// powerOn boots the machine with a new boot id and a new BOOTTIME clock.
func (m *Machine) powerOn() {
	if m.on {
		return
	}
	m.on = true
	m.boots++
	m.bootID = fmt.Sprintf("%08x-0000-4000-8000-%012x", m.Index, m.boots)
	r := float64(m.w.settings.GetDriftPpm()) / 1e6
	m.clock = clock{
		booted: m.w.now, start: uniformDelay(m.rand, time.Second, 30*time.Second),
		rate: pickOne(m.rand, 1-r, 1, 1+r, 1-r+2*r*m.rand.Float64()),
		wall: m.clock.wall,
	}
	m.w.traceText(m, fmt.Sprintf("power on, boot %d, BOOTTIME at %.3f", m.boots, m.clock.rate))
	if m.member {
		m.w.push(event{at: m.w.now + uniformDelay(m.rand, time.Second, 3*time.Second), kind: evBoot, m: m, life: m.boots})
	}
}

// powerOff ends all processes at once. Peers don't see their connections close.
func (m *Machine) powerOff() {
	if !m.on {
		return
	}
	m.w.traceText(m, "power lost")
	m.stopDaemon(false)
	m.dirs.Scan(func(_ string, d *vmDir) bool {
		if d.guest != nil {
			d.guest.flushDisks()
		}
		d.shim, d.guest, d.zombie = nil, nil, nil
		return true
	})
	for _, g := range m.guests {
		m.w.removeRunning(g)
	}
	m.guests = nil
	// any order: each alike
	for _, v := range m.volumes {
		v.data = v.durable
	}
	clear(m.pages)
	clear(m.savedBoots)
	m.on, m.asleepUntil = false, 0
}

func (m *Machine) bootTime() int64 { return m.clock.bootTime(m.w.now) }

func (m *Machine) coreTime() core.Time {
	return core.Time{Boot: m.bootTime(), Wall: m.clock.wallTime(m.w.now)}
}

// hostFacts returns the facts that a daemon reports about this machine.
func (m *Machine) hostFacts() *logv1.HostFacts {
	var devices []*logv1.Device
	for i := range (m.Index + 1) % 3 {
		devices = append(devices, &logv1.Device{Kind: theDevice, Address: fmt.Sprintf("0000:%02x:00.0", i+1)})
	}
	return m.removeFeature(&logv1.HostFacts{
		Capacity: m.capacity, Devices: devices,
		Hypervisors: []*logv1.HypervisorFact{
			m.qemuFact(),
			{Hypervisor: logv1.Hypervisor_HYPERVISOR_PROCESS, Version: "sim"},
		},
		Labels: m.labels, Version: "sim", MachineIds: m.hardwareIDs(), HoldsForks: m.holdsForks(),
		Nix: true, Subnets: []string{"192.168.7.0/24"}, Bridges: true, Shares: m.hasVirtiofsd(), SharesWhy: m.sharesWhy(), AllowPaths: m.allowedPaths(), PortSpace: m.portSpace(), Kvm: &logv1.KVM{Usable: true, Why: "sim"},
		DiskShortage: m.diskShortage(),
	})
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
	if m.hasVirtiofsd() {
		return ""
	}
	return "it has no virtiofsd"
}

// portSpace identifies the nodes that share host ports with this one.
func (m *Machine) portSpace() string {
	if !m.w.cfg.OneMachine {
		return ""
	}
	return fmt.Sprintf("ports-%d", (m.softwareIndex()+1)/2)
}

// holdsForks reports whether a namespace can contain the children of a process VM here.
func (m *Machine) holdsForks() bool { return !m.w.cfg.Loose || m.Index%2 == 0 }

func (m *Machine) nextProcessID() uint64 {
	m.lives++
	return m.lives
}

// N is a machine by its number; it prints as n2.
type N int

// N is the machine's number, as faults name it.
func (m *Machine) N() N { return N(m.Index) }

// Applied is the newest entry that a server has applied; 0 without a daemon.
func (m *Machine) Applied() uint64 {
	if m.daemon == nil {
		return 0
	}
	return m.daemon.node.Status().Applied
}

// Deadline returns the latest deadline of the machine's lease pages.
func (m *Machine) Deadline() (d uint64) {
	for _, p := range m.pages {
		d = max(d, p.Deadline)
	}
	return d
}

// wipeDisk stops the daemon, and erases the machine's identity and files.
func (m *Machine) wipeDisk() {
	m.stopDaemon(true)
	m.w.traceText(m, "disk is empty")
	for _, dir := range m.dirs.Values() {
		Emit(m.w, DisksVanishing{m, dir, sortedValues(dir.disks)})
	}
	m.setDisk(newDisk(m.disk.rand))
	m.vmFiles = newVMFiles()
	clear(m.savedBoots)
	m.member, m.id = false, 0
}

// isOutdated reports whether the recorded start of a server was made with another disk.
func (m *Machine) isOutdated() bool {
	number := m.w.newest.nodes[m.id].GetStart()
	return number != 0 && !slices.Contains(m.disk.starts, number)
}

// theDevice is a kind of device that some hosts have a few of.
const theDevice = "gpu"

// Rate is how fast the machine's clock is, in this boot.
func (m *Machine) Rate() float64 { return m.clock.rate }
