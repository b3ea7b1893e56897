package world

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/sim/world/newest"
)

// Phase is a stage of a run.
type Phase uint8

// The phases, in their order.
const (
	Forming Phase = iota // the cluster grows; no fault is drawn
	Safety               // clients work, faults occur
	Healed               // all faults have ended, and the world must converge
)

func (p Phase) String() string { return [...]string{"founding", "safety", "healed"}[p] }

// World is a set of machines with their network, on one thread. [New] creates a world.
type World struct {
	Config Config
	// Settings has the largest value of each setting of the run so far, for time limits.
	Settings *logv1.Settings
	// SlowestKill is how long a guest can run after its SIGKILL, or after its freeze.
	SlowestKill time.Duration
	Rates       *Rates
	Replicator  Replicator

	Now       int64 // real time, ns since the start
	Phase     Phase
	HealedAt  int64
	queue     queue
	trace     trace.Trace
	observers map[reflect.Type]any // []func(E), by the type E

	streams
	family   chance.Family // of all streams
	varyAt   Variation     // the times of Config.Varied that are still to come
	stepping *Machine

	trialAPI  *frontend.Server // nil until the first use
	openCalls map[*servedCall]bool

	Machines      []*Machine
	OldServices   []*OldService
	RunningGuests map[string][]*Guest // the guests of all machines that may run code or are suspended, by uid
	byAddress     map[string]*Machine
	machinesByID  map[uint64][]*Machine // all machines that ever had a node id, in index order
	Net           *Network
	nonces        map[uint64]uint64    // of the last heartbeat of each host, for a planted bug
	ServersMoved  bool                 // a server was moved or copied
	Members       []Member             // all that there ever were
	admissions    map[string]admission // by key

	Generation uint64       // of the cluster
	Newest     newest.State // the newest state that any server has reached
	Backups

	activeFaults    map[*activeFault]uint64 // faults in effect, by when they began
	StillBroken     []*Machine              // machines that stay broken, although the world is healed
	unpaused        map[int]int64
	failpoints      failpoints
	omittedVM       string                     // see OmitFromDeltas
	importedVolumes map[string]bool            // uids of volumes whose upload has begun
	VanishedVolumes map[string]*VanishedVolume // by uid: files that VolumeGone has taken

	// Counts has how often each fault and each notable situation has occurred.
	Counts   map[string]int
	Steps    uint64 // of all nodes
	memories uint64 // counts guest boots, for Guest.Memory
	attempts uint64 // counts requests, for NextAttempt
	names    int    // counts the results of UniqueName

	// Excused has how often each exemption was used, by its name.
	Excused map[string]int

	Failure *Failure
	stopped bool // the last event has run, so the remaining steps of a drill or story are not traced
}

// streams are the random sources of a world that belong to no machine.
type streams struct {
	entropy, failpointRand, networkRand *rand.Rand
	restoreEntropy                      func() // nil after Close
}

// ClusterID is the id of each simulated cluster.
const ClusterID = "11111111-2222-4333-8444-555555555555"

// New returns a world whose machines are off. The caller must close the world.
func New(cfg Config) *World {
	w := &World{
		Config:      cfg,
		Settings:    cfg.Settings,
		SlowestKill: time.Duration(cfg.Settings.KillMs) * time.Millisecond,
		Rates:       cfg.Rates,
		varyAt:      cfg.Varied,
		Net:         newNetwork(),
		Generation:  1,

		observers:       map[reflect.Type]any{},
		RunningGuests:   map[string][]*Guest{},
		byAddress:       map[string]*Machine{},
		machinesByID:    map[uint64][]*Machine{},
		admissions:      map[string]admission{},
		activeFaults:    map[*activeFault]uint64{},
		unpaused:        map[int]int64{},
		importedVolumes: map[string]bool{},
		VanishedVolumes: map[string]*VanishedVolume{},
		Counts:          map[string]int{},
		nonces:          map[uint64]uint64{},
		Excused:         map[string]int{},
		openCalls:       map[*servedCall]bool{},
	}
	w.trace.Output = cfg.Log
	w.trace.MachineName = w.MachineName

	w.family.Seed = cfg.Seed
	w.streams = streams{
		entropy:       w.Stream("entropy"),
		failpointRand: w.Stream("luck"),
		networkRand:   w.Stream("network"),
	}
	w.addMachines()

	// The rest is global state, which Close restores.
	w.restoreEntropy = chance.ReplaceEntropy(func() *rand.Rand {
		if w.stepping != nil {
			return w.stepping.entropy
		}
		return w.entropy
	})
	mutant.Plant(cfg.Mutant)
	return w
}

