package sim

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// phase is a stage of a run.
type phase uint8

const (
	founding phase = iota // the cluster grows; no fault is drawn
	safety                // clients work, faults strike
	healed                // all faults have ended, and the world must converge
)

func (p phase) String() string { return [...]string{"founding", "safety", "healed"}[p] }

// World is a set of machines with their network, on one thread. [New] creates a world.
type World struct {
	cfg WorldConfig
	// settings has the largest value of each setting of the run so far, for time limits.
	settings *logv1.Settings
	// slowestKill is how long a guest can run after its SIGKILL.
	slowestKill time.Duration
	mix         *Rates

	now       int64 // real time, ns since the start
	phase     phase
	healedAt  int64
	queue     queue
	trace     trace
	observers map[reflect.Type]any // []func(E), by the type E

	entropy  *rand.Rand
	luck     *rand.Rand // failpoints
	stepping *Machine

	machines     []*Machine
	running      map[string][]*guest // the guests of all machines that may run code, by uid
	byAddress    map[string]*Machine
	machinesByID map[uint64][]*Machine // all machines that ever had a node id, in index order
	net          *network
	serversMoved bool                 // a server was moved or copied
	members      []member             // all that there ever were
	admissions   map[string]admission // by key

	generation     uint64         // of the cluster
	newest         newest         // the newest state that any server has reached
	backup         *cluster.State // nil before takeBackup
	beforeDisaster newest         // the last state of the previous generation

	activeFaults map[*ended]uint64 // faults in effect, by when they began
	stillBroken  []*Machine        // machines that stay broken, although the world is healed
	unpaused     map[int]int64
	mishaps      mishaps
	imported     map[string]bool       // uids of volumes whose upload has begun
	vanished     map[string]*simVolume // by uid: files that VolumeGone has taken

	// counts has how often each fault and each notable situation has occurred.
	counts   map[string]int
	steps    uint64 // of all nodes
	memories uint64 // counts guest boots, for guest.memory
	attempts uint64 // counts requests, for nextAttempt
	names    int    // counts the results of uniqueName

	failure *Failure
	stopped bool // the last event has run, so the remaining steps of a drill or story are not traced
}

// clusterID is the id of each simulated cluster.
const clusterID = "11111111-2222-4333-8444-555555555555"

// NewWorld returns a world whose machines are off. The caller must close the world.
func NewWorld(cfg WorldConfig) *World {
	w := &World{
		cfg: cfg, settings: cfg.Settings, mix: cfg.Rates, generation: 1, observers: map[reflect.Type]any{},
		running: map[string][]*guest{}, byAddress: map[string]*Machine{}, machinesByID: map[uint64][]*Machine{}, admissions: map[string]admission{},
		activeFaults: map[*ended]uint64{}, unpaused: map[int]int64{}, imported: map[string]bool{}, vanished: map[string]*simVolume{},
		counts: map[string]int{}, slowestKill: time.Duration(cfg.Settings.KillMs) * time.Millisecond,
	}
	w.trace.log = cfg.Log
	w.entropy, w.luck, w.net = w.stream("entropy"), w.stream("luck"), newNetwork(w.stream("network"))
	for i := 1; i <= cfg.Servers+cfg.Hosts+cfg.Spares; i++ {
		spare := i - cfg.Servers - cfg.Hosts
		m := w.newMachine(i, i <= cfg.Servers || spare > 0 && (spare+cfg.Hosts)%2 == 0, true)
		m.spare = spare > 0
		w.machines = append(w.machines, m)
		w.byAddress[m.address()] = m
	}
	takeEntropy(w)
	mutant.Plant(cfg.Mutant)
	return w
}

// stream returns the random stream of the world's seed with a name.
func (w *World) stream(name string) *rand.Rand { return newStream(w.cfg.Seed, name) }

// Close restores the global state, so that another World can be created.
func (w *World) Close() {
	if releaseEntropy(w) {
		mutant.Plant("")
	}
}

func (w *World) push(e event) { w.queue.push(e) }

// runLater schedules f after a delay in nanoseconds.
func (w *World) runLater(after int64, f func()) {
	w.push(event{at: w.now + after, kind: evChore, ref: f})
}

// scheduleFault is like runLater, for a function that injects a fault.
func (w *World) scheduleFault(after int64, f func()) {
	w.push(event{at: w.now + after, kind: evStrike, ref: f})
}

