package world

import (
	"cmp"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file simulates live migration: see vmm.Send and vmm.Receive. The data passes through both
// daemons.
//
// Writable volumes are mirrored first, in pieces. Their content is one number (see
// Snapshot). A mirror that is in sync follows the guest's writes while the stream exists. The target
// syncs its volumes before it reports Loaded.
//
// Possible faults:
//   - The stream is slow, or breaks at any piece.
//   - The disks don't fit on the target (MirrorFull).
//   - The stream breaks at the very end: the target has everything, but the source resumes the
//     guest.
//   - Either daemon is paused or crashes, also just before it records a step.
//
// Memory is never lost or changed. A hypervisor resumes any stopped guest on request, so only the record keeps a guest from
// running on the target before the takeover, or on the source after the handover.
//
// cloud-hypervisor differs from QEMU in these ways:
//   - It copies no disks, and doesn't flush them. The daemon syncs them after the last piece.
//   - It never confirms a transfer, so only the daemon that has sent the last piece can hand the guest over.
//   - It resumes the guest when the stream ends, even after a complete one, if it has paused the guest itself. So the daemon
//     pauses the guest instead. If that daemon dies, the next one finds an ordinary paused guest.

const cloudHypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR

// RunsUnderCloudHypervisor reports whether the guest's migrations are those of cloud-hypervisor.
func (g *Guest) RunsUnderCloudHypervisor() bool { return g.Spec.GetHypervisor() == cloudHypervisor }

// Transfer is an outgoing migration. The hypervisor holds this state, so it survives the daemon.
type Transfer struct {
	id        uint64
	daemonPID uint64 // the daemon that relays the data
	peer      *Machine
	failed    string
	complete  bool // the target has everything; the guest is halted
	// daemonPauses is set if the daemon halts the guest for the last piece, and otherwise the hypervisor does.
	daemonPauses bool
	left         int // remaining pieces of memory
	disks        int // remaining pieces of the disks, which go first, or noDisks
}

// The number of pieces in which memory and disks are sent.
const (
	pieces     = 5
	diskPieces = 2
)

// noDisks is Transfer.disks for a guest without writable volumes.
const noDisks = -1

// MayRunCode reports whether a guest is neither incoming, halted for a migration, nor waiting for a
// template or for virtiofsd. It may still be suspended: see Executes.
func (g *Guest) MayRunCode() bool {
	return g.Incoming == 0 && !g.Halted && !g.awaitsTemplate && !g.neverBoots
}

// isStopped reports whether the hypervisor has the memory of a guest, and waits for a request to resume it.
func (g *Guest) isStopped() bool { return g.Paused || g.HasLeft || g.Incoming == vmm.Loaded }

// resumeByMonitor continues a stopped guest, whichever host it belongs to.
func (g *Guest) resumeByMonitor() {
	if g.Incoming == vmm.Loaded {
		g.arrive()
	}
	if g.HasLeft {
		g.HasLeft = false
		g.resumeHalted()
	}
	g.Resume()
}

// haltForMigration stops a guest until resumeHalted.
func (g *Guest) haltForMigration() {
	if !g.Halted {
		g.Halted = true
		g.haltedAt = g.Machine.w.Now
		g.Machine.w.removeRunning(g)
	}
}

// resumeHalted resumes a guest whose migration has failed.
func (g *Guest) resumeHalted() {
	if !g.Halted {
		return
	}
	w := g.Machine.w
	g.Halted = false
	w.addRunning(g)

	w.TraceText(g.Machine, fmt.Sprintf("VM %s continues", g.Instance))
	Emit(w, GuestResumed{g})
	g.runOverdue()
}

// releaseHalted ends the halt of a guest whose transfer has failed. Nothing resumes a guest that a dead daemon has paused.
func (g *Guest) releaseHalted(stream *Transfer) {
	if g.Halted && stream.daemonPauses && !g.Machine.runsDaemon(stream.daemonPID) {
		g.Machine.w.CountEvent("LeftPausedByMigration")
		g.Pause()
	}
	g.resumeHalted()
}

// runOverdue runs the event that was deferred while the guest was paused or halted.
func (g *Guest) runOverdue() {
	if f := g.overdue; f != nil && !g.Paused {
		g.overdue = nil
		f()
	}
}

// startListening makes a new hypervisor wait for an incoming migration.
func (g *Guest) startListening() {
	m := g.Machine
	w := m.w
	g.Incoming = vmm.Opening

	if early, ok := w.DrawFailpoint("EarlyExit", m.Place(), w.Rates.EarlyExit, 0, 2*time.Second); ok {
		g.exitIn(int64(early))
		return
	}
	if _, hangs := w.DrawFailpoint("BootHangs", m.Place(), w.Rates.BootHangs, 0, 0); hangs {
		return
	}
	w.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, time.Second), g.finishOpening)
}