// addMachines creates the servers, then the hosts, and then the spares.
func (w *World) addMachines() {
	cfg := &w.Config
	members := cfg.Servers + cfg.Hosts
	for index := 1; index <= members+cfg.Spares; index++ {
		isSpare := index > members
		isSpareServer := isSpare && (index-cfg.Servers)%2 == 0
		isServer := index <= cfg.Servers || isSpareServer

		m := w.newMachine(index, isServer, true)
		m.Spare = isSpare
		w.Machines = append(w.Machines, m)
		w.byAddress[m.Address()] = m
	}
}

// Stream returns the random stream of the world's seed with a name.
func (w *World) Stream(name string) *rand.Rand { return w.family.Stream(name) }

// Close restores the global state, so that another World can be created.
func (w *World) Close() {
	for served := range w.openCalls { // any order: the run is over
		served.close()
	}

	if w.restoreEntropy != nil {
		w.restoreEntropy()
		w.restoreEntropy = nil
		mutant.Plant("")
	}
}

// NameOf returns the name of a machine, or "the world" for nil.
func NameOf(m *Machine) string {
	if m == nil {
		return "the world"
	}
	return m.Name
}

// tickInterval returns the real time until the machine's next tick, with drift and jitter.
func (m *Machine) tickInterval() int64 {
	drifted := int64(float64(m.w.Config.Tick) / m.Clock.Rate)
	jitter := chance.Uniform(m.Rand, 0, m.w.Config.Tick/50)
	return drifted + jitter
}

// ServerList returns the servers' addresses, for a joining node.
func (w *World) ServerList() []*logv1.Node {
	var servers []*logv1.Node
	for _, m := range w.ServerMachines() {
		servers = append(servers, &logv1.Node{
			Id:      m.ID,
			Name:    m.Name,
			Address: m.Address(),
			Key:     m.Sender.Key,
			Server:  logv1.ServerState_SERVER_STATE_VOTER,
		})
	}
	return servers
}

// ServerMachines returns the members that are servers.
func (w *World) ServerMachines() []*Machine {
	var servers []*Machine
	for _, m := range w.Machines {
		if m.Server && m.IsMember {
			servers = append(servers, m)
		}
	}
	return servers
}

// ByName returns the machine with a name, which must exist.
func (w *World) ByName(name string) *Machine {
	i := slices.IndexFunc(w.Machines, func(m *Machine) bool { return m.Name == name })
	return w.Machines[i]
}

// MachineOf is the machine that has or had an id.
func (w *World) MachineOf(id uint64) *Machine {
	if m := w.ByID(id); m != nil {
		return m
	}
	if former := w.machinesByID[id]; len(former) > 0 {
		return former[0]
	}
	return nil
}

// setNodeID gives a machine its node id, and indexes it.
func (m *Machine) setNodeID(id uint64) {
	m.ID = id
	if list := m.w.machinesByID[id]; !slices.Contains(list, m) {
		list = append(list, m)
		slices.SortFunc(list, func(a, b *Machine) int { return cmp.Compare(a.Index, b.Index) })
		m.w.machinesByID[id] = list
	}
}

// ByID returns the member with a node id, or nil.
func (w *World) ByID(id uint64) *Machine {
	var found *Machine
	for _, m := range w.machinesByID[id] {
		if !m.IsMember || m.ID != id {
			continue
		}
		// Among clones with the same id, prefer the one whose boot id the cluster has recorded.
		if found == nil || m.isRecorded() {
			found = m
		}
	}
	return found
}

// ByAddress returns the machine that receives the messages for an address, or nil.
func (w *World) ByAddress(address string) *Machine { return w.byAddress[address] }

// Leader returns the machine that leads the highest term with a quorum, or nil.
func (w *World) Leader() *Machine {
	var leader *Machine
	var term uint64
	for _, m := range w.ServerMachines() {
		if m.Daemon == nil {
			continue
		}
		if status := m.Daemon.Node.Status(); status.Leading && status.Quorum && status.Term > term {
			leader = m
			term = status.Term
		}
	}
	return leader
}

// Live counts the live instances of a VM that are not suspended, by uid, in every process table.
func (w *World) Live(uid string) (n int, where []string) {
	running := slices.DeleteFunc(slices.Clone(w.RunningGuests[uid]), func(g *Guest) bool { return g.Suspended })
	slices.SortFunc(running, func(a, b *Guest) int { return cmp.Compare(a.Machine.Index, b.Machine.Index) })
	for _, g := range running {
		where = append(where, g.Machine.Name)
	}
	return len(where), where
}