// scheduleOperation is like runLater, for a function that begins an operation of a client.
func (w *World) scheduleOperation(after int64, f func()) {
	w.push(event{at: w.now + after, kind: evClient, ref: f})
}

// scheduleTimeout is like runLater, for a function that ends an attempt of a client.
func (w *World) scheduleTimeout(after int64, attempt uint64, f func()) {
	w.push(event{at: w.now + after, kind: evGiveUp, n: attempt, ref: f})
}

// runLater calls f after a delay in nanoseconds, whatever happens to the machine. The trace names the machine.
func (m *Machine) runLater(after int64, f func()) {
	m.w.push(event{at: m.w.now + after, kind: evChore, m: m, ref: f})
}

func (w *World) countEvent(name string) { w.counts[name]++ }

func (w *World) logEvent(m *Machine, what any) {
	if w.stopped {
		return
	}
	who := ""
	if m != nil {
		who = m.Name
	}
	w.trace.addLine(line{w.now, who, what})
	Emit(w, LineLogged{line{w.now, who, what}})
}

func (w *World) traceText(m *Machine, what string) {
	w.trace.foldString(what)
	w.logEvent(m, what)
}

// RunFor lets time pass.
func (w *World) RunFor(d time.Duration) {
	w.RunUntil(d, func() bool { return false })
}

// RunUntil runs the world until cond holds, for at most d, and reports whether it holds. The
// condition is checked after every event.
func (w *World) RunUntil(d time.Duration, cond func() bool) bool {
	defer func() { w.stopped = w.isOver() }()
	end := w.now + int64(d)
	if w.cfg.Until > 0 {
		end = min(end, int64(w.cfg.Until))
	}
	for !w.isOver() {
		if cond() {
			return true
		}
		if len(w.queue.h) == 0 || w.queue.h[0].at > end {
			w.now = end
			return cond()
		}
		w.runEvent(w.queue.pop())
	}
	return false
}

// isOver reports whether the run has failed or reached its configured end.
func (w *World) isOver() bool {
	return w.failure != nil || w.cfg.Until > 0 && w.now >= int64(w.cfg.Until) || w.cfg.UntilEvent > 0 && w.trace.events >= w.cfg.UntilEvent
}

// runEvent advances the time to an event, and handles it if its target can receive it.
func (w *World) runEvent(e event) {
	if e.at < w.now {
		panic("sim: time goes back")
	}
	w.now = e.at
	if e.m != nil && e.m.asleepUntil > w.now && e.kind < evArrive {
		e.at = e.m.asleepUntil
		w.push(e)
		return
	}
	if e.m != nil && e.kind < evArrive && !w.admitEvent(&e) {
		return
	}
	w.trace.events++
	w.hashEvent(&e)
	if Emit(w, EventBegun{w.markOf(&e)}); w.failure != nil {
		return
	}
	defer func() {
		if r := recover(); r != nil {
			w.stepping = nil
			w.failRun(panicked, "%s of %v: %v\n%s", e.kind, machineName(e.m), r, debug.Stack())
		}
	}()
	w.dispatchEvent(e)
	Emit(w, EventHandled{e.m})
}

// runInline handles an event immediately, as the last effect of the current one. admitEvent may drop
// or hold it.
func (w *World) runInline(e event) {
	e.at = w.now
	if w.admitEvent(&e) {
		w.hashEvent(&e)
		w.dispatchEvent(e)
	}
}

func (w *World) hashEvent(e *event) {
	who := uint64(0)
	if e.m != nil {
		who = uint64(e.m.Index)
	}
	w.trace.foldUint(uint64(e.at))
	w.trace.foldUint(uint64(e.kind)<<32 | who<<40 | e.n)
}

func machineName(m *Machine) string {
	if m == nil {
		return "the world"
	}
	return m.Name
}

// admitEvent reports whether the target of an event can receive it now. The events of a paused
// daemon are held.
func (w *World) admitEvent(e *event) bool {
	m := e.m
	switch e.kind {
	case evDurable, evBoot:
		return m.on && e.life == m.boots
	case evShim, evLook, evTimer:
		s := e.ref.(*shimProc)
		return m.on && s.dir.shim == s
	case evReap:
		g := e.ref.(*guest)
		return m.on && g.dir.zombie == g
	case evReady, evLoaded, evExit, evDead:
		g := e.ref.(*guest)
		return m.on && g.dir.guest == g
	}
	d := m.daemon
	if d == nil || d.life != e.life {
		return false
	}
	if d.paused {
		d.holdEvent(*e)
		return false
	}
	return true
}