func (g *Guest) finishOpening() {
	switch {
	case !g.isAlive() || g.Incoming != vmm.Opening:
	case g.Suspended:
		g.Machine.w.RunLater(frozenPoll, g.finishOpening)
	default:
		g.Incoming = vmm.Listening
		g.Dir.incomingState = vmm.Listening
		g.Machine.NotifyChange(g.Dir)
	}
}

// mirrorDisks writes the source's data to the volumes of an incoming guest.
func (g *Guest) mirrorDisks(data uint64) {
	for _, v := range g.WritableVolumes() {
		if v.Arriving {
			g.Machine.WriteData(v, data)
			g.Machine.w.CountEvent("VolumeMirrored")
		}
	}
}

// sendVM begins to send a guest.
func (d *Daemon) sendVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	uid := a.Instance.UID
	task := a.Assignment.GetMigration()
	if task.GetOffline() {
		d.finishAction(uid, a.ID, d.handOverVolumes(a))
		return
	}

	guest := dir.liveGuest(a.Instance)
	if guest == nil || !guest.Ready {
		d.finishAction(uid, a.ID, "the VM does not run")
		return
	}

	// A repeated Send changes nothing.
	if dir.HandedOver != 0 {
		d.finishAction(uid, a.ID, "")
		return
	}
	isUnderWay := guest.Outgoing != nil && guest.Outgoing.id == task.Id && guest.Outgoing.failed == ""
	if isUnderWay {
		d.finishAction(uid, a.ID, m.maybeLoseReply())
		return
	}

	if task.PeerAddress == "" {
		d.finishAction(uid, a.ID, "the target has no address")
		return
	}
	if d.apiHangs(a) {
		return
	}
	if err := d.labelVolumes(a.Assignment); err != "" {
		d.finishAction(uid, a.ID, err)
		return
	}

	d.openStream(guest, task.Id, task.PeerNodeId)
	m.NotifyChange(dir)
	d.finishAction(uid, a.ID, m.maybeLoseReply())
}

// openStream gives a guest its outgoing transfer, and schedules the first piece.
func (d *Daemon) openStream(guest *Guest, migration, targetNode uint64) {
	m := d.Machine
	guest.Outgoing = &Transfer{
		id:        migration,
		daemonPID: d.PID,
		peer:      m.w.ByID(targetNode),
		left:      pieces,
		disks:     noDisks,

		daemonPauses: guest.RunsUnderCloudHypervisor() && !mutant.On("HypervisorPausesGuest"),
	}
	if len(guest.WritableVolumes()) > 0 && !guest.RunsUnderCloudHypervisor() {
		guest.Outgoing.disks = diskPieces
	}

	m.w.TraceText(m, fmt.Sprintf("VM %s is sent to node %d, migration %d", guest.Instance, targetNode, migration))
	guest.schedulePiece(guest.Outgoing)
}

// schedulePiece schedules the next transferPiece.
func (g *Guest) schedulePiece(stream *Transfer) {
	m := g.Machine
	w := m.w
	after := chance.Uniform(m.Rand, 10*time.Millisecond, 400*time.Millisecond)
	if slow, ok := w.DrawFailpoint("StreamSlow", m.Place(), w.Rates.StreamSlow, time.Second, 2*time.Minute); ok {
		after = int64(slow)
	}
	w.RunLater(after, func() { g.transferPiece(stream) })
}

