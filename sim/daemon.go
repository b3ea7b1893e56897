package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// Daemon is one process of `blixard serve`: the node, and the adapters that execute its outputs. A
// daemon can be killed or paused at any event. While it is paused, its events are held in arrival
// order.
type Daemon struct {
	m        *Machine
	life     uint64
	node     *core.Node
	paused   bool
	held     []event
	tickHeld bool // held contains a tick

	work           map[string]*orders // the adapter's pending actions, by uid
	builds         map[string]vmm.Action
	volumeOrders   vmm.Action           // the newest orders for volumes
	seenVolumes    map[string]bool      // by uid: volumes that have existed since the daemon started
	appliedVolumes vmm.Action           // the newest that were executed
	volumeErrors   map[string]string    // by uid: why those failed
	importing      map[string]bool      // by uid: volumes that are being uploaded
	uploads        []*upload            // of its clients
	saving         map[string]*saving   // the Snapshots under way, by the VM's uid
	freezing       map[string]*freezing // the boots that are being saved, by the VM's uid
	keepList       *vmm.KeepList        // the newest list of snapshots to keep
	image          *logv1.SnapshotImage // for the answer to a Snapshot
	missing        []string             // for the answer to a Start
	// preparing is the newest list of runners to hold ready.
	preparing  vmm.Action
	waiting    map[uint64]*request  // by Request.ID
	conns      map[uint64]*shimWait // the adapter's open requests to shims
	nextConn   uint64
	nextID     uint64
	observedAt int64 // when the latest observation is delivered
	extendedAt int64 // when the latest Extend is executed
	applied    uint64
	hasWritten bool
}

// startDaemon opens the node from what the disk holds.
func (m *Machine) startDaemon() {
	if !m.on || m.daemon != nil || !m.member {
		return
	}
	w := m.w
	if m.Server && m.generation < w.generation {
		return // the operator of a restore never restarts an old server
	}
	if m.disk.corrupt {
		w.traceText(m, "the data directory is damaged: no daemon")
		return
	}
	d := &Daemon{
		m: m, life: m.nextProcessID(), work: map[string]*orders{}, builds: map[string]vmm.Action{}, waiting: map[uint64]*request{},
		conns: map[uint64]*shimWait{}, saving: map[string]*saving{}, freezing: map[string]*freezing{},
		seenVolumes: map[string]bool{}, importing: map[string]bool{},
	}
	cfg := core.Config{
		Tick: int64(w.cfg.Tick), Seed: mutateSeed(m.entropy.Uint64()), KeepEntries: w.cfg.KeepEntries, BootID: m.bootID,
		Level: m.level, Address: m.movedTo, Moved: m.confirmedMove, ServerAddresses: m.serverAddresses,
	}
	w.stepping = m
	node, err := core.Open(cfg, m.disk.Image(), m.coreTime())
	w.stepping = nil
	if errors.Is(err, core.ErrBehind) {
		m.retryOutdatedBinary()
		return
	}
	if err != nil {
		w.failRun("a node opens what its disk holds", "%s: %v", m.Name, err)
		return
	}
	d.node, m.daemon = node, d
	number := max(cfg.Seed, 1)
	m.disk.starts = append(slices.Clip(m.disk.starts), number)
	Emit(w, DaemonStarted{d, number})
	if m.movedTo != "" {
		d.superviseMove()
	}
	Emit(w, LevelDeclared{m.id, m.level})
	w.traceText(m, "daemon starts")
	w.push(event{at: w.now + m.rand.Int64N(int64(w.cfg.Tick)), kind: evTick, m: m, life: d.life})
	if m.Host {
		d.sendInventory()
	}
}

// stopDaemon simulates SIGKILL. With hangUp, the peers see their connections close.
func (m *Machine) stopDaemon(hangUp bool) {
	d := m.daemon
	if d == nil {
		return
	}
	m.w.traceText(m, "daemon dies")
	Emit(m.w, DaemonStopping{m})
	m.daemon = nil
	m.disk.losePending()
	m.disk.broken = false
	for _, r := range sortedValues(d.waiting) {
		m.w.sendResponse(r.ask, nil)
	}
	for _, u := range d.uploads {
		m.w.sendResponse(u.ask, nil)
	}
	if hangUp {
		m.w.hangUp(m)
	}
}

