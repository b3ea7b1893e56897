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
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file simulates the processes of a machine: shims and guests. Checkers check this process table,
// not the daemons' reports.
//
// A shim runs the production shim.StateMachine, and this file executes its outputs. A guest exists from
// its fork until its exit, which may follow a SIGKILL by up to the kill time. The shim holds the
// directory's lock, and the guest inherits it. When the shim exits for any reason, the guest gets
// SIGKILL (PDEATHSIG). The kernel's timer kills the shim exactly at its BOOTTIME deadline, even if
// the shim is paused.

const (
	sigkill = 9
	// killedCode is the exit code of a process that SIGKILL has ended.
	killedCode = 128 + sigkill
)

// Dir is the directory of one VM on one machine, which survives a power loss.
type Dir struct {
	UID   string
	start *shim.Start
	state *shim.State // shim.json
	// suspension is what the shim has announced last, and announcedAt the BOOTTIME of that.
	suspension  shim.Suspension
	announcedAt uint64

	Exit *shim.Exit // exit.json
	// EndedAt is when that was written, by the clock of the machine.
	EndedAt  int64
	lastBoot *logv1.BootReport // of the guest that has ended
	dirRecord

	Nix          vmm.Runners
	isBuildWiped bool   // a fault has deleted the store since the last build
	SwitchError  string // as in vmm.Report
	dirRestore
	dirKernel
	nets []*logv1.InterfaceConfig
	// Pod has the containers of the newest start, without their states; nil for another VM.
	Pod *vmm.Pod
	// devices are those of the newest start.
	devices []*logv1.Device

	awaitsGuest   bool         // the newest start was a Receive
	incomingState vmm.Incoming // the progress of the incoming migration
	isUnexamined  bool         // a new daemon has not asked the hypervisor for that progress yet

	// mounts are the volumes that are open while the VM has a process.
	mounts []*logv1.VolumeConfig
	// volumes are the same for the store, and leaving those of an offline move. They survive the loss of the record.
	volumes, leaving []storage.OpenVolume
	// spec is that of the newest start.
	spec *blixardv1.VMSpec

	// From instance.json: the memory at boot, whether a balloon exists, and the last measured memory (0:
	// unknown).
	bootMiB   uint64
	Balloon   bool
	SizedBy   *blixardv1.VMSpec // the spec of the newest start
	memoryMiB uint64

	Shim          *Shim
	SpawnedAt     int64 // when the newest shim was started, by the clock of the machine
	Guest         *Guest
	zombie        *Guest                  // dead, and not yet gone from the process table
	forks         bool                    // a process VM, which may fork
	AskedToStop   shim.Instance           // the instance that was asked to shut down
	Policy        blixardv1.RestartPolicy // of the spec in its Start action
	Unhealthy     bool                    // the newest guest was made unhealthy
	TemplateStart TemplateStart
	shares        []*blixardv1.Share // host directories of the newest start
	Reason        vocab.VMReason     // why the newest guest exited, if the host can detect it
}

// dirRestore is the state of a VM's restore from a snapshot.
type dirRestore struct {
	restoredFrom *Snapshot
	FromSnapshot *Snapshot // the snapshot whose memory the newest attempt loads
	loader       uint64    // the daemon that loads it
	keepPaused   bool
}

func newDir(i shim.Instance) *Dir {
	dir := &Dir{UID: i.UID, start: &shim.Start{}}
	dir.Record = vmrecord.Unstarted(i)
	return dir
}

// HasProcess reports whether a shim, a guest or a zombie of the VM exists.
func (d *Dir) HasProcess() bool { return d.Shim != nil || d.Guest != nil || d.zombie != nil }

// liveGuest returns the guest of an instance, or nil if it is absent or dying. The directory may be nil.
func (d *Dir) liveGuest(instance shim.Instance) *Guest {
	if d == nil || d.Guest == nil {
		return nil
	}
	if d.Guest.Dying || d.Guest.Instance != instance {
		return nil
	}
	return d.Guest
}