// findReceiver returns the guest on the target that listens for this migration, or nil.
func (t *Transfer) findReceiver(uid string) *Guest {
	if t.peer == nil || t.peer.Daemon == nil {
		return nil
	}

	dir, ok := t.peer.Dirs.Get(uid)
	if !ok || dir.Guest == nil || dir.Guest.Dying {
		return nil
	}

	listensForIt := dir.Guest.Incoming == vmm.Listening && dir.Guest.Instance.Index == t.id
	if !listensForIt {
		return nil
	}
	return dir.Guest
}

// transferPiece sends the next piece of a guest, unless the stream has to wait or fails.
func (g *Guest) transferPiece(stream *Transfer) {
	m := g.Machine
	isOpen := g.Outgoing == stream && stream.failed == "" && !stream.complete
	if !g.isAlive() || !isOpen {
		return
	}

	// A piece needs both hypervisors and both daemons.
	receiver := stream.findReceiver(g.Instance.UID)
	isFrozen := g.Suspended || (receiver != nil && receiver.Suspended)
	if isFrozen {
		m.w.RunLater(frozenPoll, func() { g.transferPiece(stream) })
		return
	}
	hasBothDaemons := m.runsDaemon(stream.daemonPID) && receiver != nil
	if hasBothDaemons && (m.Daemon.standsStill() || receiver.Machine.Daemon.standsStill()) {
		m.w.RunLater(int64(time.Second), func() { g.transferPiece(stream) })
		return
	}

	if why := g.drawStreamError(stream, receiver); why != "" {
		g.failStream(stream, receiver, why)
		return
	}

	// A hypervisor accepts only the first stream that reaches it.
	if receiver.transfer == nil {
		receiver.transfer = stream
	}
	if receiver.transfer != stream {
		g.failStream(stream, nil, "another stream is there")
		return
	}

	if stream.disks > 0 {
		g.sendDiskPiece(stream, receiver)
	} else {
		g.sendMemoryPiece(stream, receiver)
	}
}

// drawStreamError returns why the next piece fails, or "". The receiver is nil if none listens.
func (g *Guest) drawStreamError(stream *Transfer, receiver *Guest) string {
	m := g.Machine
	w := m.w
	_, breaks := w.DrawFailpoint("StreamBreaks", m.Place(), w.Rates.StreamBreaks, 0, 0)
	isFull := false
	if stream.disks == 1 && receiver != nil {
		_, isFull = w.DrawFailpoint("MirrorFull", receiver.Machine.Place(), w.Rates.VolumeFull, 0, 0)
	}

	hasTicket := func() bool {
		object := access.MigrationObject(g.Instance.UID, stream.id)
		return m.Daemon.mayRequest(receiver.Machine, logv1.Purpose_PURPOSE_MIGRATION, object)
	}

	switch {
	case !m.runsDaemon(stream.daemonPID):
		return "the daemon that it went through has died"
	case receiver == nil:
		return "nobody takes it there"
	case breaks, !w.Net.IsConnected(m.Index, receiver.Machine.Index):
		return "the stream broke"
	case receiver.transfer == nil && !hasTicket(): // only the first piece needs one
		return "this host has no ticket"
	case isFull:
		return "the disk does not fit there"
	case receiver.Runner != g.Runner:
		return "there is another build of it there"
	case receiver.VisibleCPU() != g.VisibleCPU():
		return "the machines differ"
	}
	return ""
}

func (g *Guest) sendDiskPiece(stream *Transfer, receiver *Guest) {
	stream.disks--
	if stream.disks == 0 { // the mirror is in sync
		g.Machine.w.CountEvent("MirrorReady")
		receiver.mirrorDisks(g.CurrentData())
	}

	g.Machine.NotifyChange(g.Dir)
	g.schedulePiece(stream)
}

