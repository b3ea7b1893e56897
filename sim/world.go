package sim

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// phase is a stage of a run.
type phase uint8

const (
	founding phase = iota // the cluster grows; no fault is drawn
	safety                // clients work, faults strike
	healed                // all faults have ended, and the world must converge
)

func (p phase) String() string { return [...]string{"founding", "safety", "healed"}[p] }

// World is one simulation.
type World struct {
	cfg      Config
	settings *logv1.Settings
	// slowestKill is how long a guest can run after its SIGKILL.
	slowestKill time.Duration
	// killTimeInDoubt is set if a request without an answer may still change the kill time.
	killTimeInDoubt bool
	// longestOwnLeaseMs is the longest lease in any spec, or the limit for it after a restore.
	longestOwnLeaseMs uint32
	mix               *Mix

	now    int64 // real time, ns since the start
	queue  queue
	trace  trace
	chance chance

	entropy  *rand.Rand
	nemesis  *rand.Rand
	luck     *rand.Rand // mishaps
	stepping *Machine

	machines     []*Machine
	running      map[string][]*guest // the guests of all machines that may run code, by uid
	memories     uint64              // counts guest boots, for guest.memory
	byAddress    map[string]*Machine
	machinesByID map[uint64][]*Machine // all machines that ever had a node id, in index order
	clusterID    string
	net          *network
	clients      []*client
	hearsay      knownVMs
	tidier       *client // deletes abandoned uploads
	operator     *client // founds the cluster, and runs the operations of Do
	history      []*Operation
	attempts     uint64
	// evaluations counts the Nix builds of all machines.
	evaluations   int
	phase         phase
	foundedAt     int64
	healedAt      int64
	drillAt       int64
	chores        int             // the number of busy keepers
	removedAsLost map[uint64]bool // nodes that a keeper has removed as lost
	wronglyOff    map[uint64]bool // nodes that were wrongly confirmed as off
	lastUnready   uint64          // the node that isFormed last found not ready

	generation    uint64                          // of the cluster
	backup        *cluster.State                  // nil before takeBackup
	backupVolumes map[string]*logv1.ClusterVolume // by name
	// backupSpecs has the spec generations in the backup, by uid. A restore raises them in backup.
	backupSpecs map[string]uint32
	watcher     *watcher

	activeFaults map[*ended]uint64 // faults in effect, by when they began
	stillBroken  []*Machine        // the machines that HealQuorum has not healed
	unpaused     map[int]int64
	counts       map[string]int
	mishaps      mishaps
	points       *passes // nil outside CrashPoints
	struck       []Strike
	record       bool  // also record mishaps and client operations
	film         *Film // nil outside RecordFilm
	steps        uint64

	judges  judges
	used    UsedFields
	failure *Failure
	stopped bool // the last event has run, so the remaining steps of a drill or story are not traced

	access access

	serversMoved bool // a server was moved or copied
}

// Strike is a fault and when it struck.
type Strike struct {
	At    time.Duration
	Fault Fault
}

func (s Strike) String() string { return fmt.Sprintf("%v %s", s.At, FaultString(s.Fault)) }

// New returns a world whose machines are off. The caller must close it.
func New(cfg Config) *World {
	cfg.setDefaults()
	w := &World{
		cfg: cfg, settings: cfg.Settings, slowestKill: time.Duration(cfg.Settings.KillMs) * time.Millisecond, mix: cfg.Mix, chance: chance{cfg.Seed},
		byAddress: map[string]*Machine{}, activeFaults: map[*ended]uint64{}, unpaused: map[int]int64{},
		machinesByID: map[uint64][]*Machine{}, hearsay: newHearsay(), counts: map[string]int{}, running: map[string][]*guest{}, removedAsLost: map[uint64]bool{}, wronglyOff: map[uint64]bool{}, record: cfg.Record || cfg.Script != nil, clusterID: "11111111-2222-4333-8444-555555555555",
	}
	w.generation, w.used = 1, UsedFields{}
	w.trace.log = cfg.Log
	w.entropy, w.nemesis, w.luck = w.chance.newStream("entropy"), w.chance.newStream("nemesis"), w.chance.newStream("luck")
	w.net = newNetwork(w.chance.newStream("network"))
	w.judges.reset()
	for i := 1; i <= cfg.Servers+cfg.Hosts+cfg.Spares; i++ {
		spare := i - cfg.Servers - cfg.Hosts
		m := w.newMachine(i, i <= cfg.Servers || spare > 0 && (spare+cfg.Hosts)%2 == 0, true)
		m.spare = spare > 0
		w.machines = append(w.machines, m)
		w.byAddress[m.address()] = m
	}
	w.operator = w.newClient(false)
	for _, s := range cfg.Script {
		if f, ok := s.Fault.(Mishap); ok {
			w.mishaps.armMishap(int64(s.At), f)
		}
	}
	for _, m := range w.machines {
		m.keeper = &keeper{client: w.namedClient(-m.Index, m.Name+"/keeper"), m: m}
	}
	w.tidier = w.namedClient(-cfg.Servers-cfg.Hosts-cfg.Spares-1000, "tidier")
	takeEntropy(w)
	mutant.Plant(cfg.Mutant)
	return w
}

