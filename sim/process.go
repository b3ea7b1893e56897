package sim

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file simulates the processes of a machine: shims and guests. Judges check this process table,
// not the daemons' reports.
//
// A shim runs the production shim.Machine, and this file executes its outputs. A guest exists from
// its fork until its exit, which may follow a SIGKILL by up to the kill time. The shim holds the
// directory's lock, and the guest inherits it. When the shim exits for any reason, the guest gets
// SIGKILL (PDEATHSIG). The kernel's timer kills the shim exactly at its BOOTTIME deadline, even if
// the shim is paused.

// vmDir is the directory of one VM on one machine, which survives a power loss.
type vmDir struct {
	uid   string
	start *shim.Start
	state *shim.State // shim.json
	exit  *shim.Exit  // exit.json
	// endedAt is when that was written, by the clock of the machine.
	endedAt int64
	// startFailure is the exit of an attempt that failed before it had a shim.
	startFailure *vmm.Exit
	// From instance.json: the current lease, and a requested one. Only the shim can report which is in
	// effect.
	bound          bound
	nextBound      *bound
	pendingMs      uint32 // see vmm.Report.PendingLeaseMs
	runGeneration  uint32 // run generation of the order to start
	specGeneration uint32 // spec generation of that order
	nix            vmm.Runners
	dirDisks
	nets []*logv1.InterfaceConfig
	// devices are those of the newest start.
	devices []*logv1.Device
	// From instance.json: whether Receive started the instance, and the migration that it was handed
	// over to.
	incoming      bool
	incomingState vmm.Incoming // the progress of the incoming migration
	handedOver    uint64
	// mounts are the volumes that are open while the VM has a process.
	mounts []*logv1.VolumeConfig
	// From instance.json: the memory at boot, whether a balloon exists, and the last measured memory (0:
	// unknown).
	bootMiB   uint64
	balloon   bool
	memoryMiB uint64

	shim        *shimProc
	guest       *guest
	zombie      *guest              // dead, and not yet gone from the process table
	forks       bool                // a process VM, which may fork
	askedToStop shim.Instance       // the instance that was asked to shut down
	policy      logv1.RestartPolicy // of the spec that it was ordered to start with
	unhealthy   bool                // the newest guest was made unhealthy
	ran         bool                // a guest has run here
	bootID      string              // of the machine, when it was started last; empty once its end was noticed
	warm        warmStart
	shares      []*logv1.Share // host directories of the newest start
	reason      string         // why the newest guest exited, if the host can detect it
}

// dirDisks has the disks of a VM, and the state of their restore from a snapshot.
type dirDisks struct {
	// data is the content of the disks, and before their content before an unfinished restore. restoring
	// is the log index of that restore, and restored that of the last finished one.
	data, before        uint64
	disks               map[string]*simDisk // by name
	away                map[string]*simDisk // by name: files that were moved away
	ordered             map[string]string   // the disk uids of the last start, by name
	written             []string            // of instance.json: uids of the disks that were ever made here
	restoring, restored uint64
	fromSnapshot        *savedVM // the snapshot whose memory the newest attempt loads
	loader              uint64   // the daemon that loads it
	keepPaused          bool
}

func newDir(i shim.Instance) *vmDir {
	return &vmDir{uid: i.UID, start: &shim.Start{Instance: i}, dirDisks: dirDisks{disks: map[string]*simDisk{}}}
}

// hasIncarnation reports whether the directory belongs to an instance's incarnation.
func (d *vmDir) hasIncarnation(i shim.Instance) bool {
	at := d.start.Instance
	return at.Generation == i.Generation && at.Index == i.Index
}

func (d *vmDir) hasProcess() bool { return d.shim != nil || d.guest != nil || d.zombie != nil }

type shimProc struct {
	dir          *vmDir
	m            *Machine
	life         uint64
	machine      shim.Machine
	inbox        []shim.Input
	busy         bool // an evShim is under way
	paused       bool
	due          bool // an evShim or evLook arrived during the pause
	poll         shim.Output
	pollCount    uint64
	timer        uint64 // 0: off
	armCount     uint64
	sawExtension bool  // the shim has read a deadline later than its timer
	wall         int64 // for a mutant: how wrong the wall clock was when it was armed
	// The daemon and the action that wait for the VM to start.
	startedBy uint64
	starting  uint64
}