// EachGuest calls f for every guest of every machine.
func (w *World) EachGuest(f func(*Guest)) {
	for _, m := range w.Machines {
		for _, g := range m.Guests {
			f(g)
		}
	}
}

// removeRunning takes a guest out of the index of those that run.
func (w *World) removeRunning(g *Guest) {
	uid := g.Instance.UID
	w.RunningGuests[uid] = slices.DeleteFunc(w.RunningGuests[uid], func(o *Guest) bool { return o == g })
	if len(w.RunningGuests[uid]) == 0 {
		delete(w.RunningGuests, uid)
	}
}

// Bootstrap founds the cluster on the first machine, which must be on.
func (w *World) Bootstrap() error {
	m := w.Machines[0]
	identity := core.Identity{
		ClusterID:  ClusterID,
		Generation: 1,
		ID:         1,
		Name:       m.Name,
		Address:    m.Address(),
		Server:     true,
		Host:       m.Host,
		Key:        m.NewKey(),
	}
	batch, err := core.Bootstrap(identity, core.BootstrapConfig{Settings: proto.CloneOf(w.Settings)}, m.coreTime())
	if err != nil {
		return err
	}

	m.startAsMember(identity, batch)
	return nil
}

// DescribeNodes returns a line with the status of each machine, for a failure.
func (w *World) DescribeNodes() string {
	var lines string
	for _, m := range w.Machines {
		if m.Daemon == nil {
			lines += fmt.Sprintf("  %s: no daemon, power %t, member %t\n", m.Name, m.On, m.IsMember)
			continue
		}
		status := m.Daemon.Node.Status()
		lines += fmt.Sprintf("  %s: id %d leader %d term %d applied %d/%d quorum %t epoch %d granted %t paused %t\n",
			m.Name, m.ID, status.Leader, status.Term, status.Applied, status.Committed, status.Quorum, status.Epoch, status.Granted, m.Daemon.Paused)
	}
	return lines
}

// SortedValues returns a map's values in the order of its keys.
func SortedValues[K cmp.Ordered, V any](m map[K]V) []V {
	out := make([]V, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}

// MachineAt returns the machine with a number, or nil.
func (w *World) MachineAt(n Number) *Machine {
	if n < 1 || int(n) > len(w.Machines) {
		return nil
	}
	return w.Machines[n-1]
}

// View returns the leader's state, or nil without a leader.
func (w *World) View() *cluster.State {
	if l := w.Leader(); l != nil {
		return l.Daemon.Node.View()
	}
	return nil
}

// Term returns the leader's term, or 0 without a leader.
func (w *World) Term() uint64 {
	if l := w.Leader(); l != nil {
		return l.Daemon.Node.Status().Term
	}
	return 0
}

// Running returns the uid and host of a VM that runs and is reported as running. Otherwise the uid
// is empty.
func (w *World) Running(name string) (uid string, host *Machine) {
	view := w.View()
	if view == nil {
		return "", nil
	}

	vm := view.VM(name)
	if vm == nil || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING || vm.Placement == nil {
		return "", nil
	}

	host = w.ByID(vm.Placement.NodeId)
	if count, where := w.Live(vm.Uid); count != 1 || where[0] != host.Name {
		return "", nil
	}
	return vm.Uid, host
}

// IsRemoved reports whether another server's state has no node of that name.
func (w *World) IsRemoved(name string) bool {
	return slices.ContainsFunc(w.Machines, func(m *Machine) bool {
		isOtherServer := m.Server && m.IsMember && m.NodeName != name
		return isOtherServer && m.Daemon != nil && m.Daemon.Node.View().NodeByName(name) == nil
	})
}

// ServersStable reports whether no server is joining, leaving, lost or without a vote.
func (w *World) ServersStable() bool {
	for _, m := range w.Machines {
		if m.Server && m.Busy {
			return false
		}
	}

	for _, node := range w.Newest.Nodes {
		keepsVote := node.Server == logv1.ServerState_SERVER_STATE_VOTER && !node.Demoted
		if cluster.IsServer(node) && !keepsVote {
			return false
		}
	}
	return true
}

// LiveHost returns the machine of a host, or nil if it was wiped or removed.
func (w *World) LiveHost(id uint64) *Machine {
	if n := w.Newest.Nodes[id]; n.GetHost() == nil || n.Lost {
		return nil
	}
	return w.ByID(id)
}

// NamesOf returns the sorted names of machines, separated by commas.
func NamesOf(list []*Machine) string {
	var names []string
	for _, m := range list {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
