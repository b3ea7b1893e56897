package world

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file simulates the processes of a machine: shims and guests. Checkers check this process table,
// not the daemons' reports.
//
// A shim runs the production shim.Machine, and this file executes its outputs. A guest exists from
// its fork until its exit, which may follow a SIGKILL by up to the kill time. The shim holds the
// directory's lock, and the guest inherits it. When the shim exits for any reason, the guest gets
// SIGKILL (PDEATHSIG). The kernel's timer kills the shim exactly at its BOOTTIME deadline, even if
// the shim is paused.

// Dir is the directory of one VM on one machine, which survives a power loss.
type Dir struct {
	UID   string
	start *shim.Start
	state *shim.State // shim.json
	// suspension is what the shim has announced last, and announcedAt the BOOTTIME of that.
	suspension  shim.Suspension
	announcedAt uint64
	Exit        *shim.Exit // exit.json
	// EndedAt is when that was written, by the clock of the machine.
	EndedAt  int64
	lastBoot *logv1.BootReport // of the guest that has ended
	// startFailure is the exit of an attempt that failed before it had a shim.
	startFailure *vmm.Exit
	// From instance.json: the current lease, and a requested one. Only the shim can report which is in
	// effect.
	Lease          Lease
	nextLease      *Lease
	pendingMs      uint32 // see vmm.Report.PendingLeaseMs
	RunGeneration  uint32 // run generation of the order to start
	SpecGeneration uint32 // spec generation of that order
	Restarts       uint32 // as vmm.Report.Restarts
	StopGraceMs    uint32 // grace period of that order
	shutdown       bool   // see vmm.Report.Shutdown
	Nix            vmm.Runners
	dirRestore
	nets []*logv1.InterfaceConfig
	// Pod has the containers of the newest start, without their states; nil for another VM.
	Pod *vmm.Pod
	// devices are those of the newest start.
	devices []*logv1.Device
	// From instance.json: whether Receive started the instance, and the migration that it was handed
	// over to.
	Incoming      bool
	incomingState vmm.Incoming // the progress of the incoming migration
	HandedOver    uint64
	// mounts are the volumes that are open while the VM has a process.
	mounts []*logv1.VolumeConfig
	// From instance.json: the memory at boot, whether a balloon exists, and the last measured memory (0:
	// unknown).
	bootMiB   uint64
	Balloon   bool
	SizedBy   *blixardv1.VMSpec // the spec of the newest start
	memoryMiB uint64

	Shim          *Shim
	Guest         *Guest
	zombie        *Guest                  // dead, and not yet gone from the process table
	forks         bool                    // a process VM, which may fork
	AskedToStop   shim.Instance           // the instance that was asked to shut down
	Policy        blixardv1.RestartPolicy // of the spec that it was ordered to start with
	Unhealthy     bool                    // the newest guest was made unhealthy
	Ran           bool                    // a guest has run here
	bootID        string                  // of the machine, when it was started last; empty once its end was noticed
	TemplateStart TemplateStart
	shares        []*blixardv1.Share // host directories of the newest start
	Reason        vocab.VMReason     // why the newest guest exited, if the host can detect it
}

// dirRestore is the state of a VM's restore from a snapshot.
type dirRestore struct {
	// Restoring is the log index of an uncommitted restore, and Restored that of the last committed one.
	Restoring, Restored uint64
	replaced            []replacedFile // by Restoring
	restoredFrom        *Snapshot
	FromSnapshot        *Snapshot // the snapshot whose memory the newest attempt loads
	loader              uint64    // the daemon that loads it
	keepPaused          bool
}

func newDir(i shim.Instance) *Dir {
	return &Dir{UID: i.UID, start: &shim.Start{Instance: i}}
}

// hasIncarnation reports whether the directory belongs to an instance's incarnation.
func (d *Dir) hasIncarnation(i shim.Instance) bool {
	at := d.start.Instance
	return at.Generation == i.Generation && at.Index == i.Index
}