// Close restores the global state, so that another World can be created.
func (w *World) Close() {
	if releaseEntropy(w) {
		mutant.Plant("")
	}
}

func (w *World) push(e event) { w.queue.push(e) }

func (w *World) seqNow() uint64 { return w.queue.seq }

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
	if w.film != nil {
		w.film.recordLine(line{w.now, who, what})
	}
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
	if w.cfg.onMark != nil && !w.cfg.onMark(w.markOf(&e)) {
		return
	}
	defer func() {
		if r := recover(); r != nil {
			w.stepping = nil
			w.failRun(panicked, "%s of %v: %v\n%s", e.kind, machineName(e.m), r, debug.Stack())
		}
	}()
	w.dispatchEvent(e)
	w.film.recordStates(w, e.m)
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
		w.judges.contract.onObservation(w, m, in)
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
		e.ref.(*guest).terminateWith(signalStatus(int(e.n)))
	case evReap:
		e.ref.(*guest).reapProcess()
	case evArrive:
		w.deliverPacket(m, int(e.n), e.ref.(*packet))
	case evEnd:
		w.endFault(e.ref.(*ended))
	case evStrike:
		w.handleFaultEvent(e)
	case evClient:
		e.ref.(*client).beginRandomOp()
	case evAsk:
		w.deliverRequest(e.ref.(*ask))
	case evAnswer:
		o := e.ref.(*outcome)
		o.ask.client.handleResponse(o)
	case evGiveUp:
		e.ref.(*client).retryAttempt(e.n)
	case evChore, evWork:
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

// checkStep runs the judges on a node after its step.
func (w *World) checkStep(d *Daemon, out *core.Output) {
	w.judges.quiet.onStep(w, d.m, out)
	if !d.m.Server {
		return
	}
	w.judges.access.stepped(w, d.m, out)
	w.judges.starts.onStep(w, d, out)
	if term := d.node.Leads(); term != 0 {
		w.judges.leaders.onLeader(w, d.m, term)
	}
	v := d.node.State()
	if v == nil || v.Revision() == d.applied {
		return
	}
	d.applied = v.Revision()
	w.judges.states.checkHash(w, d.m, v)
	w.judges.levels.onApply(w, d.m, v)
	w.judges.checkApplied(w, v, out.Applied)
}

func (w *World) checkGuestStart(g *guest) {
	w.judges.copies.onGuestStart(w, g)
	w.judges.placed.onGuestStart(w, g)
	w.judges.policy.onGuestStart(w, g)
	w.judges.volumes.onGuestStart(w, g)
	w.judges.disks.onGuestStart(w, g)
	w.judges.specs.onGuestStart(w, g)
	w.judges.addresses.onGuestStart(w, g)
	w.judges.devices.onGuestStart(w, g)
	w.judges.shares.onGuestStart(w, g)
	w.judges.migrations.onGuestStart(w, g)
	w.judges.memory.onGuestStart(w, g)
}

func (w *World) handleFaultEvent(e event) {
	if w.phase != safety {
		return
	}
	f, scripted := e.ref.(Fault)
	if a, ok := f.(Ask); ok {
		a.injectInto(w)
		return
	}
	if !scripted {
		f = drawFault(w.nemesis, w.mix, len(w.machines))
		w.scheduleFault()
	}
	if f != nil {
		w.Strike(f)
	}
}

// Strike makes a fault happen now.
func (w *World) Strike(f Fault) {
	if !f.injectInto(w) {
		return
	}
	w.struck = append(w.struck, Strike{time.Duration(w.now), f})
	name := FaultString(f)
	w.traceText(nil, name)
	w.countEvent(faultName(f))
}

func (w *World) scheduleFault() {
	if w.mix.Every > 0 {
		w.push(event{at: w.now + expDelay(w.nemesis, w.mix.Every, 10*w.mix.Every), kind: evStrike})
	}
}

// Heal ends every fault, and starts all machines and daemons.
func (w *World) Heal() {
	w.stillBroken = nil
	w.healFaults("everything is healed")
}