// Shim is the process that supervises a guest, and enforces its lease.
type Shim struct {
	Dir     *Dir
	Machine *Machine
	pid     uint64

	Logic   shim.StateMachine
	Inbox   []shim.Input
	outputs []shim.Output // of the last step, and not executed yet
	Busy    bool          // an evShim is under way
	Paused  bool
	due     bool // an evShim or evPoll arrived during the pause

	poll         shim.Output
	pollCount    uint64
	Timer        uint64 // 0: off
	armCount     uint64
	SawExtension bool // the shim has read a deadline later than its timer

	// The daemon and the action that wait for the VM to start.
	startedBy uint64
	starting  uint64
}

// Guest is the process of a hypervisor, with the guest in it.
type Guest struct {
	Dir      *Dir
	Machine  *Machine
	pid      uint64
	Instance shim.Instance
	Runner   string // the Nix store path that it was started with
	Nets     []*logv1.InterfaceConfig
	Devices  []*logv1.Device
	Mounts   []*logv1.VolumeConfig
	Spec     *blixardv1.VMSpec

	Ready           bool
	ignoresShutdown bool
	Dying           bool
	Exits           bool // its exit is scheduled
	Paused          bool
	DiskFull        bool   // it is paused because its host's disk is full
	overdue         func() // an event that is deferred until the guest resumes
	ShutdownAt      int64  // the real time of the first shutdown that its machine has begun since the fork, or 0
	Orphan          bool   // the guest has survived its shim
	status          shim.Status
	ForkedAt        int64

	guestHealth
	guestFreezer
	guestBoot
	guestSwitch
	guestAgent

	ReadyAt        int64 // when it was up, by the clock of its machine
	pausedAt       int64
	AwaitsResume   bool   // has loaded a snapshot's memory, but not resumed yet
	snapshotMemory uint64 // that memory

	BootMiB, MemoryMiB    uint64 // memory at boot, and after ballooning
	Greedy                bool   // ignores its balloon
	UsedMiB, sustainedMiB uint64 // on its host: see memory.go

	awaitsTemplate bool // waits for its template
	FromTemplate   bool // has resumed from it
	NeedsIdentity  bool // has not received its identity since

	neverBoots bool // its virtiofsd has not started, so it executes nothing
	SharesLost bool // its virtiofsd has exited
	Shares     []*blixardv1.Share

	// Live migration: see migrate.go.
	Memory     uint64 // identifies the boot that this memory comes from
	Incoming   vmm.Incoming
	transfer   *Transfer // the incoming stream
	MigratedIn bool      // it was started by Receive
	Halted     bool      // stopped for the last piece of a migration
	haltedAt   int64
	HasLeft    bool // the target of that migration may run it
	Outgoing   *Transfer
}

// isAlive reports whether the guest has neither ended nor been killed.
func (g *Guest) isAlive() bool { return g.Dir.Guest == g && !g.Dying }

// scheduleAt schedules an event that is dropped if the guest is gone before it.
func (g *Guest) scheduleAt(at int64, event queued) {
	event.at = at
	event.m = g.Machine
	event.owner = g.pid
	event.ref = g
	g.Machine.w.push(event)
}

// scheduleAt schedules an event that is dropped if the shim ends before it.
func (s *Shim) scheduleAt(at int64, event queued) {
	event.at = at
	event.m = s.Machine
	event.owner = s.pid
	event.ref = s
	s.Machine.w.push(event)
}

// spawnShim starts a shim in a directory, for an action of a daemon.
func (m *Machine) spawnShim(dir *Dir, daemonPID, actionID uint64) {
	if dir.Shim != nil {
		panic("sim: spawn in a directory whose lock is held")
	}

	dir.isAlive = true
	dir.hasStartFile = true
	dir.SpawnedAt = m.BootTime()
	dir.Shim = &Shim{
		Dir:       dir,
		Machine:   m,
		pid:       m.nextPID(),
		startedBy: daemonPID,
		starting:  actionID,
	}
	m.w.TraceText(m, fmt.Sprintf("shim of %s is spawned", dir.start.Instance))
	dir.Shim.queueInput(shim.Input{Kind: shim.Begin})
}

func (s *Shim) queueInput(in shim.Input) {
	s.Inbox = append(s.Inbox, in)
	s.scheduleStep()
}

