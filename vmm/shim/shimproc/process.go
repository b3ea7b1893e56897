package shimproc

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// process connects a shim.StateMachine with the operating system. Its fields belong to the loop, unless documented otherwise.
type process struct {
	dir   string
	self  shim.Process
	m     shim.StateMachine
	inbox []shim.Input

	lockFD      int        // constant after Lock
	start       shim.Start // constant after Load
	pages       map[string]*lease.Page
	pendingRead shim.Output // the Read that waits; Path empty: none
	timer       *timer
	control     controlSocket
	wake        [2]int // a pipe that signals write to

	worker      worker
	vm          vm                         // belongs to the worker during a Fork and a Sweep
	ready       int                        // the worker's pipe to the parent, closed when the VM runs; -1: none
	unpublished atomic.Pointer[shim.State] // waits for the worker

	ended bool
	code  int
}

func newProcess(dir string, ready int) *process {
	if ready >= 0 {
		unix.CloseOnExec(ready)
	}
	return &process{
		dir:     dir,
		self:    vmdir.Identify(unix.Getpid()),
		ready:   ready,
		lockFD:  -1,
		pages:   map[string]*lease.Page{},
		control: controlSocket{fd: -1},
		inbox:   []shim.Input{{Kind: shim.Begin}},
	}
}

// run runs the machine to its end, and returns the exit code of the shim. The calling thread must be locked, and forks the VM.
func (p *process) run() int {
	if _, err := vmdir.SocketPath(p.dir); err != nil {
		return printFailure(shim.CodeUsage, Name+": "+err.Error()+"\n")
	}
	if err := errors.Join(p.forwardSignals(), p.worker.open()); err != nil {
		return printFailure(shim.CodeTrouble, Name+": "+err.Error()+"\n")
	}

	go p.runLoop()
	p.worker.runJobs()
	p.control.close()
	return p.code
}

func (p *process) runLoop() {
	defer p.worker.finish()
	for {
		p.handleInbox()
		if p.ended {
			return
		}
		p.pollInputs()
	}
}

// handleInbox passes the queued inputs to the machine, including the results of its outputs.
func (p *process) handleInbox() {
	for len(p.inbox) > 0 && !p.ended {
		in := p.inbox[0]
		p.inbox = p.inbox[1:]
		for _, out := range p.m.Step(lease.Now(), in) {
			p.performOutput(out)
		}
	}
}

func (p *process) queueInput(in shim.Input) { p.inbox = append(p.inbox, in) }

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func (p *process) logError(what string, err error) {
	if err != nil {
		_, _ = os.Stderr.WriteString(Name + ": " + what + ": " + err.Error() + "\n")
	}
}

// performOutput performs an output, and puts its result into the inbox.
func (p *process) performOutput(out shim.Output) {
	switch out.Kind {
	case shim.Lock:
		p.queueInput(p.lockDir())
	case shim.Load:
		p.queueInput(p.loadStart())
	case shim.Read:
		if out.At == 0 {
			p.queueInput(p.readPage(out.Path))
		} else {
			p.pendingRead = out
		}
	case shim.Arm:
		err := p.armTimer(out.Deadline)
		p.queueInput(shim.Input{Kind: shim.Armed, Deadline: out.Deadline, Err: errorText(err)})
	case shim.Fork:
		state := p.state()
		p.worker.begin(func() shim.Input { return p.fork(state) })
	case shim.Freeze:
		p.queueInput(shim.Input{Kind: shim.Frozen, Err: errorText(p.vm.setFrozen(true))})
	case shim.Thaw:
		p.queueInput(shim.Input{Kind: shim.Thawed, Err: errorText(p.vm.setFrozen(false))})
	case shim.Publish:
		p.forgetPages()
		p.publishState()
	case shim.Announce:
		state := p.state()
		p.control.sendToAll(shim.Message{Type: shim.MsgState, State: &state})
	case shim.Signal:
		if err := p.vm.sendSignal(syscall.Signal(out.Signal)); err != nil {
			go p.logError("signal", err) // the log may be on a disk
		}
	case shim.Sweep:
		p.worker.begin(p.sweep)
	case shim.Record:
		// End follows, so the loop does not use the connections any more.
		p.worker.queue(func() { p.recordExit(*out.Exit) })
	case shim.Reply:
		p.forgetPages() // a rejected page may be replaced before the next request
		state := p.state()
		p.control.sendTo(out.Conn, shim.Message{Type: shim.MsgReply, ID: out.ID, Error: out.Error, State: &state})
	case shim.Die:
		_ = unix.Kill(unix.Getpid(), unix.SIGKILL) // a process may always signal itself
	case shim.End:
		p.ended = true
		p.code = out.Code
	}
}

