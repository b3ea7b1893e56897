package world

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

// Daemon is one process of `blixard serve`: the node, and the adapters that execute its outputs. A
// daemon can be killed or paused at any event. While it is paused, its events are held in arrival
// order.
type Daemon struct {
	Machine  *Machine
	PID      uint64
	Node     *core.Node   // nil with a stopper
	stopper  *vmm.Stopper // see leave.go; may be nil
	Paused   bool
	held     []queued
	tickHeld bool // held contains a tick
	stepper
	api *frontend.Server // nil until the first call

	steppedAt int64 // the boot time of the last step

	actions        map[string]*actionQueue // the adapter's pending actions, by uid
	builds         map[string]vmm.Action
	desiredVolumes vmm.Action // the newest desired volumes
	store          *storage.Store
	system         *hostSystem
	volumeUsers    []*Dir                   // the VMs whose volumes the store may have open
	Importing      map[string]bool          // by uid: volumes that are being uploaded
	snapshotSaves  map[string]*snapshotSave // the Snapshots under way, by the VM's uid
	keepList       *vmm.KeepList            // the newest list of snapshots to keep
	image          *logv1.SnapshotImage     // for the answer to a Snapshot
	network        *logv1.HostNetwork       // the last report
	missing        []string                 // for the answer to a Start
	awaitsMount    bool                     // as missing, for Done.AwaitsMount
	roots          rootKeeper
	waiting        map[uint64]*openRequest // by Request.ID
	conns          map[uint64]*shimRequest // the adapter's open requests to shims
	nextConn       uint64
	nextID         uint64
	ObservedAt     int64 // when the latest observation is delivered
	extendedAt     int64 // when the latest Extend is executed
	applied        uint64
	HasWritten     bool
}

// StartDaemon opens the node from what the disk holds.
func (m *Machine) StartDaemon() {
	w := m.w
	if m.needsStopper {
		m.startStopper()
		return
	}
	if !m.needsDaemon() {
		return
	}
	if m.Disk.Corrupt {
		w.TraceText(m, "the data directory is damaged: no daemon")
		return
	}

	m.drawSharedPaths()
	d := m.newDaemon()
	cfg := m.drawNodeConfig()
	w.stepping = m
	node, err := core.Open(cfg, m.Disk.Contents(), m.coreTime())
	w.stepping = nil
	if errors.Is(err, core.ErrBehind) {
		m.retryOutdatedBinary()
		return
	}
	if err != nil {
		w.FailRun("a node opens what its disk holds", "%s: %v", m.Name, err)
		return
	}

	m.Daemon = d
	d.Node = node
	d.startLoop()

	startNumber := max(cfg.Seed, 1)
	m.Disk.Starts = append(slices.Clip(m.Disk.Starts), startNumber) // a clone of the disk may share the slice
	Emit(w, DaemonStarted{d, startNumber})
	if m.movedTo != "" {
		d.superviseMove()
	}
	Emit(w, VersionDeclared{m.ID, m.MaxClusterVersion})
	w.TraceText(m, "daemon starts")

	d.scheduleFirstInputs()
}

// needsDaemon reports whether the machine has no daemon, and its operator wants one.
func (m *Machine) needsDaemon() bool {
	if !m.On || m.Daemon != nil || !m.IsMember {
		return false
	}

	isOldServer := m.Server && m.Generation < m.w.Generation // the operator of a restore never restarts one
	hasLeft := m.leftGeneration != 0 && m.leftGeneration == m.Generation
	return !isOldServer && !hasLeft
}

// newDaemon returns a process that has no node yet.
func (m *Machine) newDaemon() *Daemon {
	return &Daemon{
		Machine:       m,
		PID:           m.nextPID(),
		actions:       map[string]*actionQueue{},
		builds:        map[string]vmm.Action{},
		waiting:       map[uint64]*openRequest{},
		conns:         map[uint64]*shimRequest{},
		snapshotSaves: map[string]*snapshotSave{},
		Importing:     map[string]bool{},
	}
}

// drawNodeConfig returns the configuration for one start of the daemon, with a new seed.
func (m *Machine) drawNodeConfig() core.Config {
	return core.Config{
		Tick:              int64(m.w.Config.Tick),
		Seed:              m.entropy.Uint64(),
		KeepEntries:       m.w.Config.KeepEntries,
		BootID:            m.BootID,
		MaxClusterVersion: m.MaxClusterVersion,
		Address:           m.movedTo,
		Moved:             m.ConfirmedMove,
		ServerAddresses:   m.serverAddresses,
		PageRows:          tablePageRows,
		Variant:           m.drawVariant(),
	}
}

// scheduleFirstInputs starts the ticks of a new daemon, and tells its node the state of the machine.
func (d *Daemon) scheduleFirstInputs() {
	m := d.Machine
	firstTick := m.w.Now + m.Rand.Int64N(int64(m.w.Config.Tick))
	m.w.push(queued{at: firstTick, kind: evTick, m: m, owner: d.PID})

	if m.ShuttingDown {
		m.announceShutdown()
	}
	if m.Host {
		d.sendInventory()
	}
}

// StopDaemon simulates SIGKILL. With hangUp, the peers see their connections close.
func (m *Machine) StopDaemon(hangUp bool) {
	m.stoppingDaemon = nil
	d := m.Daemon
	if d == nil {
		return
	}

	m.w.TraceText(m, "daemon dies")
	Emit(m.w, DaemonStopping{m})
	m.Daemon = nil
	m.followCopies()
	m.Disk.LosePending()
	m.Disk.Broken = false

	for _, request := range SortedValues(d.waiting) {
		request.answer(nil)
	}
	if hangUp {
		m.w.hangUp(m)
	}
}