// scheduleStep schedules the shim's next input after a short delay, in which faults can occur.
func (s *Shim) scheduleStep() {
	hasWork := len(s.Inbox) > 0 || len(s.outputs) > 0
	if s.Busy || !hasWork {
		return
	}
	s.Busy = true

	m := s.Machine
	w := m.w
	after := chance.Uniform(m.Rand, 10*time.Microsecond, 3*time.Millisecond)
	if slow, ok := w.DrawFailpoint("ShimSlow", m.Place(), w.Rates.ShimSlow, 100*time.Millisecond, 20*time.Second); ok {
		after = int64(slow)
	}
	s.scheduleAt(w.Now+after, queued{kind: evShim})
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

		point := crashpoint.Shim[out.Kind]
		if s.crashesAt(point.Before) {
			return
		}
		s.executeOutput(out)
		if s.Dir.Shim != s || s.crashesAt(point.After) {
			return
		}
	}
	s.Busy = false
	s.scheduleStep()
}

func (s *Shim) executeOutput(out shim.Output) {
	m := s.Machine
	dir := s.Dir
	switch out.Kind {
	case shim.Lock:
		s.queueInput(shim.Input{Kind: shim.Locked, Held: dir.Guest != nil || dir.zombie != nil})
	case shim.Load:
		dir.Exit = nil
		dir.state = nil
		s.queueInput(shim.Input{Kind: shim.Loaded, Start: *dir.start, Boot: m.BootID})
	case shim.Read:
		s.startRead(out)
	case shim.Arm:
		s.armTimer(out.Deadline)
	case shim.Fork:
		s.forkGuest()
	case shim.Freeze:
		s.freezeGuest()
	case shim.Thaw:
		s.thawGuest()
	case shim.Announce:
		dir.suspension = s.Logic.Suspension
		dir.announcedAt = uint64(m.BootTime())
		m.NotifyChange(dir)
	case shim.Publish:
		s.publishState()
	case shim.Signal:
		s.signalGuest(out.Signal)
	case shim.Sweep:
		s.queueInput(shim.Input{Kind: shim.Swept, Status: s.Logic.Status})
	case shim.Record:
		s.recordExit(out.Exit)
	case shim.Reply:
		m.shimReply(s, out)
	case shim.Die:
		m.w.TraceText(m, fmt.Sprintf("shim of %s kills itself", dir.UID))
		s.Kill()
	case shim.End:
		s.end(out.Code)
	}
}

// startRead reads a lease page now, or at the time that the output names.
func (s *Shim) startRead(out shim.Output) {
	if out.At == 0 {
		s.queueInput(s.readPage(out.Path))
		return
	}

	m := s.Machine
	s.poll = out
	s.pollCount++
	at := max(m.w.Now, m.Clock.RealTimeOf(int64(out.At))) // the shim may have stalled since its step
	s.scheduleAt(at, queued{kind: evPoll, n: s.pollCount})
}

// publishState writes shim.json. That completes the start, unless the guest has yet to load its template.
func (s *Shim) publishState() {
	dir := s.Dir
	state := s.Logic.State()
	dir.state = &state

	if dir.Guest == nil || !dir.Guest.awaitsTemplate {
		s.reportStart("")
	}
	s.Machine.NotifyChange(dir)
}

// recordExit writes exit.json.
func (s *Shim) recordExit(exit *shim.Exit) {
	dir := s.Dir
	dir.EndedAt = s.Machine.BootTime()
	dir.Exit = exit

	wasLoading := dir.TemplateStart.loading != nil
	if wasLoading && (exit.Reason == shim.ReasonExited || exit.Reason == shim.ReasonSignaled) {
		dir.Reason = vocab.Interrupted // its guest has not run
	}
	Emit(s.Machine.w, ExitRecorded{dir})
}

// end lets the shim exit by itself. A start that still waits for it fails.
func (s *Shim) end(code int) {
	m := s.Machine
	dir := s.Dir
	if dir.Guest != nil {
		m.w.FailRun("a shim outlives its VM", "%s: shim of %s ends", m.Name, dir.UID)
	}

	why := fmt.Sprintf("shim ended with code %d", code)
	if dir.Exit != nil && dir.Exit.Error != "" {
		why = dir.Exit.Error
	}

	dir.Shim = nil
	s.reportStart(why)
	m.NotifyChange(dir)
}

// reportStart finishes the action that started this shim, at most once.
func (s *Shim) reportStart(err string) {
	actionID := s.starting
	if actionID == 0 {
		return
	}

	s.starting = 0
	if s.Machine.runsDaemon(s.startedBy) {
		s.Machine.Daemon.finishAction(s.Dir.UID, actionID, err)
	}
}