// HasProcess reports whether a shim, a guest or a zombie of the VM exists.
func (d *Dir) HasProcess() bool { return d.Shim != nil || d.Guest != nil || d.zombie != nil }

// Shim is the process that supervises a guest, and enforces its lease.
type Shim struct {
	Dir          *Dir
	Machine      *Machine
	pid          uint64
	Logic        shim.Machine
	Inbox        []shim.Input
	outputs      []shim.Output // of the last step, and not executed yet
	Busy         bool          // an evShim is under way
	Paused       bool
	due          bool // an evShim or evPoll arrived during the pause
	poll         shim.Output
	pollCount    uint64
	Timer        uint64 // 0: off
	armCount     uint64
	SawExtension bool  // the shim has read a deadline later than its timer
	wall         int64 // for a mutant: how wrong the wall clock was when it was armed
	// The daemon and the action that wait for the VM to start.
	startedBy uint64
	starting  uint64
}

// Guest is the process of a hypervisor, with the guest in it.
type Guest struct {
	Dir             *Dir
	Machine         *Machine
	pid             uint64
	Instance        shim.Instance
	Runner          string // the Nix store path that it was started with
	Nets            []*logv1.InterfaceConfig
	Devices         []*logv1.Device
	Mounts          []*logv1.VolumeConfig
	Ready           bool
	ignoresShutdown bool
	Dying           bool
	Exits           bool // its exit is scheduled
	Paused          bool
	DiskFull        bool   // it is paused because its host's disk is full
	overdue         func() // an event that is deferred until the guest resumes
	Orphan          bool   // the guest has survived its shim
	status          shim.Status
	ForkedAt        int64
	guestHealth
	guestFreezer
	guestBoot
	guestAgent
	ReadyAt        int64 // when it was up, by the clock of its machine
	pausedAt       int64
	AwaitsResume   bool   // has loaded a snapshot's memory, but not resumed yet
	snapshotMemory uint64 // that memory

	BootMiB, MemoryMiB    uint64 // memory at boot, and after ballooning
	Greedy                bool   // ignores its balloon
	UsedMiB, sustainedMiB uint64 // on its host: see memory.go

	awaitsTemplate, FromTemplate, NeedsIdentity bool // waits for its template; has resumed from it; has not received its identity since

	SharesLost bool // its virtiofsd has exited
	Shares     []*blixardv1.Share

	// Live migration: see migrate.go.
	Memory     uint64 // identifies the boot that this memory comes from
	Incoming   vmm.Incoming
	transfer   *Transfer // the incoming stream
	MigratedIn bool      // it was started by Receive
	Halted     bool      // stopped for the last piece of a migration
	haltedAt   int64
	Outgoing   *Transfer
}

// spawnShim starts a shim in a directory.
func (m *Machine) spawnShim(d *Dir, by, order uint64) {
	if d.Shim != nil {
		panic("sim: spawn in a directory whose lock is held")
	}
	s := &Shim{Dir: d, Machine: m, pid: m.nextPID(), startedBy: by, starting: order}
	d.Shim = s
	m.w.TraceText(m, fmt.Sprintf("shim of %s is spawned", d.start.Instance))
	s.queueInput(shim.Input{Kind: shim.Begin})
}

func (s *Shim) queueInput(in shim.Input) {
	s.Inbox = append(s.Inbox, in)
	s.scheduleStep()
}

// scheduleStep schedules the shim's next input after a short delay, in which faults can occur.
func (s *Shim) scheduleStep() {
	if s.Busy || len(s.Inbox)+len(s.outputs) == 0 {
		return
	}
	s.Busy = true
	after := chance.Uniform(s.Machine.Rand, 10*time.Microsecond, 3*time.Millisecond)
	if slow, ok := s.Machine.w.DrawFailpoint("ShimSlow", s.Machine.Place(), s.Machine.w.Rates.ShimSlow, 100*time.Millisecond, 20*time.Second); ok {
		after = int64(slow)
	}
	s.Machine.w.push(queued{at: s.Machine.w.Now + after, kind: evShim, m: s.Machine, owner: s.pid, ref: s})
}