// restartDaemon schedules a start of the daemon, as systemd would.
func (m *Machine) restartDaemon(after int64) {
	m.w.push(event{at: m.w.now + after, kind: evBoot, m: m, life: m.boots})
}

func (d *Daemon) pause() { d.paused = true }

// resume continues a paused daemon, and delivers the held events in order.
func (d *Daemon) resume() {
	if !d.paused {
		return
	}
	d.paused, d.tickHeld = false, false
	held := d.held
	d.held = nil
	for _, e := range held {
		e.at = d.m.w.now
		d.m.w.push(e)
	}
}

const maxHeld = 20_000 // the capacity of a paused process's sockets and pipes

func (d *Daemon) holdEvent(e event) {
	if e.kind == evTick {
		if d.tickHeld {
			return
		}
		d.tickHeld = true
	}
	if len(d.held) < maxHeld || e.kind != evReceive {
		d.held = append(d.held, e)
	}
}

// stepNode passes one input to the node and executes its outputs, with crash points around each.
func (d *Daemon) stepNode(in core.Input) {
	w, m := d.m.w, d.m
	w.stepping = m
	out, err := d.node.Step(m.coreTime(), in)
	w.stepping = nil
	w.steps++
	if errors.Is(err, core.ErrOutdated) {
		Emit(w, ServerRefused{m, in.(core.Receive).Envelope.GetDirectory()})
		m.stopDaemon(false)
		m.restartDaemon(int64(5 * time.Second))
		return
	}
	if errors.Is(err, core.ErrBehind) {
		m.stopDaemon(true)
		m.retryOutdatedBinary()
		return
	}
	if err != nil {
		w.failRun("a node stops only when its disk does", "%s: %s: %v", m.Name, describeEvent(in), err)
		m.stopDaemon(true)
		return
	}
	Emit(w, NodeStepped{d, in, out})
	d.publishState(out.Applied)
	if out.Write != nil && (m.crashesAt(pointWrite.before) || !d.writeBatch(*out.Write) || m.crashesAt(pointWrite.after)) {
		return
	}
	for i := range out.Messages {
		if m.crashesAt(pointSend.before) {
			return
		}
		w.sendMessage(m, &out.Messages[i])
		if m.crashesAt(pointSend.after) {
			return
		}
	}
	for _, a := range out.Actions {
		if m.crashesAt(pointOrder.before) {
			return
		}
		d.dispatchAction(a)
		if m.crashesAt(pointOrder.after) {
			return
		}
	}
	for _, r := range out.Replies {
		if m.crashesAt(pointReply.before) {
			return
		}
		d.sendReply(r)
		if m.crashesAt(pointReply.after) {
			return
		}
	}
}

// publishState passes the state of a server to the world, if its step has applied entries.
func (d *Daemon) publishState(changes []cluster.Change) {
	if !d.m.Server {
		return
	}
	if v := d.node.State(); v != nil && v.Revision() != d.applied {
		d.applied = v.Revision()
		d.m.hashState(v, true)
		d.m.w.followState(v, changes)
	}
}

// hashState adds a state of this machine to the trace.
func (m *Machine) hashState(v *cluster.State, applied bool) {
	hash := v.Hash()
	m.w.trace.foldUint(hash)
	Emit(m.w, StateSeen{m, v, hash, applied})
}