type guest struct {
	dir             *vmDir
	m               *Machine
	life            uint64
	instance        shim.Instance
	runner          string // the Nix store path that it was started with
	nets            []*logv1.InterfaceConfig
	devices         []*logv1.Device
	mounts          []*logv1.VolumeConfig
	ready           bool
	ignoresShutdown bool
	dying           bool
	exits           bool // its exit is scheduled
	paused          bool
	diskFull        bool   // it is paused because its host's disk is full
	overdue         func() // an event that is deferred until the guest resumes
	orphan          bool   // the guest has survived its shim
	status          shim.Status
	forkedAt        int64
	guestHealth
	readyAt        int64 // when it was up, by the clock of its machine
	pausedAt       int64
	bootSaveEnd    int64  // when the unreported pause for saving its boot ended
	frozen         bool   // has loaded a snapshot's memory, but not resumed yet
	snapshotMemory uint64 // that memory

	bootMiB, memoryMiB uint64 // memory at boot, and after ballooning
	greedy             bool   // ignores its balloon

	awaitsBoot, warm, needsIdentity bool // waits for its saved boot; has resumed from it; has not received its identity since

	sharesLost bool // its virtiofsd has exited
	shares     []*logv1.Share

	// Live migration: see migrate.go.
	memory     uint64 // identifies the boot that this memory comes from
	incoming   vmm.Incoming
	from       *stream // the incoming stream
	migratedIn bool    // it was started by Receive
	halted     bool    // stopped for the last piece of a migration
	haltedAt   int64
	sending    *stream
}

// guestHealth decides the results of the health probes of a guest, and records them.
type guestHealth struct {
	unhealthy bool // fails all probes
	// Probes fail until illUntil. failedProbes is an upper bound of the consecutive failures, and
	// failureThreshold the number that justifies a stop.
	illUntil                       int64
	failedProbes, failureThreshold uint32
	flaky                          bool // fails each probe after a passed one
	answered                       bool // a probe has succeeded
}

// spawnShim starts a shim in a directory.
func (m *Machine) spawnShim(d *vmDir, by, order uint64) {
	if d.shim != nil {
		panic("sim: spawn in a directory whose lock is held")
	}
	s := &shimProc{dir: d, m: m, life: m.nextProcessID(), startedBy: by, starting: order}
	d.shim = s
	m.w.traceText(m, fmt.Sprintf("shim of %s is spawned", d.start.Instance))
	s.queueInput(shim.Input{Kind: shim.Begin})
}

func (s *shimProc) queueInput(in shim.Input) {
	s.inbox = append(s.inbox, in)
	s.scheduleStep()
}

// scheduleStep schedules the shim's next input after a short delay, in which faults can occur.
func (s *shimProc) scheduleStep() {
	if s.busy || len(s.inbox) == 0 {
		return
	}
	s.busy = true
	after := uniformDelay(s.m.rand, 10*time.Microsecond, 3*time.Millisecond)
	if slow, ok := s.m.w.drawMishap("ShimSlow", s.m.asPlace(), s.m.w.mix.ShimSlow, 100*time.Millisecond, 20*time.Second); ok {
		after = int64(slow)
	}
	s.m.w.push(event{at: s.m.w.now + after, kind: evShim, m: s.m, life: s.life, ref: s})
}

func (s *shimProc) stepMachine() {
	if s.paused {
		s.due = true
		return
	}
	s.busy = false
	if len(s.inbox) == 0 {
		return
	}
	in := s.inbox[0]
	s.inbox = s.inbox[1:]
	s.m.w.trace.foldString(string(in.Kind))
	for _, out := range s.machine.Step(uint64(s.m.bootTime()), in) {
		p := shimPoints[out.Kind]
		if s.crashesAt(p.before) {
			return
		}
		s.executeOutput(out)
		if s.dir.shim != s || s.crashesAt(p.after) {
			return
		}
	}
	s.scheduleStep()
}