func (g *Guest) sendMemoryPiece(stream *Transfer, receiver *Guest) {
	// QEMU flushes its disks before the last piece.
	if stream.left == 1 && !g.RunsUnderCloudHypervisor() && g.Machine.w.Replicator.IsWaiting(g) {
		g.schedulePiece(stream)
		return
	}

	stream.left--
	if stream.left <= 0 {
		pausedMs := uint32(time.Duration(g.Machine.w.Now - g.haltedAt).Milliseconds())
		if err := g.Dir.Offer(stream.id, pausedMs, g.Machine.storeOf(g.Dir)); err != nil {
			g.failStream(stream, receiver, err.Error())
			return
		}
		g.completeTransfer(stream, receiver)
		return
	}

	if stream.left == 1 {
		g.haltForMigration() // the last piece is sent while the guest is halted
	}
	g.Machine.NotifyChange(g.Dir)
	g.schedulePiece(stream)
}

// failStream resumes the guest on the source, and makes the receiver exit.
func (g *Guest) failStream(stream *Transfer, receiver *Guest, why string) {
	stream.failed = why
	g.Machine.w.TraceText(g.Machine, fmt.Sprintf("VM %s is not sent: %s", g.Instance, why))
	g.releaseHalted(stream)

	if receiver == nil {
		receiver = stream.findReceiver(g.Instance.UID)
	}
	if receiver != nil && receiver.transfer == stream {
		receiver.exitIn(chance.Uniform(g.Machine.Rand, time.Millisecond, 50*time.Millisecond))
	}
	g.Machine.NotifyChange(g.Dir)
}

// completeTransfer loads the guest on the target. The source's hypervisor and adapter may still miss
// that the transfer has succeeded.
func (g *Guest) completeTransfer(stream *Transfer, receiver *Guest) {
	m := g.Machine
	w := m.w
	receiver.Incoming = vmm.Loaded
	receiver.Dir.incomingState = vmm.Loaded
	receiver.copyMemoryOf(g)
	Emit(w, BootReported{receiver})

	if stream.disks == 0 { // flush the mirrors
		receiver.mirrorDisks(g.CurrentData())
	}
	for _, v := range receiver.WritableVolumes() {
		if !mutant.On("MirrorUnsynced") {
			receiver.Machine.SyncData(v)
		}
	}
	receiver.Machine.NotifyChange(receiver.Dir)
	w.TraceText(receiver.Machine, fmt.Sprintf("VM %s is loaded", receiver.Instance))

	if _, breaks := w.DrawFailpoint("LastPieceLost", m.Place(), w.Rates.StreamEnds, 0, 0); breaks {
		stream.failed = "the stream broke at its end"
		m.withdrawOffer(g.Dir)
		g.resumeHalted()
		m.NotifyChange(g.Dir)
		return
	}

	stream.complete = true
	w.RunLater(chance.Uniform(m.Rand, time.Millisecond, 50*time.Millisecond), func() { g.finishSend(stream) })
}

// copyMemoryOf gives an incoming guest all the state that lives in the memory of its source.
func (g *Guest) copyMemoryOf(source *Guest) {
	g.Memory = source.Memory
	g.MemoryMiB = source.MemoryMiB
	g.Unhealthy = source.Unhealthy
	g.IllUntil = source.IllUntil
	g.ignoresShutdown = source.ignoresShutdown
	g.Greedy = source.Greedy
	g.Boot = source.Boot
	g.loadContainers(source.Containers)
	Emit(g.Machine.w, MemoryLoaded{g, source.Dir.KernelID})
}

// finishSend makes the source's adapter record the handover.
func (g *Guest) finishSend(stream *Transfer) {
	m := g.Machine
	if !g.isAlive() || g.Outgoing != stream || !m.runsDaemon(stream.daemonPID) {
		return // the next daemon does it in adoptMigration
	}
	if m.Daemon.Paused || g.Suspended {
		m.w.RunLater(int64(100*time.Millisecond), func() { g.finishSend(stream) })
		return
	}

	mustSync := g.RunsUnderCloudHypervisor() && !mutant.On("HandoverUnsynced")
	if mustSync && m.w.Replicator.IsWaiting(g) {
		g.awaitSync(stream)
		return
	}

	if m.crashesAt(crashpoint.HandOver.Before) {
		return
	}
	if !g.handOver(stream) || m.crashesAt(crashpoint.HandOver.After) {
		return
	}
	m.Daemon.closeSessions(g.Dir)
	g.reportHandover(stream, m.w.Now+int64(sessionCloseWait))
}