// stepMachine passes the next input to the shim, or continues with the outputs of the last one.
func (s *Shim) stepMachine() {
	if s.Paused {
		s.due = true
		return
	}
	s.Busy = false

	hasStalled := len(s.outputs) > 0
	if !hasStalled {
		if len(s.Inbox) == 0 {
			return
		}
		in := s.Inbox[0]
		s.Inbox = s.Inbox[1:]
		s.Machine.w.trace.AddString(string(in.Kind))
		Emit(s.Machine.w, ShimStepping{s, in})
		s.outputs = s.Logic.Step(uint64(s.Machine.BootTime()), in)
	}

	// An output may queue an input, which must wait for the remaining outputs.
	s.Busy = true
	for len(s.outputs) > 0 {
		out := s.outputs[0]
		if !hasStalled && s.mayStallBefore(out) {
			s.scheduleOutputs()
			return
		}
		hasStalled = false
		s.outputs = s.outputs[1:]

		p := crashpoint.Shim[out.Kind]
		if s.crashesAt(p.Before) {
			return
		}
		s.executeOutput(out)
		if s.Dir.Shim != s || s.crashesAt(p.After) {
			return
		}
	}
	s.Busy = false
	s.scheduleStep()
}

func (s *Shim) executeOutput(out shim.Output) {
	m := s.Machine
	w := s.Machine.w
	d := s.Dir
	switch out.Kind {
	case shim.Lock:
		s.queueInput(shim.Input{Kind: shim.Locked, Held: d.Guest != nil || d.zombie != nil})
	case shim.Load:
		d.Exit = nil
		d.state = nil
		s.queueInput(shim.Input{Kind: shim.Loaded, Start: *d.start, Boot: m.BootID})
	case shim.Read:
		if out.At == 0 {
			s.queueInput(s.readPage(out.Path))
			return
		}
		s.poll = out
		s.pollCount++
		at := max(w.Now, m.Clock.RealTimeOf(int64(out.At))) // the shim may have stalled since its step
		w.push(queued{at: at, kind: evPoll, m: m, owner: s.pid, n: s.pollCount, ref: s})
	case shim.Arm:
		s.armTimer(out.Deadline)
	case shim.Fork:
		s.forkGuest()
	case shim.Freeze:
		s.freezeGuest()
	case shim.Thaw:
		s.thawGuest()
	case shim.Announce:
		d.suspension = s.Logic.Suspension
		d.announcedAt = uint64(m.BootTime())
		m.NotifyChange(d)
	case shim.Publish:
		st := s.Logic.State()
		d.state = &st
		if d.Guest == nil || !d.Guest.awaitsTemplate {
			s.reportStart("")
		}
		m.NotifyChange(d)
	case shim.Signal:
		s.signalGuest(out.Signal)
	case shim.Sweep:
		s.queueInput(shim.Input{Kind: shim.Swept, Status: s.Logic.Status})
	case shim.Record:
		d.EndedAt = m.BootTime()
		d.Exit = out.Exit
		if d.TemplateStart.loading != nil && (d.Exit.Reason == shim.ReasonExited || d.Exit.Reason == shim.ReasonSignaled) {
			d.Reason = vocab.Interrupted // its guest has not run
		}
		Emit(w, ExitRecorded{d})
	case shim.Reply:
		m.shimReply(s, out)
	case shim.Die:
		w.TraceText(m, fmt.Sprintf("shim of %s kills itself", d.UID))
		s.Kill()
	case shim.End:
		if d.Guest != nil {
			w.FailRun("a shim outlives its VM", "%s: shim of %s ends", m.Name, d.UID)
		}
		why := fmt.Sprintf("shim ended with code %d", out.Code)
		if d.Exit != nil && d.Exit.Error != "" {
			why = d.Exit.Error
		}
		d.Shim = nil
		s.reportStart(why)
		m.NotifyChange(d)
	}
}