// writeBatch submits a batch to the disk. If the write fails, it stops the daemon and returns false.
func (d *Daemon) writeBatch(b core.Batch) bool {
	m, w := d.m, d.m.w
	b = m.disk.mutateBatch(b)
	w.trace.foldUint(b.Seq)
	for _, op := range b.Ops {
		w.trace.foldUint(uint64(op.Table))
		w.trace.foldBytes(op.Key)
		w.trace.foldBytes(op.Value)
		w.trace.foldBytes(op.End)
	}
	if m.disk.broken || m.disk.full {
		w.countEvent("WriteError")
		w.traceText(m, "a write fails")
		m.stopDaemon(true)
		m.restartDaemon(uniformDelay(m.rand, time.Second, 5*time.Second))
		return false
	}
	at := m.disk.queueBatch(w.now, b)
	w.push(event{at: at, kind: evDurable, m: m, life: m.boots, n: d.life})
	if mutant.On("EarlyAck") {
		w.push(event{at: w.now, kind: evWrote, m: m, life: d.life, n: b.Seq})
	}
	return true
}

// finishWrite makes the oldest pending batch durable, and notifies the daemon.
func (m *Machine) finishWrite(life uint64) {
	if m.daemon == nil || m.daemon.life != life || len(m.disk.pending) == 0 {
		return // the writer has crashed, and losePending has handled the batch
	}
	if m.crashesAt(pointDurable.before) {
		return
	}
	seq := m.disk.commitOldest()
	m.daemon.hasWritten = true
	if m.crashesAt(pointDurable.after) {
		return
	}
	if !mutant.On("EarlyAck") {
		m.w.runInline(event{kind: evWrote, m: m, life: life, n: seq})
	}
}

var errNoMember = errors.New("not admitted")

// joinCluster gives a machine the identity that the cluster admitted it under.
func (m *Machine) joinCluster(node *logv1.Node, servers []*logv1.Node) error {
	if node == nil {
		return errNoMember
	}
	if m.nodeName == "" { // in a story, no keeper has named it
		m.nodeName, m.namesUsed = m.Name, 1
	}
	id := core.Identity{
		ClusterID: clusterID, Generation: m.w.generation, ID: node.GetId(), Name: m.nodeName,
		Address: m.address(), Server: m.Server, Host: m.Host, Key: node.Key,
	}
	if a, ok := m.w.admissions[node.Key]; ok && m.Server {
		servers = a.servers
	}
	b, err := core.Join(id, servers)
	if err != nil {
		return fmt.Errorf("join %s: %w", m.Name, err)
	}
	Emit(m.w, LevelDeclared{id.ID, node.Level})
	m.startAsMember(id, b)
	return nil
}

func (m *Machine) startAsMember(id core.Identity, b core.Batch) {
	m.disk.applyBatch(b)
	m.member, m.generation = true, id.Generation
	m.setNodeID(id.ID)
	m.sender, m.movedTo = core.Sender{Key: id.Key, Endorsements: m.w.admissions[id.Key].endorsements}, ""
	m.w.members = append(m.w.members, member{id, m.sender})
	m.w.traceText(m, fmt.Sprintf("is member %d", id.ID))
	m.startDaemon()
}

// runLater schedules f after a delay in nanoseconds. A pause of the daemon defers f, and a crash drops it.
func (d *Daemon) runLater(after int64, f func()) {
	d.m.w.push(event{at: d.m.w.now + after, kind: evWork, m: d.m, life: d.life, ref: f})
}

func (d *Daemon) sendObservation(o core.Observed) {
	w := d.m.w
	d.observedAt = max(d.observedAt+1, w.now+uniformDelay(d.m.rand, 0, 5*time.Millisecond))
	w.push(event{at: d.observedAt, kind: evObserved, m: d.m, life: d.life, ref: o})
}

// reportDone reports the end of an action. The VM's new state may arrive in the same observation or
// in a later one, so every other action includes it. A failed start always does.
func (d *Daemon) reportDone(a vmm.Action, err string) {
	o := core.Observed{Done: []vmm.Done{{Action: a.ID, UID: a.Instance.UID, Err: err, Image: d.image, Missing: d.missing}}}
	if dir, ok := d.m.dirs.Get(a.Instance.UID); ok && (a.ID%2 == 0 || dir.startFailure != nil) && !d.betweenBoots(dir) && !mutant.On("BlindInventory") {
		o.Reports = []vmm.Report{d.m.buildReport(dir)}
	}
	d.sendObservation(o)
}