func (w *World) dispatchEvent(e event) {
	m := e.m
	switch e.kind {
	case evTick:
		w.push(event{at: w.now + m.tickInterval(), kind: evTick, m: m, life: e.life})
		m.daemon.stepNode(core.Tick{})
	case evReceive:
		w.receivePacket(m, e.ref.(*packet))
	case evPeerLost:
		w.logEvent(m, core.PeerLost{Peer: e.n})
		m.daemon.stepNode(core.PeerLost{Peer: e.n})
	case evSnapshotSent:
		m.daemon.stepNode(core.SnapshotSent{To: e.n >> 1, OK: e.n&1 == 1})
	case evWrote:
		m.daemon.stepNode(core.Wrote{Seq: e.n})
	case evRequest:
		m.daemon.acceptRequest(e.ref.(*ask))
	case evRequestEnd:
		m.daemon.checkAnswered(e.n)
	case evObserve:
		m.daemon.observeVM(e.ref.(*vmDir))
	case evObserved:
		in := e.ref.(core.Observed)
		w.logEvent(m, in)
		Emit(w, HostObserved{m, in})
		m.daemon.stepNode(in)
	case evAction:
		m.daemon.runNextAction(e.ref.(*orders))
	case evBuilt:
		m.daemon.finishBuild(e.ref.(built))
	case evProbed:
		m.daemon.finishProbe(e.ref.(probe))
	case evPrepare:
		m.daemon.fetchPrebuilds(e.n)
	case evKeep:
		m.daemon.reconcileVolumes(e.n)
	case evExtend:
		m.daemon.extendLeases(e.ref.(vmm.Action))
	case evSaved:
		m.daemon.finishSnapshot(e.ref.(*saving), "")
	case evKept:
		m.daemon.pruneSnapshots(e.ref.(vmm.Action))
	case evSilent:
		m.daemon.handleTimeout(e.ref.(*orders), e.n)
	case evDurable:
		m.finishWrite(e.n)
	case evBoot:
		m.startDaemon()
	case evShim:
		e.ref.(*shimProc).stepMachine()
	case evLook:
		e.ref.(*shimProc).finishPoll(e.n)
	case evTimer:
		e.ref.(*shimProc).fireTimer(e.n)
	case evReady:
		e.ref.(*guest).ready, e.ref.(*guest).readyAt = true, m.bootTime()
		e.ref.(*guest).scheduleBootSave()
		m.notifyChange(e.ref.(*guest).dir)
	case evLoaded:
		e.ref.(*guest).finishLoad()
	case evExit:
		e.ref.(*guest).handleExit(int(e.n))
	case evDead:
		e.ref.(*guest).terminateWith(shim.Status{Signal: int(e.n)})
	case evReap:
		e.ref.(*guest).reapProcess()
	case evArrive:
		w.deliverPacket(m, int(e.n), e.ref.(*packet))
	case evEnd:
		w.endFault(e.ref.(*ended))
	case evAsk:
		w.deliverRequest(e.ref.(*ask))
	case evChore, evWork, evStrike, evClient, evAnswer, evGiveUp:
		e.ref.(func())()
	case evWake:
	default:
		panic("sim: unknown kind of event: " + e.kind.String())
	}
}

// tickInterval returns the real time until the machine's next tick, with drift and jitter.
func (m *Machine) tickInterval() int64 {
	return int64(float64(m.w.cfg.Tick)/m.clock.rate) + uniformDelay(m.rand, 0, m.w.cfg.Tick/50)
}

func (w *World) receivePacket(m *Machine, p *packet) {
	in := p.toInput()
	in.Sender = p.sender
	w.mutateArrival(in.Envelope)
	if in.Raft == nil {
		w.countStaleMessage(m, in.Envelope)
		w.logEvent(m, p.encoded)
	}
	m.daemon.stepNode(in)
}

// ended is an active fault, with the function that undoes it.
type ended struct {
	name string
	undo func()
}

// beginFault registers an active fault. undo is called after d, or when the world is healed.
func (w *World) beginFault(name string, d time.Duration, undo func()) {
	e := &ended{name, undo}
	w.activeFaults[e] = w.queue.seq
	w.push(event{at: w.now + int64(d), kind: evEnd, ref: e})
}