// reportStart finishes the action that started this shim, at most once.
func (s *Shim) reportStart(err string) {
	d := s.Machine.Daemon
	if s.starting == 0 {
		return
	}
	order := s.starting
	s.starting = 0
	if d != nil && d.PID == s.startedBy {
		d.finishAction(s.Dir.UID, order, err)
	}
}

func (s *Shim) readPage(path string) shim.Input {
	in := shim.Input{Kind: shim.Paged, Path: path}
	if s.Logic.Phase == shim.Suspended {
		dir, _ := s.Machine.Dirs.Get(s.Dir.UID)
		in.DirGone = dir != s.Dir
	}

	if p := s.Machine.Pages[path]; p != nil {
		in.Page = *p
		if s.Logic.Phase == shim.Running && s.Logic.Change == nil && path == s.Logic.Path && p.Host == s.Logic.Host && p.Deadline > s.Timer {
			s.SawExtension = true
		}
	} else {
		in.Err = "no page " + path
	}
	return in
}

func (s *Shim) finishPoll(n uint64) {
	if n != s.pollCount {
		return
	}
	if s.Paused {
		s.due = true
		return
	}
	path := s.poll.Path
	s.poll = shim.Output{}
	s.queueInput(s.readPage(path))
}

func (s *Shim) armTimer(deadline uint64) {
	s.Timer = deadline
	s.wall = s.Machine.Clock.Wall
	s.SawExtension = false
	s.armCount++
	Emit(s.Machine.w, TimerSet{s})
	s.queueInput(shim.Input{Kind: shim.Armed, Deadline: deadline})
	if deadline != 0 && !mutant.On("NoTimer") {
		at := max(s.Machine.w.Now, s.Machine.Clock.RealTimeOf(int64(deadline)))
		s.Machine.w.push(queued{at: at, kind: evTimer, m: s.Machine, owner: s.pid, n: s.armCount, ref: s})
	}
}

// fireTimer kills the shim, unless its timer was armed again.
func (s *Shim) fireTimer(n uint64) {
	if n != s.armCount {
		return
	}
	if back := s.wall - s.Machine.Clock.Wall; back > 0 && mutant.On("WallTimer") {
		s.wall = s.Machine.Clock.Wall
		s.Machine.w.push(queued{at: s.Machine.w.Now + back, kind: evTimer, m: s.Machine, owner: s.pid, n: s.armCount, ref: s})
		return
	}
	s.Machine.w.TraceText(s.Machine, fmt.Sprintf("deadline of %s: the kernel kills its shim", s.Dir.UID))
	s.Machine.w.CountEvent("Lapse")
	Emit(s.Machine.w, TimerExpired{s})
	s.Kill()
}