func (s *shimProc) executeOutput(out shim.Output) {
	m, w, d := s.m, s.m.w, s.dir
	switch out.Kind {
	case shim.Lock:
		s.queueInput(shim.Input{Kind: shim.Locked, Held: d.guest != nil || d.zombie != nil})
	case shim.Load:
		d.exit, d.state = nil, nil
		s.queueInput(shim.Input{Kind: shim.Loaded, Start: *d.start, Boot: m.bootID})
	case shim.Read:
		if out.At == 0 {
			s.queueInput(s.readPage(out.Path))
			return
		}
		s.poll = out
		s.pollCount++
		w.push(event{at: m.clock.realTimeOf(int64(out.At)), kind: evLook, m: m, life: s.life, n: s.pollCount, ref: s})
	case shim.Arm:
		s.armTimer(out.Deadline)
	case shim.Fork:
		s.forkGuest()
	case shim.Publish:
		st := s.machine.State()
		d.state = &st
		if d.guest == nil || !d.guest.awaitsBoot {
			s.reportStart("")
		}
		m.notifyChange(d)
	case shim.Signal:
		s.signalGuest(out.Signal)
	case shim.Sweep:
		s.queueInput(shim.Input{Kind: shim.Swept, Status: s.machine.Status})
	case shim.Record:
		d.endedAt = m.bootTime()
		if d.exit = out.Exit; d.warm.loading != nil && (d.exit.Reason == shim.ReasonExited || d.exit.Reason == shim.ReasonSignaled) {
			d.reason = interrupted // its guest has not run
			delete(m.savedBoots, d.uid)
		}
		Emit(w, ExitRecorded{d})
	case shim.Reply:
		m.shimReply(s, out)
	case shim.Die:
		w.traceText(m, fmt.Sprintf("shim of %s kills itself", d.uid))
		s.kill()
	case shim.End:
		if d.guest != nil {
			w.failRun("a shim outlives its VM", "%s: shim of %s ends", m.Name, d.uid)
		}
		why := fmt.Sprintf("shim ended with code %d", out.Code)
		if d.exit != nil && d.exit.Error != "" {
			why = d.exit.Error
		}
		d.shim = nil
		s.reportStart(why)
		m.notifyChange(d)
	}
}

// reportStart finishes the action that started this shim, at most once.
func (s *shimProc) reportStart(err string) {
	d := s.m.daemon
	if s.starting == 0 {
		return
	}
	order := s.starting
	s.starting = 0
	if d != nil && d.life == s.startedBy {
		d.finishAction(s.dir.uid, order, err)
	}
}

func (s *shimProc) readPage(path string) shim.Input {
	in := shim.Input{Kind: shim.Paged, Path: path}
	if p := s.m.pages[path]; p != nil {
		in.Page = *p
		if s.machine.Phase == shim.Running && s.machine.Change == nil && path == s.machine.Path && p.Host == s.machine.Host && p.Deadline > s.timer {
			s.sawExtension = true
		}
	} else {
		in.Err = "no page " + path
	}
	return in
}

func (s *shimProc) finishPoll(n uint64) {
	if n != s.pollCount {
		return
	}
	if s.paused {
		s.due = true
		return
	}
	path := s.poll.Path
	s.poll = shim.Output{}
	s.queueInput(s.readPage(path))
}

func (s *shimProc) armTimer(deadline uint64) {
	s.timer, s.wall, s.sawExtension = deadline, s.m.clock.wall, false
	s.armCount++
	s.queueInput(shim.Input{Kind: shim.Armed, Deadline: deadline})
	if deadline != 0 && !mutant.On("NoTimer") {
		at := max(s.m.w.now, s.m.clock.realTimeOf(int64(deadline)))
		s.m.w.push(event{at: at, kind: evTimer, m: s.m, life: s.life, n: s.armCount, ref: s})
	}
}