// sessionCloseWait is the longest time for which the report of a hand-over waits.
const sessionCloseWait = 2 * time.Second

// reportHandover reports when the guest's replication sessions have ended, as vmm/executor does, or at a deadline. Their clean
// end empties the activity logs, so the target has nothing to compare.
func (g *Guest) reportHandover(stream *Transfer, deadline int64) {
	m := g.Machine
	mayWait := g.isAlive() && m.runsDaemon(stream.daemonPID) && m.w.Now < deadline
	if mayWait && m.w.Replicator.HasReplicationSession(g) {
		m.w.RunLater(int64(10*time.Millisecond), func() { g.reportHandover(stream, deadline) })
		return
	}
	m.NotifyChange(g.Dir)
}

// awaitSync repeats finishSend, or resumes the guest on the source if its disks have not answered in time.
func (g *Guest) awaitSync(stream *Transfer) {
	const syncTimeout = 15 * time.Second
	m := g.Machine
	if time.Duration(m.w.Now-g.haltedAt) < syncTimeout {
		m.w.RunLater(int64(10*time.Millisecond), func() { g.finishSend(stream) })
		return
	}

	stream.complete = false
	stream.failed = "the disks were not synced in time"
	m.withdrawOffer(g.Dir)
	g.resumeHalted()
	m.NotifyChange(g.Dir)
}

// handOver records that the guest has left, and reports whether that has succeeded. If not, finishSend is repeated.
func (g *Guest) handOver(stream *Transfer) bool {
	m := g.Machine
	if err := g.Dir.HandOver(stream.id, m.storeOf(g.Dir)); err != nil {
		m.w.RunLater(int64(time.Second), func() { g.finishSend(stream) })
		return false
	}

	g.leave()
	m.emitHandover(g.Mounts, stream.id)
	Emit(m.w, GuestHandedOver{g})
	m.w.TraceText(m, fmt.Sprintf("VM %s is handed over, migration %d", g.Instance, stream.id))
	Emit(m.w, RootsChanged{m})

	if g.RunsUnderCloudHypervisor() && !stream.daemonPauses {
		g.resumeHalted()
	}
	return true
}

// leave ends the transfer of a guest that the target has completely.
func (g *Guest) leave() {
	g.flushDisks()
	g.HasLeft = true
	g.Outgoing = nil
}

// withdrawOffer records that the guest of a directory has not left.
func (m *Machine) withdrawOffer(dir *Dir) {
	if dir.WithdrawOffer() {
		m.saveRecord(dir)
	}
}

// endSend cancels an outgoing migration, if any, and resumes the guest.
func (m *Machine) endSend(dir *Dir) {
	g := dir.Guest
	if g == nil || g.Outgoing == nil {
		return
	}

	stream := g.Outgoing
	g.Outgoing = nil
	m.withdrawOffer(dir)
	if receiver := stream.findReceiver(dir.UID); receiver != nil && receiver.transfer == stream {
		receiver.exitIn(chance.Uniform(m.Rand, time.Millisecond, 50*time.Millisecond))
	}
	g.releaseHalted(stream)
}

func (d *Daemon) cancelMigration(a vmm.Action, dir *Dir) {
	m := d.Machine
	if dir != nil && dir.Guest != nil && dir.Guest.Outgoing != nil {
		if d.apiHangs(a) {
			return
		}
		m.endSend(dir)
		m.NotifyChange(dir)
	}

	if err := dir.record().CheckStays(a.Instance, m.checkExit(dir)); err != nil {
		d.finishAction(a.Instance.UID, a.ID, err.Error())
		return
	}
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// takeOverVM records the takeover of a loaded guest, and then resumes it.
func (d *Daemon) takeOverVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	uid := a.Instance.UID
	hasOnlyVolumes := dir != nil && dir.Instance == a.Instance && !m.checkExit(dir)
	if hasOnlyVolumes {
		d.finishAction(uid, a.ID, d.takeOverVolumes(a, dir))
		return
	}

	guest := dir.liveGuest(a.Instance)
	switch {
	case guest == nil:
		d.finishAction(uid, a.ID, "the VM is not there")
		return
	case !dir.Incoming: // it has been taken over already
		d.finishAction(uid, a.ID, "")
		return
	case guest.Incoming != vmm.Loaded:
		d.finishAction(uid, a.ID, "the guest is not here")
		return
	}

	if d.apiHangs(a) {
		return
	}
	if err := d.labelVolumes(a.Assignment); err != "" {
		d.finishAction(uid, a.ID, err)
		return
	}
	if err := d.store.Volumes.CheckClaimed(dir.volumes); err != nil {
		d.finishAction(uid, a.ID, err.Error())
		return
	}

	if err := dir.TakeOver(m.storeOf(dir)); err != nil {
		d.finishAction(uid, a.ID, err.Error())
		return
	}
	guest.recordedBoot = cmp.Or(a.Assignment.GetArrivingBoot(), guest.recordedBoot)
	guest.arrive()
	d.beginSessions(dir, a.Assignment.GetVolumes())
	if m.crashesAt(crashpoint.InTakeOver) {
		return
	}

	guest.Paused = false
	m.NotifyChange(dir)
	d.finishAction(uid, a.ID, m.maybeLoseReply())
}