// runsDaemon reports whether the daemon with this PID still exists.
func (m *Machine) runsDaemon(pid uint64) bool { return m.Daemon != nil && m.Daemon.PID == pid }

// standsStill reports whether the daemon is paused, or its machine is asleep.
func (d *Daemon) standsStill() bool { return d.Paused || d.Machine.IsAsleep() }

func (s *Shim) readPage(path string) shim.Input {
	in := shim.Input{Kind: shim.Paged, Path: path}
	if s.Logic.Phase == shim.Suspended {
		dir, _ := s.Machine.Dirs.Get(s.Dir.UID)
		in.DirGone = dir != s.Dir || dir.isRunDirLost
	}

	page := s.Machine.Pages[path]
	if page == nil {
		in.Err = "no page " + path
		return in
	}
	in.Page = *page

	isSteady := s.Logic.Phase == shim.Running && s.Logic.Change == nil
	isOwnPage := path == s.Logic.Path && page.Host == s.Logic.Host
	if isSteady && isOwnPage && page.Deadline > s.Timer {
		s.SawExtension = true
	}
	return in
}

// finishPoll does the nth delayed read of a page, unless a later one has replaced it.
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

// armTimer sets the kernel's timer to a BOOTTIME, or with 0 turns it off.
func (s *Shim) armTimer(deadline uint64) {
	m := s.Machine
	s.Timer = deadline
	s.SawExtension = false
	s.armCount++

	Emit(m.w, TimerSet{s})
	s.queueInput(shim.Input{Kind: shim.Armed, Deadline: deadline})

	if deadline != 0 && !mutant.On("NoTimer") {
		at := max(m.w.Now, m.Clock.RealTimeOf(int64(deadline)))
		s.scheduleAt(at, queued{kind: evTimer, n: s.armCount})
	}
}

// fireTimer kills the shim, unless its timer was armed again.
func (s *Shim) fireTimer(armCount uint64) {
	if armCount != s.armCount {
		return
	}

	m := s.Machine
	w := m.w

	w.TraceText(m, fmt.Sprintf("deadline of %s: the kernel kills its shim", s.Dir.UID))
	w.CountEvent("Lapse")
	Emit(w, TimerExpired{s})
	s.Kill()
}

// forkGuest starts the hypervisor. Its guest runs at once, unless it comes from a template or from another host.
func (s *Shim) forkGuest() {
	m := s.Machine
	w := m.w
	if _, fails := w.DrawFailpoint("ForkFails", m.Place(), w.Rates.ForkFails, 0, 0); fails {
		s.queueInput(shim.Input{Kind: shim.Forked, Err: "exec format error"})
		return
	}

	guest := m.addGuest(s.Dir)
	guest.expectBootReport()
	guest.startAgent()
	guest.drawRunDirLoss()

	switch {
	case s.Dir.TemplateStart.loading != nil:
		guest.startBootLoad()
	case s.Dir.awaitsGuest:
		w.TraceText(m, fmt.Sprintf("VM %s waits for its guest", guest.Instance))
		guest.MigratedIn = true
		Emit(w, RootsChanged{m})
		guest.startListening()
	default:
		guest.startRunning()
	}
	s.queueInput(shim.Input{Kind: shim.Forked, PID: int(guest.pid)})
}

// addGuest puts the guest of a directory's newest attempt into the process table.
func (m *Machine) addGuest(dir *Dir) *Guest {
	guest := &Guest{
		Dir:       dir,
		Machine:   m,
		pid:       m.nextPID(),
		Instance:  dir.start.Instance,
		Runner:    dir.Nix.Booted,
		Nets:      dir.nets,
		Devices:   dir.devices,
		Mounts:    dir.mounts,
		Spec:      dir.spec,
		BootMiB:   dir.bootMiB,
		MemoryMiB: dir.bootMiB,
		Shares:    dir.shares,
		ForkedAt:  m.w.Now,
	}

	dir.Guest = guest
	dir.Unhealthy = false
	m.Guests = append(m.Guests, guest)
	return guest
}