func (w *World) endFault(e *ended) {
	if _, ok := w.activeFaults[e]; !ok {
		return
	}
	delete(w.activeFaults, e)
	w.traceText(nil, e.name+" ends")
	e.undo()
}

// endFaults ends every fault, and starts all machines and daemons. what is the line for the trace.
func (w *World) endFaults(what string) {
	w.phase, w.healedAt = healed, w.now
	w.traceText(nil, what)
	for _, e := range slices.SortedFunc(maps.Keys(w.activeFaults), func(a, b *ended) int {
		return cmp.Compare(w.activeFaults[a], w.activeFaults[b])
	}) {
		w.endFault(e)
	}
	clear(w.net.clog)
	for _, m := range w.machines {
		if level := w.newest.level(); m.level < level {
			m.installBinary(level)
		}
		m.disk.stalledUntil, m.disk.broken, m.disk.full, m.disk.slow = 0, false, false, 0
		if m.asleepUntil > w.now { // wake up now, with the deferred events
			w.queue.moveEvents(m, m.asleepUntil, w.now)
			m.asleepUntil = w.now
		}
		m.powerOn()
		if m.daemon == nil {
			m.restartDaemon(int64(time.Second))
		}
	}
}

// recordPause records when a machine's pause ends, so that judges excuse its delays. Pauses of
// several kinds may overlap.
func (w *World) recordPause(m *Machine, at int64) {
	w.unpaused[m.Index] = max(w.unpaused[m.Index], at)
}

// pausedSince reports whether a machine's daemon was paused at or after a time.
func (w *World) pausedSince(m *Machine, since int64) bool {
	at, ok := w.unpaused[m.Index]
	return ok && at >= since || m.daemon != nil && m.daemon.paused
}

// serverList returns the servers' addresses, for a joining node.
func (w *World) serverList() []*logv1.Node {
	var out []*logv1.Node
	for _, m := range w.serverMachines() {
		out = append(out, &logv1.Node{Id: m.id, Name: m.Name, Address: m.address(), Key: m.sender.Key, Server: logv1.ServerState_SERVER_STATE_VOTER})
	}
	return out
}

func (w *World) serverMachines() []*Machine {
	var out []*Machine
	for _, m := range w.machines {
		if m.Server && m.member {
			out = append(out, m)
		}
	}
	return out
}

func (w *World) byName(name string) *Machine {
	i := slices.IndexFunc(w.machines, func(m *Machine) bool { return m.Name == name })
	return w.machines[i]
}

// machineOf is the machine that has or had an id.
func (w *World) machineOf(id uint64) *Machine {
	if m := w.byID(id); m != nil {
		return m
	}
	for _, m := range w.machinesByID[id] {
		return m
	}
	return nil
}

// setNodeID gives a machine its node id, and indexes it.
func (m *Machine) setNodeID(id uint64) {
	m.id = id
	if list := m.w.machinesByID[id]; !slices.Contains(list, m) {
		list = append(list, m)
		slices.SortFunc(list, func(a, b *Machine) int { return cmp.Compare(a.Index, b.Index) })
		m.w.machinesByID[id] = list
	}
}

func (w *World) byID(id uint64) *Machine {
	var found *Machine
	for _, m := range w.machinesByID[id] {
		if !m.member || m.id != id {
			continue
		}
		// Among clones with the same id, prefer the one whose boot id the cluster has recorded.
		if found == nil || w.newest.nodes[id].GetHost().GetBootId() == m.bootID {
			found = m
		}
	}
	return found
}

// Leader returns the machine that leads the highest term with a quorum, or nil.
func (w *World) Leader() *Machine {
	var best *Machine
	var term uint64
	for _, m := range w.serverMachines() {
		if m.daemon == nil {
			continue
		}
		if st := m.daemon.node.Status(); st.Leading && st.Quorum && st.Term > term {
			best, term = m, st.Term
		}
	}
	return best
}

// Live counts the live instances of a VM, by uid, in every process table.
func (w *World) Live(uid string) (n int, where []string) {
	running := slices.Clone(w.running[uid])
	slices.SortFunc(running, func(a, b *guest) int { return cmp.Compare(a.m.Index, b.m.Index) })
	for _, g := range running {
		where = append(where, g.m.Name)
	}
	return len(where), where
}

