package world

import (
	"cmp"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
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
// Memory is never lost or changed. A guest never runs on the target before the takeover, or on the
// source after the recorded handover.

// Transfer is an outgoing migration. The hypervisor holds this state, so it survives the daemon.
type Transfer struct {
	id        uint64
	daemonPID uint64 // the daemon that relays the data
	peer      *Machine
	failed    string
	complete  bool // the target has everything; the guest is halted
	left      int  // remaining pieces of memory
	disks     int  // remaining pieces of the disks, which go first; -1: no disks
}

// The number of pieces in which memory and disks are sent.
const (
	pieces     = 5
	diskPieces = 2
)

// MayRunCode reports whether a guest is neither incoming, halted for a migration, nor waiting for a
// template. It may still be suspended: see Executes.
func (g *Guest) MayRunCode() bool { return g.Incoming == 0 && !g.Halted && !g.awaitsTemplate }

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
	w.RunningGuests[g.Instance.UID] = append(w.RunningGuests[g.Instance.UID], g)
	w.TraceText(g.Machine, fmt.Sprintf("VM %s continues", g.Instance))
	Emit(w, GuestResumed{g})
	g.runOverdue()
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
	w := g.Machine.w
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
	case g.Dir.Guest != g || g.Dying || g.Incoming != vmm.Opening:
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
			v.Data = data
			g.Machine.w.CountEvent("VolumeMirrored")
		}
	}
}