// startRunning draws the faults of a new guest, and has it boot or load a snapshot.
func (g *Guest) startRunning() {
	m := g.Machine
	w := m.w
	if len(g.Shares) > 0 && !g.startVirtiofsd() {
		g.neverBoots = true
		Emit(w, RootsChanged{m})
		return
	}

	g.Memory = w.nextMemory()
	w.addRunning(g)
	w.TraceText(m, fmt.Sprintf("VM %s runs", g.Instance))
	Emit(w, GuestStarted{g})
	Emit(w, RootsChanged{m})

	_, g.ignoresShutdown = w.DrawFailpoint("Deaf", m.Place(), w.Rates.Deaf, 0, 0)
	if g.Dir.Balloon {
		_, g.Greedy = w.DrawFailpoint("Greedy", m.Place(), w.Rates.Greedy, 0, 0)
	}
	_, bootHangs := w.DrawFailpoint("BootHangs", m.Place(), w.Rates.BootHangs, 0, 0)

	switch {
	case g.Dir.FromSnapshot != nil:
		g.startLoad()
	case !bootHangs:
		g.scheduleBoot()
	}
}

// nextMemory returns the Guest.Memory of a new boot.
func (w *World) nextMemory() uint64 {
	w.memories++
	return w.memories
}

func (w *World) addRunning(g *Guest) {
	uid := g.Instance.UID
	w.RunningGuests[uid] = append(w.RunningGuests[uid], g)
}

// scheduleBoot schedules the guest's readiness, or an early exit.
func (g *Guest) scheduleBoot() {
	m := g.Machine
	w := m.w
	if panics := g.drawKernelFaults(); panics {
		return
	}
	if early, ok := w.DrawFailpoint("EarlyExit", m.Place(), w.Rates.EarlyExit, 0, 2*time.Second); ok {
		g.exitIn(int64(early))
		return
	}

	bootTime := chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second)
	if slow, ok := w.DrawFailpoint("BootSlow", m.Place(), w.Rates.BootSlow, 5*time.Second, 30*time.Second); ok {
		bootTime = int64(slow)
	}
	g.scheduleAt(w.Now+bootTime, queued{kind: evReady})

	if late, ok := w.DrawFailpoint("LateExit", m.Place(), w.Rates.LateExit, 0, 30*time.Second); ok {
		g.exitIn(bootTime + int64(late))
	}
}

// exitIn schedules the guest's own exit, with the code 0 or 1.
func (g *Guest) exitIn(after int64) {
	g.Exits = true
	code := uint64(g.Machine.Rand.IntN(2))
	g.scheduleAt(g.Machine.w.Now+after, queued{kind: evExit, n: code})
}

func (s *Shim) signalGuest(signal int) {
	g := s.Dir.Guest
	switch {
	case g == nil:
	case signal == sigkill:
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

	isPollOverdue := s.poll.Path != "" && s.poll.At <= uint64(s.Machine.BootTime())
	if isPollOverdue {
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
		if d := g.Machine.Executor(); d == nil || d.commitRestore(g.Dir) != nil {
			return
		}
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
	g.scheduleAt(w.Now+after, queued{kind: evDead, n: sigkill})
}

// TerminateWith ends the guest's process with a status. A zombie may remain for a while.
func (g *Guest) TerminateWith(status shim.Status) {
	m := g.Machine
	w := m.w
	dir := g.Dir
	if dir.Guest != g {
		return
	}

	g.flushDisks()
	dir.Guest = nil
	dir.lastBoot = g.recordedBoot
	m.Guests = slices.DeleteFunc(m.Guests, func(other *Guest) bool { return other == g })
	w.removeRunning(g)
	w.TraceText(m, fmt.Sprintf("VM %s is gone, code %d, signal %d", g.Instance, status.Code, status.Signal))
	g.status = status

	if stays, ok := w.DrawFailpoint("Zombie", m.Place(), w.Rates.Zombie, 0, time.Minute); ok {
		dir.zombie = g
		g.scheduleAt(w.Now+int64(stays), queued{kind: evReap})
		return
	}
	g.reapProcess()
}

// reapProcess removes the exited guest from the process table, and notifies its shim.
func (g *Guest) reapProcess() {
	dir := g.Dir
	dir.zombie = nil
	if dir.Shim != nil && dir.isRunDirLost { // the shim can't record the exit
		dir.Shim.Kill()
	}
	if s := dir.Shim; s != nil {
		s.Logic.Status = g.status
		s.queueInput(shim.Input{Kind: shim.Exited})
	}
	g.Machine.NotifyChange(dir)
}