func (s *Shim) forkGuest() {
	m := s.Machine
	w := s.Machine.w
	here := s.Machine.Place()
	if _, fails := w.DrawFailpoint("ForkFails", here, w.Rates.ForkFails, 0, 0); fails {
		s.queueInput(shim.Input{Kind: shim.Forked, Err: "exec format error"})
		return
	}
	g := &Guest{
		Dir: s.Dir, Machine: m, pid: m.nextPID(), Instance: s.Dir.start.Instance, Runner: s.Dir.Nix.Booted, Nets: s.Dir.nets,
		Devices: s.Dir.devices, Mounts: s.Dir.mounts, BootMiB: s.Dir.bootMiB, MemoryMiB: s.Dir.bootMiB, Shares: s.Dir.shares, ForkedAt: w.Now,
	}
	s.Dir.Guest = g
	s.Dir.Unhealthy = false
	s.Dir.Ran = true
	m.Guests = append(m.Guests, g)
	g.expectBootReport()
	g.startAgent()
	if s.Dir.TemplateStart.loading != nil {
		g.startBootLoad()
		s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.pid)})
		return
	}
	if s.Dir.Incoming {
		w.TraceText(m, fmt.Sprintf("VM %s waits for its guest", g.Instance))
		g.MigratedIn = true
		Emit(w, RootsChanged{m})
		g.startListening()
		s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.pid)})
		return
	}
	w.memories++
	g.Memory = w.memories
	w.RunningGuests[g.Instance.UID] = append(w.RunningGuests[g.Instance.UID], g)
	w.TraceText(m, fmt.Sprintf("VM %s runs", g.Instance))
	Emit(w, GuestStarted{g})
	Emit(w, RootsChanged{m})
	_, g.ignoresShutdown = w.DrawFailpoint("Deaf", here, w.Rates.Deaf, 0, 0)
	if s.Dir.Balloon {
		_, g.Greedy = w.DrawFailpoint("Greedy", here, w.Rates.Greedy, 0, 0)
	}
	if _, hangs := w.DrawFailpoint("BootHangs", here, w.Rates.BootHangs, 0, 0); len(g.Shares) > 0 && !g.startVirtiofsd() {
		// Without virtiofsd, the guest never boots.
	} else if s.Dir.FromSnapshot != nil {
		g.startLoad()
	} else if !hangs {
		g.scheduleBoot()
	}
	s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.pid)})
}

// scheduleBoot schedules the guest's readiness, or an early exit.
func (g *Guest) scheduleBoot() {
	m := g.Machine
	w := g.Machine.w
	if early, ok := w.DrawFailpoint("EarlyExit", m.Place(), w.Rates.EarlyExit, 0, 2*time.Second); ok {
		g.exitIn(int64(early))
		return
	}
	up := chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second)
	if slow, ok := w.DrawFailpoint("BootSlow", m.Place(), w.Rates.BootSlow, 5*time.Second, 30*time.Second); ok {
		up = int64(slow)
	}
	w.push(queued{at: w.Now + up, kind: evReady, m: m, owner: g.pid, ref: g})
	if late, ok := w.DrawFailpoint("LateExit", m.Place(), w.Rates.LateExit, 0, 30*time.Second); ok {
		g.exitIn(up + int64(late))
	}
}

func (g *Guest) exitIn(after int64) {
	g.Exits = true
	code := uint64(g.Machine.Rand.IntN(2))
	g.Machine.w.push(queued{at: g.Machine.w.Now + after, kind: evExit, m: g.Machine, owner: g.pid, n: code, ref: g})
}

func (s *Shim) signalGuest(n int) {
	g := s.Dir.Guest
	switch {
	case g == nil:
	case n == 9:
		g.kill()
	case !g.ignoresShutdown:
		s.Dir.AskedToStop = g.Instance
		g.exitIn(chance.Uniform(s.Machine.Rand, 10*time.Millisecond, 3*time.Second))
	}
}

// Kill ends the shim at once; the kernel then kills its guest.
func (s *Shim) Kill() {
	if s.Dir.Shim != s {
		return
	}
	s.Dir.Shim = nil
	s.reportStart("the shim was killed")
	if g := s.Dir.Guest; g != nil && !mutant.On("OutlivesItsShim") && !g.becomesOrphan() {
		g.kill()
	}
	s.Machine.NotifyChange(s.Dir)
}

// Resume continues a paused shim.
func (s *Shim) Resume() {
	if !s.Paused {
		return
	}
	s.Paused = false
	if s.poll.Path != "" && s.poll.At <= uint64(s.Machine.BootTime()) {
		s.finishPoll(s.pollCount)
	}
	if s.due {
		s.due = false
		s.Busy = false
		s.scheduleStep()
	}
}