// fireTimer kills the shim, unless its timer was armed again.
func (s *shimProc) fireTimer(n uint64) {
	if n != s.armCount {
		return
	}
	if back := s.wall - s.m.clock.wall; back > 0 && mutant.On("WallTimer") {
		s.wall = s.m.clock.wall
		s.m.w.push(event{at: s.m.w.now + back, kind: evTimer, m: s.m, life: s.life, n: s.armCount, ref: s})
		return
	}
	s.m.w.traceText(s.m, fmt.Sprintf("deadline of %s: the kernel kills its shim", s.dir.uid))
	s.m.w.countEvent("Lapse")
	Emit(s.m.w, TimerExpired{s})
	s.kill()
}

func (s *shimProc) forkGuest() {
	m, w, here := s.m, s.m.w, s.m.asPlace()
	if _, fails := w.drawMishap("ForkFails", here, w.mix.ForkFails, 0, 0); fails {
		s.queueInput(shim.Input{Kind: shim.Forked, Err: "exec format error"})
		return
	}
	g := &guest{dir: s.dir, m: m, life: m.nextProcessID(), instance: s.dir.start.Instance, runner: s.dir.nix.Booted, nets: s.dir.nets, devices: s.dir.devices, mounts: s.dir.mounts, bootMiB: s.dir.bootMiB, memoryMiB: s.dir.bootMiB, shares: s.dir.shares, forkedAt: w.now}
	s.dir.guest, s.dir.unhealthy, s.dir.ran = g, false, true
	m.guests = append(m.guests, g)
	if s.dir.warm.loading != nil {
		g.startBootLoad()
		s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.life)})
		return
	}
	if s.dir.incoming {
		w.traceText(m, fmt.Sprintf("VM %s waits for its guest", g.instance))
		g.migratedIn = true
		Emit(w, RootsChanged{m})
		g.startListening()
		s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.life)})
		return
	}
	w.memories++
	g.memory = w.memories
	w.running[g.instance.UID] = append(w.running[g.instance.UID], g)
	w.traceText(m, fmt.Sprintf("VM %s runs", g.instance))
	Emit(w, GuestStarted{g})
	Emit(w, RootsChanged{m})
	_, g.ignoresShutdown = w.drawMishap("Deaf", here, w.mix.Deaf, 0, 0)
	if s.dir.balloon {
		_, g.greedy = w.drawMishap("Greedy", here, w.mix.Greedy, 0, 0)
	}
	if _, hangs := w.drawMishap("BootHangs", here, w.mix.BootHangs, 0, 0); len(g.shares) > 0 && !g.startVirtiofsd() {
		// Without virtiofsd, the guest never boots.
	} else if s.dir.fromSnapshot != nil {
		g.startLoad()
	} else if !hangs {
		g.scheduleBoot()
	}
	s.queueInput(shim.Input{Kind: shim.Forked, PID: int(g.life)})
}

// scheduleBoot schedules the guest's readiness, or an early exit.
func (g *guest) scheduleBoot() {
	m, w := g.m, g.m.w
	if early, ok := w.drawMishap("EarlyExit", m.asPlace(), w.mix.EarlyExit, 0, 2*time.Second); ok {
		g.exitIn(int64(early))
		return
	}
	up := uniformDelay(m.rand, 50*time.Millisecond, 2*time.Second)
	if slow, ok := w.drawMishap("BootSlow", m.asPlace(), w.mix.BootSlow, 5*time.Second, 30*time.Second); ok {
		up = int64(slow)
	}
	w.push(event{at: w.now + up, kind: evReady, m: m, life: g.life, ref: g})
	if late, ok := w.drawMishap("LateExit", m.asPlace(), w.mix.LateExit, 0, 30*time.Second); ok {
		g.exitIn(up + int64(late))
	}
}

func (g *guest) exitIn(after int64) {
	g.exits = true
	code := uint64(g.m.rand.IntN(2))
	g.m.w.push(event{at: g.m.w.now + after, kind: evExit, m: g.m, life: g.life, n: code, ref: g})
}

func (s *shimProc) signalGuest(n int) {
	g := s.dir.guest
	switch {
	case g == nil:
	case n == 9:
		g.kill()
	case !g.ignoresShutdown:
		s.dir.askedToStop = g.instance
		g.exitIn(uniformDelay(s.m.rand, 10*time.Millisecond, 3*time.Second))
	}
}