// sendVM begins to send a guest.
func (d *Daemon) sendVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	order := a.Assignment.GetMigration()
	switch {
	case order.GetOffline():
		d.finishAction(a.Instance.UID, a.ID, d.handOverVolumes(a))
		return
	case dir == nil || dir.Guest == nil || dir.Guest.Dying || dir.Guest.Instance != a.Instance || !dir.Guest.Ready:
		d.finishAction(a.Instance.UID, a.ID, "the VM does not run")
		return
	case dir.HandedOver != 0:
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	g := dir.Guest
	if s := g.Outgoing; s != nil && s.id == order.Id && s.failed == "" {
		d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
		return
	}
	if order.PeerAddress == "" {
		d.finishAction(a.Instance.UID, a.ID, "the target has no address")
		return
	}
	if d.apiHangs(a) {
		return
	}
	if err := d.labelVolumes(a.Assignment); err != "" {
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}

	g.Outgoing = &Transfer{id: order.Id, daemonPID: d.PID, peer: m.w.ByID(order.PeerNodeId), left: pieces, disks: -1}
	if len(g.WritableVolumes()) > 0 {
		g.Outgoing.disks = diskPieces
	}
	m.w.TraceText(m, fmt.Sprintf("VM %s is sent to node %d, migration %d", a.Instance, order.PeerNodeId, order.Id))
	g.schedulePiece(g.Outgoing)
	m.NotifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// schedulePiece schedules the next transferPiece.
func (g *Guest) schedulePiece(s *Transfer) {
	m := g.Machine
	w := g.Machine.w
	after := chance.Uniform(m.Rand, 10*time.Millisecond, 400*time.Millisecond)
	if slow, ok := w.DrawFailpoint("StreamSlow", m.Place(), w.Rates.StreamSlow, time.Second, 2*time.Minute); ok {
		after = int64(slow)
	}
	w.RunLater(after, func() { g.transferPiece(s) })
}

// findReceiver returns the guest on the target that listens for this migration, or nil.
func (s *Transfer) findReceiver(uid string) *Guest {
	if s.peer == nil || s.peer.Daemon == nil {
		return nil
	}
	d, ok := s.peer.Dirs.Get(uid)
	if !ok || d.Guest == nil || d.Guest.Dying || d.Guest.Incoming != vmm.Listening || d.Guest.Instance.Index != s.id {
		return nil
	}
	return d.Guest
}

func (g *Guest) transferPiece(s *Transfer) {
	m := g.Machine
	w := g.Machine.w
	if g.Dir.Guest != g || g.Outgoing != s || s.failed != "" || s.complete || g.Dying {
		return
	}
	to := s.findReceiver(g.Instance.UID)
	if g.Suspended || (to != nil && to.Suspended) {
		w.RunLater(frozenPoll, func() { g.transferPiece(s) })
		return
	}
	if d := m.Daemon; d != nil && d.PID == s.daemonPID && to != nil &&
		(d.Paused || to.Machine.Daemon.Paused || m.AsleepUntil > w.Now || to.Machine.AsleepUntil > w.Now) {
		w.RunLater(int64(time.Second), func() { g.transferPiece(s) }) // a paused daemon relays nothing
		return
	}
	why := ""
	_, breaks := w.DrawFailpoint("StreamBreaks", m.Place(), w.Rates.StreamBreaks, 0, 0)
	full := false
	if s.disks == 1 && to != nil {
		_, full = w.DrawFailpoint("MirrorFull", to.Machine.Place(), w.Rates.VolumeFull, 0, 0)
	}
	switch {
	case m.Daemon == nil || m.Daemon.PID != s.daemonPID:
		why = "the daemon that it went through has died"
	case to == nil:
		why = "nobody takes it there"
	case breaks, !w.Net.IsConnected(m.Index, to.Machine.Index):
		why = "the stream broke"
	case to.transfer == nil && !m.Daemon.mayRequest(to.Machine, logv1.Purpose_PURPOSE_MIGRATION, access.MigrationObject(g.Instance.UID, s.id)):
		why = "this host has no ticket"
	case full:
		why = "the disk does not fit there"
	case to.Runner != g.Runner:
		why = "there is another build of it there"
	}
	if why != "" {
		g.failStream(s, to, why)
		return
	}
	if to.transfer == nil {
		to.transfer = s
	}
	if to.transfer != s {
		g.failStream(s, nil, "another stream is there")
		return
	}
	if s.disks > 0 {
		s.disks--
		if s.disks == 0 { // the mirror is in sync
			w.CountEvent("MirrorReady")
			to.mirrorDisks(g.CurrentData())
		}
		m.NotifyChange(g.Dir)
		g.schedulePiece(s)
		return
	}
	if s.left == 1 && w.Replicator.IsWaiting(g) { // a hypervisor flushes its disks before the last piece
		g.schedulePiece(s)
		return
	}
	s.left--
	if s.left > 0 {
		if s.left == 1 {
			g.haltForMigration() // the last piece is sent while the guest is halted
		}
		m.NotifyChange(g.Dir)
		g.schedulePiece(s)
		return
	}
	g.completeTransfer(s, to)
}

// failStream resumes the guest on the source, and makes the receiver exit.
func (g *Guest) failStream(s *Transfer, to *Guest, why string) {
	s.failed = why
	g.Machine.w.TraceText(g.Machine, fmt.Sprintf("VM %s is not sent: %s", g.Instance, why))
	g.resumeHalted()
	if to == nil {
		to = s.findReceiver(g.Instance.UID)
	}
	if to != nil && to.transfer == s {
		to.exitIn(chance.Uniform(g.Machine.Rand, time.Millisecond, 50*time.Millisecond))
	}
	g.Machine.NotifyChange(g.Dir)
}

// completeTransfer loads the guest on the target. The source's hypervisor and adapter may still miss
// that the transfer has succeeded.
func (g *Guest) completeTransfer(s *Transfer, to *Guest) {
	m := g.Machine
	w := g.Machine.w
	to.Incoming = vmm.Loaded
	to.Memory = g.Memory
	to.Unhealthy = g.Unhealthy
	to.IllUntil = g.IllUntil
	to.ignoresShutdown = g.ignoresShutdown
	to.Dir.incomingState = vmm.Loaded
	to.MemoryMiB = g.MemoryMiB
	to.Greedy = g.Greedy
	to.Boot = g.Boot
	to.loadContainers(g.Containers)
	Emit(w, BootReported{to})
	if s.disks == 0 && !mutant.On("MirrorUnsettled") { // flush the mirrors
		to.mirrorDisks(g.CurrentData())
	}
	for _, v := range to.WritableVolumes() {
		if !mutant.On("MirrorUnsynced") {
			v.SyncData()
		}
	}
	to.Machine.NotifyChange(to.Dir)
	w.TraceText(to.Machine, fmt.Sprintf("VM %s is loaded", to.Instance))
	if _, breaks := w.DrawFailpoint("LastPieceLost", m.Place(), w.Rates.StreamEnds, 0, 0); breaks {
		s.failed = "the stream broke at its end"
		g.resumeHalted()
		m.NotifyChange(g.Dir)
		return
	}
	s.complete = true
	w.RunLater(chance.Uniform(m.Rand, time.Millisecond, 50*time.Millisecond), func() { g.finishSend(s) })
}

// finishSend makes the source's adapter record the handover.
func (g *Guest) finishSend(s *Transfer) {
	m := g.Machine
	if g.Dir.Guest != g || g.Outgoing != s || g.Dying || m.Daemon == nil || m.Daemon.PID != s.daemonPID {
		return // the next daemon does it in adoptMigration
	}
	if m.Daemon.Paused || g.Suspended {
		m.w.RunLater(int64(100*time.Millisecond), func() { g.finishSend(s) })
		return
	}
	if m.crashesAt(crashpoint.HandOver.Before) {
		return
	}
	g.handOver(s)
	if m.crashesAt(crashpoint.HandOver.After) {
		return
	}
	m.NotifyChange(g.Dir)
}

func (g *Guest) handOver(s *Transfer) {
	g.flushDisks()
	g.Outgoing = nil
	g.Machine.recordHandover(g.Dir, g.Mounts, s.id)

	Emit(g.Machine.w, GuestHandedOver{g})
	g.Machine.w.TraceText(g.Machine, fmt.Sprintf("VM %s is handed over, migration %d", g.Instance, s.id))
	Emit(g.Machine.w, RootsChanged{g.Machine})
}

// endSend cancels an outgoing migration, if any, and resumes the guest.
func (d *Dir) endSend() {
	g := d.Guest
	if g == nil || g.Outgoing == nil {
		return
	}
	s := g.Outgoing
	g.Outgoing = nil
	if to := s.findReceiver(d.UID); to != nil && to.transfer == s {
		to.exitIn(chance.Uniform(g.Machine.Rand, time.Millisecond, 50*time.Millisecond))
	}
	g.resumeHalted()
}

func (d *Daemon) unsendVM(a vmm.Action, dir *Dir) {
	switch {
	case dir != nil && dir.HandedOver != 0:
		d.finishAction(a.Instance.UID, a.ID, "the VM was handed over")
		return
	case dir != nil && dir.Guest != nil && dir.Guest.Outgoing != nil:
		if d.apiHangs(a) {
			return
		}
		dir.endSend()
		d.Machine.NotifyChange(dir)
	}
	d.finishAction(a.Instance.UID, a.ID, d.Machine.maybeLoseReply())
}

// takeOverVM records the takeover of a loaded guest, and then resumes it.
func (d *Daemon) takeOverVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	if dir != nil && dir.start.Instance == a.Instance && !dir.HasProcess() { // only its volumes are here
		if err := d.labelVolumes(a.Assignment); err != "" {
			d.finishAction(a.Instance.UID, a.ID, err)
			return
		}
		dir.Incoming = false
		m.NotifyChange(dir)
		d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
		return
	}
	if dir == nil || dir.Guest == nil || dir.Guest.Dying || dir.Guest.Instance != a.Instance {
		d.finishAction(a.Instance.UID, a.ID, "the VM is not there")
		return
	}
	g := dir.Guest
	switch {
	case g.Incoming == 0:
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	case g.Incoming != vmm.Loaded:
		d.finishAction(a.Instance.UID, a.ID, "the guest is not here")
		return
	}
	if d.apiHangs(a) {
		return
	}
	if err := d.labelVolumes(a.Assignment); err != "" {
		d.finishAction(a.Instance.UID, a.ID, err)
		return
	}

	g.recordedBoot = cmp.Or(a.Assignment.GetArrivingBoot(), g.recordedBoot)
	g.recordTakeover()
	if m.crashesAt(crashpoint.InTakeOver) {
		return
	}
	g.Paused = false
	m.NotifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

func (g *Guest) recordTakeover() {
	w := g.Machine.w
	g.Incoming = 0
	g.Ready = true
	g.Paused = true
	g.pausedAt = w.Now
	g.Dir.Incoming = false
	g.ReadyAt = g.Machine.BootTime()
	w.RunningGuests[g.Instance.UID] = append(w.RunningGuests[g.Instance.UID], g)
	w.TraceText(g.Machine, fmt.Sprintf("VM %s is taken over", g.Instance))
	Emit(w, GuestStarted{g})
	Emit(w, GuestTakenOver{g})
	if late, ok := w.DrawFailpoint("LateExit", g.Machine.Place(), w.Rates.LateExit, 0, 30*time.Second); ok {
		g.exitIn(int64(late))
	}
}

// adoptMigration completes or cancels the outgoing migration of a crashed daemon.
func (d *Dir) adoptMigration() {
	g := d.Guest
	if g == nil || g.Outgoing == nil || g.Dying {
		return
	}
	if s := g.Outgoing; s.complete && s.failed == "" {
		g.handOver(s)
		return
	}
	d.endSend()
}

// qemuVersion returns the version of the machine's QEMU. Every fifth machine has another one, so
// images can't move live between it and the others.
func (m *Machine) qemuVersion() string {
	if m.Index%5 == 0 {
		return "sim-2"
	}
	return "sim"
}