// becomesOrphan decides whether a guest survives its shim. Only a process VM on a host without a
// namespace for it can, and such VMs have no short lease.
func (g *Guest) becomesOrphan() bool {
	if !g.Dir.forks || g.Machine.HoldsForks() || g.Machine.CloneOf != nil {
		return false
	}
	_, g.Orphan = g.Machine.w.DrawFailpoint("Orphan", g.Machine.Place(), g.Machine.w.Rates.Orphan, 0, 0)
	return g.Orphan
}

// Pause stops the guest, and defers its exit until it resumes.
func (g *Guest) Pause() {
	g.DiskFull = false
	if !g.Paused {
		g.Paused = true
		g.pausedAt = g.Machine.w.Now
	}
}

// Resume continues a paused guest.
func (g *Guest) Resume() {
	if !g.Paused {
		return
	}
	if g.AwaitsResume {
		g.Dir.commitRestore(g.Machine.w, g.Machine)
		g.AwaitsResume = false
	}
	g.Paused = false
	g.DiskFull = false
	if !g.Halted {
		g.runOverdue()
	}
}

// handleExit makes the guest exit by itself, or defers that while it is paused or halted.
func (g *Guest) handleExit(code int) {
	if code == shim.StepFailed { // virtiofsd exits even while the guest is paused
		g.handleShareLoss()
		return
	}
	if g.Paused || g.Halted {
		g.overdue = func() { g.exitIn(chance.Uniform(g.Machine.Rand, time.Millisecond, time.Second)) }
		return
	}
	g.TerminateWith(shim.Status{Code: code})
}

// kill simulates SIGKILL: the guest exits within the kill time.
func (g *Guest) kill() {
	if g.Dying {
		return
	}
	g.Dying = true
	w := g.Machine.w
	after := chance.Uniform(g.Machine.Rand, 100*time.Microsecond, 50*time.Millisecond)
	if slow, ok := w.DrawFailpoint("SlowKill", g.Machine.Place(), w.Rates.SlowKill, 0, w.SlowestKill); ok {
		after = int64(min(slow, w.SlowestKill))
	}
	w.push(queued{at: w.Now + after, kind: evDead, m: g.Machine, owner: g.pid, n: 9, ref: g})
}

// TerminateWith ends the guest's process with a status. A zombie may remain for a while.
func (g *Guest) TerminateWith(st shim.Status) {
	d := g.Dir
	if d.Guest != g {
		return
	}
	g.flushDisks()
	g.Machine.undoRestore(d)
	d.Guest = nil
	d.lastBoot = g.recordedBoot
	g.Machine.Guests = slices.DeleteFunc(g.Machine.Guests, func(o *Guest) bool { return o == g })
	g.Machine.w.removeRunning(g)
	g.Machine.w.TraceText(g.Machine, fmt.Sprintf("VM %s is gone, code %d, signal %d", g.Instance, st.Code, st.Signal))
	g.status = st
	if stays, ok := g.Machine.w.DrawFailpoint("Zombie", g.Machine.Place(), g.Machine.w.Rates.Zombie, 0, time.Minute); ok {
		d.zombie = g
		g.Machine.w.push(queued{at: g.Machine.w.Now + int64(stays), kind: evReap, m: g.Machine, owner: g.pid, ref: g})
		return
	}
	g.reapProcess()
}

// reapProcess removes the exited guest from the process table, and notifies its shim.
func (g *Guest) reapProcess() {
	d := g.Dir
	d.zombie = nil
	if len(d.mounts) > 0 && g.Machine.Daemon != nil { // its volumes can now be grown or removed
		g.Machine.Daemon.ScheduleReconcile(chance.Uniform(g.Machine.Rand, time.Millisecond, 5*time.Second))
	}
	if s := d.Shim; s != nil {
		s.Logic.Status = g.status
		s.queueInput(shim.Input{Kind: shim.Exited})
	}
	g.Machine.NotifyChange(d)
}