// eachGuest calls f for every guest of every machine.
func (w *World) eachGuest(f func(*guest)) {
	for _, m := range w.machines {
		for _, g := range m.guests {
			f(g)
		}
	}
}

// removeRunning takes a guest out of the index of those that run.
func (w *World) removeRunning(g *guest) {
	uid := g.instance.UID
	if w.running[uid] = slices.DeleteFunc(w.running[uid], func(o *guest) bool { return o == g }); len(w.running[uid]) == 0 {
		delete(w.running, uid)
	}
}

// hashValue adds a number to the trace hash.
func (w *World) hashValue(x uint64) { w.trace.foldUint(x) }

// Progress returns the trace hash and the number of events so far.
func (w *World) Progress() (hash, events uint64) { return w.trace.hash, w.trace.events }

// Bootstrap founds the cluster on the first machine, which must be on.
func (w *World) Bootstrap() error {
	m := w.machines[0]
	id := core.Identity{ClusterID: clusterID, Generation: 1, ID: 1, Name: m.Name, Address: m.address(), Server: true, Host: m.Host, Key: m.newKey()}
	b, err := core.Found(id, proto.CloneOf(w.settings), nil, m.coreTime())
	if err == nil {
		m.startAsMember(id, b)
	}
	return err
}

func (w *World) describeNodes() string {
	var s string
	for _, m := range w.machines {
		if m.daemon == nil {
			s += fmt.Sprintf("  %s: no daemon, power %t, member %t\n", m.Name, m.on, m.member)
			continue
		}
		st := m.daemon.node.Status()
		s += fmt.Sprintf("  %s: id %d leader %d term %d applied %d/%d quorum %t epoch %d granted %t paused %t\n",
			m.Name, m.id, st.Leader, st.Term, st.Applied, st.Committed, st.Quorum, st.Epoch, st.Granted, m.daemon.paused)
	}
	return s
}

// sortedValues returns a map's values in the order of its keys.
func sortedValues[K cmp.Ordered, V any](m map[K]V) []V {
	out := make([]V, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}

func (w *World) machineAt(n N) *Machine {
	if n < 1 || int(n) > len(w.machines) {
		return nil
	}
	return w.machines[n-1]
}

// View returns the leader's state, or nil without a leader.
func (w *World) View() *cluster.State {
	if l := w.Leader(); l != nil {
		return l.daemon.node.View()
	}
	return nil
}

// Term returns the leader's term, or 0 without a leader.
func (w *World) Term() uint64 {
	if l := w.Leader(); l != nil {
		return l.daemon.node.Status().Term
	}
	return 0
}

// Running returns the uid and host of a VM that runs and is reported as running. Otherwise the uid
// is empty.
func (w *World) Running(name string) (uid string, host *Machine) {
	v := w.View()
	if v == nil {
		return "", nil
	}
	vm := v.VM(name)
	if vm == nil || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING || vm.Placement == nil {
		return "", nil
	}
	host = w.byID(vm.Placement.NodeId)
	if n, where := w.Live(vm.Uid); n != 1 || where[0] != host.Name {
		return "", nil
	}
	return vm.Uid, host
}

// isRemoved reports whether another server's state has no node of that name.
func (w *World) isRemoved(name string) bool {
	return slices.ContainsFunc(w.machines, func(m *Machine) bool {
		return m.daemon != nil && m.Server && m.member && m.nodeName != name && m.daemon.node.View().NodeByName(name) == nil
	})
}

// serversStable reports whether no server is joining, leaving or lost.
func (w *World) serversStable() bool {
	for _, o := range w.machines {
		if o.Server && o.busy {
			return false
		}
	}
	for _, n := range w.newest.nodes {
		if n.Server != logv1.ServerState_SERVER_STATE_VOTER && n.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			return false
		}
	}
	return true
}

// liveHost returns the machine of a host, or nil if it was wiped or removed.
func (w *World) liveHost(id uint64) *Machine {
	if n := w.newest.nodes[id]; n.GetHost() == nil || n.Lost {
		return nil
	}
	return w.byID(id)
}

func machineNames(list []*Machine) string {
	var s []string
	for _, m := range list {
		s = append(s, m.Name)
	}
	slices.Sort(s)
	return strings.Join(s, ", ")
}