// takeOverVolumes carries out the TakeOver of a VM without a process, or returns an error text.
func (d *Daemon) takeOverVolumes(a vmm.Action, dir *Dir) string {
	if err := d.labelVolumes(a.Assignment); err != "" {
		return err
	}

	if err := dir.TakeOver(d.Machine.storeOf(dir)); err != nil {
		return err.Error()
	}
	d.Machine.NotifyChange(dir)
	return d.Machine.maybeLoseReply()
}

// arrive makes a loaded guest this host's own, and leaves it paused.
func (g *Guest) arrive() {
	w := g.Machine.w
	g.Incoming = 0
	g.Ready = true
	g.Paused = true
	g.pausedAt = w.Now
	g.ReadyAt = g.Machine.BootTime()
	w.addRunning(g)

	w.TraceText(g.Machine, fmt.Sprintf("VM %s is taken over", g.Instance))
	Emit(w, GuestStarted{g})
	Emit(w, GuestTakenOver{g})

	if late, ok := w.DrawFailpoint("LateExit", g.Machine.Place(), w.Rates.LateExit, 0, 30*time.Second); ok {
		g.exitIn(int64(late))
	}
}

// adoptMigration completes or cancels the outgoing migration of a crashed daemon.
func (d *Daemon) adoptMigration(dir *Dir) {
	m := d.Machine
	g := dir.Guest
	if g == nil || g.Dying || dir.isCutOff {
		return
	}

	stream := g.Outgoing
	hasMigrated := stream != nil && stream.complete && stream.failed == "" && !g.RunsUnderCloudHypervisor()
	const isSending = false
	outcome := dir.ResolveOffer(hasMigrated, isSending)
	if outcome == vmrecord.Stayed {
		m.withdrawOffer(dir)
	}

	switch {
	case outcome == vmrecord.Left:
		stream.daemonPID = d.PID
		if g.handOver(stream) {
			d.closeSessions(dir)
		}
	case hasMigrated: // the record of the offer is lost
		g.leave()
	default:
		m.endSend(dir)
	}
}

// adoptIncoming hides the progress of an incoming migration from a new daemon, until the hypervisor has answered.
func (d *Daemon) adoptIncoming(dir *Dir) {
	dir.isUnexamined = dir.Incoming && dir.Guest != nil
	if !dir.isUnexamined {
		return
	}

	m := d.Machine
	delay, _ := m.w.DrawFailpoint("ApiHangs", m.Place(), m.w.Rates.APIHangs, time.Second, 5*time.Second)
	d.RunLater(int64(delay), func() {
		dir.isUnexamined = false
		if g := dir.Guest; dir.Incoming && g != nil && g.MayRunCode() && !g.Paused { // the record of its takeover is lost
			dir.KillProcesses()
		}
		m.NotifyChange(dir)
	})
}

// qemuVersion returns the version of the machine's QEMU. Every fifth machine has another one, so
// images can't move live between it and the others.
func (m *Machine) qemuVersion() string {
	if m.Index%5 == 0 {
		return "sim-2"
	}
	return "sim"
}