// RestartDaemon schedules a start of the daemon, as systemd would.
func (m *Machine) RestartDaemon(after int64) {
	m.w.push(queued{at: m.w.Now + after, kind: evBoot, m: m, owner: m.Boots})
}

// Pause simulates SIGSTOP: the daemon's events are held until Resume.
func (d *Daemon) Pause() { d.Paused = true }

// Resume continues a paused daemon, and delivers the held events in order.
func (d *Daemon) Resume() {
	if !d.Paused {
		return
	}
	d.Paused = false
	d.tickHeld = false

	held := d.held
	d.held = nil
	for _, e := range held {
		e.at = d.Machine.w.Now
		d.Machine.w.push(e)
	}
}

const maxHeld = 20_000 // the capacity of a paused process's sockets and pipes

func (d *Daemon) holdEvent(e queued) {
	if e.kind == evTick {
		if d.tickHeld {
			return
		}
		d.tickHeld = true
	}

	overflows := e.kind == evReceive && len(d.held) >= maxHeld
	if !overflows {
		d.held = append(d.held, e)
	}
}

// publishState passes the state of a server to the world, if its step has applied entries.
func (d *Daemon) publishState(changes []cluster.Change) {
	if !d.Machine.Server {
		return
	}
	if state := d.Node.State(); state != nil && state.Revision() != d.applied {
		d.applied = state.Revision()
		d.Machine.hashState(state, true)
		d.Machine.w.followState(state, changes)
	}
}

// hashState adds a state of this machine to the trace.
func (m *Machine) hashState(v *cluster.State, applied bool) {
	hash := v.Hash()
	m.w.trace.AddUint(hash)
	Emit(m.w, StateSeen{m, v, hash, applied})
}

// writeBatch submits a batch to the disk. If the write fails, it stops the daemon and returns false.
func (d *Daemon) writeBatch(b core.Batch) bool {
	m := d.Machine
	w := d.Machine.w
	b = m.Disk.Mutate(b)
	w.hashBatch(b)

	if m.Disk.Broken || m.Disk.Full {
		w.CountEvent("WriteError")
		w.TraceText(m, "a write fails")
		m.StopDaemon(true)
		m.RestartDaemon(chance.Uniform(m.Rand, time.Second, 5*time.Second))
		return false
	}

	durableAt := m.Disk.Queue(w.Now, b)
	w.push(queued{at: durableAt, kind: evDurable, m: m, owner: m.Boots, n: d.PID})
	if mutant.On("EarlyAck") {
		w.push(queued{at: w.Now, kind: evWrote, m: m, owner: d.PID, n: b.Seq})
	}
	return true
}

func (w *World) hashBatch(b core.Batch) {
	w.trace.AddUint(b.Seq)
	for _, op := range b.Ops {
		w.trace.AddUint(uint64(op.Table))
		w.trace.AddBytes(op.Key)
		w.trace.AddBytes(op.Value)
		w.trace.AddBytes(op.End)
	}
}

// finishWrite makes the oldest pending batch durable, and notifies the daemon.
func (m *Machine) finishWrite(writerPID uint64) {
	if m.Daemon == nil || m.Daemon.PID != writerPID || len(m.Disk.Pending) == 0 {
		return // the writer has crashed, and LosePending has handled the batch
	}

	if m.crashesAt(crashpoint.Durable.Before) {
		return
	}
	seq := m.Disk.CommitOldest()
	m.Daemon.HasWritten = true
	if m.crashesAt(crashpoint.Durable.After) {
		return
	}

	if !mutant.On("EarlyAck") {
		m.w.runInline(queued{kind: evWrote, m: m, owner: writerPID, n: seq})
	}
}

var errNoMember = errors.New("not admitted")

// JoinCluster gives a machine the identity that the cluster admitted it under.
func (m *Machine) JoinCluster(node *logv1.Node, servers []*logv1.Node) error {
	if node == nil {
		return errNoMember
	}

	if m.NodeName == "" { // in a story, no operator has named it
		m.NodeName = m.Name
		m.NamesUsed = 1
	}
	m.Server = cluster.IsServer(node)

	identity := core.Identity{
		ClusterID:   ClusterID,
		Generation:  m.w.Generation,
		ID:          node.GetId(),
		Name:        m.NodeName,
		Address:     m.Address(),
		Server:      m.Server,
		Host:        m.Host,
		Key:         node.Key,
		ServerSince: node.ServerSince,
	}
	if admitted, ok := m.w.admissions[node.Key]; ok && m.Server {
		servers = admitted.servers
	}
	batch, err := core.Join(identity, servers)
	if err != nil {
		return fmt.Errorf("join %s: %w", m.Name, err)
	}

	Emit(m.w, VersionDeclared{identity.ID, node.MaxClusterVersion})
	m.startAsMember(identity, batch)
	return nil
}

func (m *Machine) startAsMember(id core.Identity, b core.Batch) {
	m.readChanges() // a killed daemon has made them under the earlier identity
	m.Disk.Apply(b)
	m.IsMember = true
	m.Generation = id.Generation
	m.setNodeID(id.ID)
	m.Sender = core.Sender{Key: id.Key, Endorsements: m.w.admissions[id.Key].endorsements}
	m.movedTo = ""

	m.w.Members = append(m.w.Members, Member{id, m.Sender})
	m.w.TraceText(m, fmt.Sprintf("is member %d", id.ID))
	m.StartDaemon()
	m.w.ProbePeers()
}

// RunLater schedules f after a delay in nanoseconds. A pause of the daemon defers f, and a crash drops it.
func (d *Daemon) RunLater(after int64, f func()) {
	d.Machine.w.push(queued{at: d.Machine.w.Now + after, kind: evAdapterCall, m: d.Machine, owner: d.PID, ref: f})
}