// fork performs a Fork in the worker.
func (p *process) fork(state shim.State) shim.Input {
	if state.Deadline != 0 {
		restore := shieldLoopFromFork()
		defer restore()

		// A thread that was being created while the others were raised has inherited the old priority.
		defer raisePriority()
	}

	err := p.startVM(state)
	return shim.Input{Kind: shim.Forked, PID: p.vm.pid, Err: errorText(err)}
}

// sweep performs a Sweep in the worker.
func (p *process) sweep() shim.Input {
	end, err := p.vm.killRemaining()
	p.logError("sweep", err)
	return shim.Input{Kind: shim.Swept, Status: end}
}

func (p *process) lockDir() shim.Input {
	fd, err := vmdir.Lock(p.dir)
	p.lockFD = fd
	p.logError("lock", err)
	return shim.Input{Kind: shim.Locked, Held: errors.Is(err, vmdir.ErrLocked), Err: errorText(err)}
}

// loadStart reads start.json, and opens the control socket. We hold the lock, so the files of an earlier shim are obsolete.
func (p *process) loadStart() shim.Input {
	in := shim.Input{Kind: shim.Loaded}
	for _, name := range []string{vmdir.ExitFile, vmdir.StateFile, vmdir.Socket} {
		if err := os.Remove(filepath.Join(p.dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			in.Err = err.Error()
			return in
		}
	}

	var err error
	p.start, err = vmdir.ReadStart(p.dir)
	in.Start = p.start
	if err != nil {
		in.Err = err.Error()
		return in
	}
	in.Boot, err = lease.BootID()
	if err != nil {
		in.Err = err.Error()
		return in
	}

	in.Err = errorText(p.control.open(p.dir))
	return in
}

func (p *process) readPage(path string) shim.Input {
	in := shim.Input{Kind: shim.Paged, Path: path}
	if p.m.Phase == shim.Suspended { // a disk may delay the answer, so a running VM can't wait for it
		in.DirGone = vmdir.IsLockDeleted(p.lockFD)
	}

	var err error
	page := p.pages[path]
	if page == nil {
		page, err = lease.Watch(path)
		if err != nil {
			in.Err = err.Error()
			return in
		}
		p.pages[path] = page
	}

	in.Page, err = page.Load()
	in.Err = errorText(err)
	return in
}

// forgetPages unmaps the pages that are not in effect any more.
func (p *process) forgetPages() {
	for path, page := range p.pages {
		if path != p.m.Path {
			_ = page.Close()
			delete(p.pages, path)
		}
	}
	if p.pendingRead.Path != p.m.Path {
		p.pendingRead = shim.Output{}
	}
}

func (p *process) armTimer(deadline uint64) (err error) {
	if p.timer == nil {
		p.timer, err = newTimer()
		if err != nil {
			return err
		}
		becomeRealtime() // not earlier, because most VMs of a single host never have a lease
	}
	return p.timer.set(deadline)
}

func (p *process) state() shim.State {
	s := p.m.State()
	s.Shim = p.self
	s.VM = p.vm.process
	s.Cgroup = p.start.Cgroup
	return s
}

// publishState has the worker write shim.json. Of several states that wait, only the newest is written.
func (p *process) publishState() {
	state := p.state()
	if isQueued := p.unpublished.Swap(&state) != nil; isQueued {
		return
	}

	p.worker.queue(func() {
		p.logError("shim.json", p.writeState(*p.unpublished.Swap(nil)))
		p.notifyReady()
	})
}

// writeState writes shim.json.
func (p *process) writeState(state shim.State) error {
	return vmdir.WriteJSON(p.dir, vmdir.StateFile, state)
}

// notifyReady tells the parent that the VM runs, once.
func (p *process) notifyReady() {
	if p.ready < 0 {
		return
	}
	_, _ = unix.Write(p.ready, []byte("running\n")) // fails if the daemon has ended meanwhile
	_ = unix.Close(p.ready)
	p.ready = -1
}

func (p *process) recordExit(exit shim.Exit) {
	exit.Wall = time.Now().UTC().Format(time.RFC3339Nano)
	p.logError("exit.json", vmdir.WriteJSON(p.dir, vmdir.ExitFile, exit))
	p.control.sendToAll(shim.Message{Type: shim.MsgExit, Exit: &exit})
	if exit.Error != "" {
		_, _ = os.Stderr.WriteString(Name + ": " + string(exit.Reason) + ": " + exit.Error + "\n")
	}
}