// kill ends the shim at once; the kernel then kills its guest.
func (s *shimProc) kill() {
	if s.dir.shim != s {
		return
	}
	s.dir.shim = nil
	s.reportStart("the shim was killed")
	if g := s.dir.guest; g != nil && !mutant.On("OutlivesItsShim") && !g.becomesOrphan() {
		g.kill()
	}
	s.m.notifyChange(s.dir)
}

func (s *shimProc) resume() {
	if !s.paused {
		return
	}
	s.paused = false
	if s.poll.Path != "" && s.poll.At <= uint64(s.m.bootTime()) {
		s.finishPoll(s.pollCount)
	}
	if s.due {
		s.due = false
		s.busy = false
		s.scheduleStep()
	}
}

// becomesOrphan decides whether a guest survives its shim. Only a process VM on a host without a
// namespace for it can, and such VMs have no short lease.
func (g *guest) becomesOrphan() bool {
	if !g.dir.forks || g.m.holdsForks() || g.m.cloneOf != nil {
		return false
	}
	_, g.orphan = g.m.w.drawMishap("Orphan", g.m.asPlace(), g.m.w.mix.Orphan, 0, 0)
	return g.orphan
}

// pause stops the guest, and defers its exit until it resumes.
func (g *guest) pause() {
	g.diskFull = false
	if !g.paused {
		g.paused, g.pausedAt = true, g.m.w.now
	}
}

func (g *guest) resume() {
	if !g.paused {
		return
	}
	if g.frozen {
		g.dir.commitRestore(g.m.w, g.m)
		g.frozen = false
	}
	g.paused, g.diskFull = false, false
	if !g.halted {
		g.runOverdue()
	}
}

// handleExit makes the guest exit by itself, or defers that while it is paused or halted.
func (g *guest) handleExit(code int) {
	if code == shim.StepFailed { // virtiofsd exits even while the guest is paused
		g.handleShareLoss()
		return
	}
	if g.paused || g.halted {
		g.overdue = func() { g.exitIn(uniformDelay(g.m.rand, time.Millisecond, time.Second)) }
		return
	}
	g.terminateWith(shim.Status{Code: code})
}

// kill simulates SIGKILL: the guest exits within the kill time.
func (g *guest) kill() {
	if g.dying {
		return
	}
	g.dying = true
	w := g.m.w
	after := uniformDelay(g.m.rand, 100*time.Microsecond, 50*time.Millisecond)
	if slow, ok := w.drawMishap("SlowKill", g.m.asPlace(), w.mix.SlowKill, 0, w.slowestKill); ok {
		after = int64(slow)
	}
	w.push(event{at: w.now + after, kind: evDead, m: g.m, life: g.life, n: 9, ref: g})
}

// terminateWith ends the guest's process with a status. A zombie may remain for a while.
func (g *guest) terminateWith(st shim.Status) {
	d := g.dir
	if d.guest != g {
		return
	}
	g.flushDisks()
	d.guest = nil
	g.m.guests = slices.DeleteFunc(g.m.guests, func(o *guest) bool { return o == g })
	g.m.w.removeRunning(g)
	g.m.w.traceText(g.m, fmt.Sprintf("VM %s is gone, code %d, signal %d", g.instance, st.Code, st.Signal))
	g.status = st
	if stays, ok := g.m.w.drawMishap("Zombie", g.m.asPlace(), g.m.w.mix.Zombie, 0, time.Minute); ok {
		d.zombie = g
		g.m.w.push(event{at: g.m.w.now + int64(stays), kind: evReap, m: g.m, life: g.life, ref: g})
		return
	}
	g.reapProcess()
}

// reapProcess removes the exited guest from the process table, and notifies its shim.
func (g *guest) reapProcess() {
	d := g.dir
	d.zombie = nil
	if len(d.mounts) > 0 && g.m.daemon != nil { // its volumes can now be grown or removed
		g.m.daemon.scheduleReconcile(uniformDelay(g.m.rand, time.Millisecond, 5*time.Second))
	}
	if s := d.shim; s != nil {
		s.machine.Status = g.status
		s.queueInput(shim.Input{Kind: shim.Exited})
	}
	g.m.notifyChange(d)
}