func (w *World) healFaults(what string) {
	if w.phase != healed {
		w.runLater(int64(5*time.Second), w.deleteAbandoned)
		w.runLater(int64(5*time.Second), w.confirmRefusedBoots)
	}
	w.phase, w.healedAt = healed, w.now
	w.traceText(nil, what)
	for _, e := range slices.SortedFunc(maps.Keys(w.activeFaults), func(a, b *ended) int {
		return cmp.Compare(w.activeFaults[a], w.activeFaults[b])
	}) {
		w.endFault(e)
	}
	clear(w.net.clog)
	for _, m := range w.machines {
		if level := w.judges.levels.level; m.level < level {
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

// Do runs an operation as the operator, and waits for its end.
func (w *World) Do(op *Operation) *Operation {
	var ended bool
	w.operator.beginOp(op, func(*Operation) { ended = true })
	w.RunUntil(5*time.Minute, func() bool { return ended })
	if !ended && !w.isOver() {
		w.failRun("an operator is answered", "%v", op)
	}
	return op
}

// Found creates the cluster as in production: the first node founds it, and the others join one by
// one. Found returns when all servers vote and all hosts have an epoch.
func (w *World) Found() {
	founders := w.initialMembers()
	for _, m := range founders {
		m.powerOn()
		m.nodeName, m.namesUsed = m.Name, 1
	}
	first := w.machines[0]
	id := core.Identity{
		ClusterID: w.clusterID, Generation: 1, ID: 1, Name: first.Name, Address: first.address(), Server: true, Host: first.Host, Key: first.newKey(),
	}
	b, err := core.Found(id, proto.CloneOf(w.settings), nil, first.coreTime())
	if err != nil {
		w.failRun("a cluster can be founded", "%v", err)
		return
	}
	first.startAsMember(id, b)
	for _, m := range founders[1:] {
		op := w.Do(&Operation{Verb: AddMember, Name: m.Name, machine: m})
		if w.isOver() {
			return
		}
		if op.Unknown || op.Error != nil {
			w.failRun("a node can be added", "%v: %v", op, op.Error)
			return
		}
		if err := m.joinCluster(op.Node, w.serverList()); err != nil {
			w.failRun("an admitted node can join", "%v", err)
			return
		}
	}
	// Where much is lost or late, leases lapse: it takes longer until all have one at
	// the same time.
	limit := 2 * time.Minute
	if w.mix.Drop > 0 || w.mix.Late > 0 {
		limit = 10 * time.Minute
	}
	if !w.RunUntil(limit, w.isFormed) {
		w.failRun("a cluster forms", "not all servers vote or not all hosts have an epoch after %v:\n%s", limit, w.describeNodes())
	}
	for i := range w.mix.Files {
		if w.isOver() {
			return
		}
		if op := w.Do(&Operation{Verb: Announce, Name: fileName(i)}); !w.isOver() && (op.Unknown || op.Error != nil) {
			w.failRun("a file can be uploaded", "%v: %v", op, op.Error)
		}
	}
	if w.mix.Files > 0 {
		if op := w.Do(&Operation{Verb: AddNetwork, Name: theNetwork}); !w.isOver() && (op.Unknown || op.Error != nil) {
			w.failRun("a network can be made", "%v: %v", op, op.Error)
		}
		for _, name := range theVolumes {
			if op := w.Do(&Operation{Verb: AddVolume, Name: name + ":1024"}); !w.isOver() && (op.Unknown || op.Error != nil) {
				w.failRun("a volume can be made", "%v: %v", op, op.Error)
			}
		}
	}
}

// initialMembers are the machines that are in the cluster from the start.
func (w *World) initialMembers() []*Machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *Machine) bool { return m.spare })
}

// isFormed reports whether every server votes and every host has a lease. The check runs after every
// event, so it begins with the node that failed it last.
func (w *World) isFormed() bool {
	v := w.Leader()
	if v == nil {
		return false
	}
	state := v.daemon.node.View()
	if n := state.Node(w.lastUnready); n != nil && !w.isNodeReady(n) {
		return false
	}
	n := 0
	state.Nodes(func(node *logv1.Node) bool {
		if w.isNodeReady(node) {
			n++
			return true
		}
		w.lastUnready = node.Id
		return false
	})
	return n == len(w.initialMembers())
}

func (w *World) isNodeReady(node *logv1.Node) bool {
	m := w.byID(node.Id)
	return m != nil && m.daemon != nil &&
		(!m.Server || node.Server == logv1.ServerState_SERVER_STATE_VOTER) &&
		(!m.Host || m.daemon.node.Status().Granted &&
			node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !node.Host.GetSuspect())
}

func (w *World) byID(id uint64) *Machine {
	var found *Machine
	for _, m := range w.machinesByID[id] {
		if !m.member || m.id != id {
			continue
		}
		// Among clones with the same id, prefer the one whose boot id the cluster has recorded.
		if found == nil || w.judges.newest.nodes[id].GetHost().GetBootId() == m.bootID {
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
