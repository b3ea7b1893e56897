package blockserver

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	ossignal "os/signal"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
)

// Name is what a block server is called: argv[0].
const Name = "blixard-disk"

// options are the argument of a block server.
type options struct {
	Control  string `json:"control"` // the path of its socket
	IsMirror bool   `json:"mirror,omitempty"`
	// Disk is the path of the NBD socket for a hypervisor, or with IsFile that of a file. Size is in bytes.
	Disk   string     `json:"disk,omitempty"`
	IsFile bool       `json:"file,omitempty"`
	Size   uint64     `json:"size,omitempty"`
	User   *shim.User `json:"user,omitempty"` // nil: the daemon's, or see overflowID
}

func (o options) String() string {
	text, _ := json.Marshal(o) // only numbers and strings
	return string(text)
}

// role is a session or a receiver. One goroutine at a time calls the methods.
type role interface {
	begin(command, []*os.File) error
	update(command)
	close()
	// daemonLeft is called when the last control connection has ended.
	daemonLeft()
}

// process has the control connections of a block server.
type process struct {
	role     role
	commands sync.Mutex // held while a command runs
	exit     chan error

	mu      sync.Mutex
	status  status
	daemons map[*net.UnixConn]chan struct{} // signals a change of status
}

// Called reports whether this process was started as a block server.
func Called() bool { return len(os.Args) == 2 && filepath.Base(os.Args[0]) == Name }

// Main runs a block server, and returns the exit code.
func Main() int {
	runtime.LockOSThread()                               // for PDEATHSIG
	_ = os.WriteFile("/proc/self/comm", []byte(Name), 0) // for ps, which would show "exe"
	var o options
	err := json.Unmarshal([]byte(os.Args[1]), &o)
	if err == nil {
		err = run(o)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", Name, err)
		return 1
	}
	return 0
}

// firstDaemonTimeout is how long a new process waits for the daemon that has started it.
const firstDaemonTimeout = 30 * time.Second

func run(o options) error {
	terminated := make(chan os.Signal, 1)
	ossignal.Notify(terminated, unix.SIGTERM)
	hypervisor, err := openDevice(o)
	if err != nil {
		return err
	}
	control, err := listen("unixpacket", o.Control, nil) // the shim starts the hypervisor now
	if err != nil {
		return err
	}
	if err := confine(o); err != nil {
		return err
	}
	p := &process{exit: make(chan error, 1), daemons: map[*net.UnixConn]chan struct{}{}}
	if o.IsMirror {
		p.role = &receiver{process: p}
	} else {
		p.role = newSession(p, o.Size, hypervisor)
	}
	go func() {
		for {
			if c, err := control.AcceptUnix(); err == nil {
				go p.serveDaemon(c)
			} else {
				time.Sleep(time.Second)
			}
		}
	}()
	go p.watchDisk(&diskWatchdog)
	time.AfterFunc(firstDaemonTimeout, p.checkDaemons)
	for {
		select {
		case <-terminated:
			p.runCommand(command{Close: true}, nil)
			if s, ok := p.role.(*session); ok {
				s.releaseGuest()
			}
		case err := <-p.exit:
			p.mu.Lock() // until the exit, so that no older status follows
			for c := range p.daemons {
				_ = sendPacket(c, p.status) // the daemon may be gone
			}
			return err
		}
	}
}

// openDevice returns nil for a process without a guest.
func openDevice(o options) (device, error) {
	switch {
	case o.Disk == "":
		return nil, nil
	case o.IsFile:
		owner := cmp.Or(o.User, &shim.User{})
		return fusedisk.Mount(o.Disk, o.Size, owner.UID, owner.GID)
	}
	l, err := listen("unix", o.Disk, o.User)
	return &nbdDevice{listener: l, size: o.Size}, err
}

// listen creates a socket that only its owner can open. The socket gets its name when it is ready.
func listen(network, path string, owner *shim.User) (*net.UnixListener, error) {
	fresh := path + "~"
	_ = os.Remove(fresh) // Listen reports a file that stays
	defer unix.Umask(unix.Umask(0o177))
	l, err := net.ListenUnix(network, &net.UnixAddr{Name: fresh, Net: network})
	if err != nil {
		return nil, err
	}
	if owner != nil {
		if err := os.Lchown(fresh, int(owner.UID), int(owner.GID)); err != nil {
			return nil, err
		}
	}
	return l, unix.Rename(fresh, path)
}

// end makes the process exit. The first reason counts.
func (p *process) end(err error) {
	select {
	case p.exit <- err:
	default:
	}
}

// report changes the status, and never waits for a daemon.
func (p *process) report(change func(*status)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.status)
	for _, changed := range p.daemons {
		signal(changed)
	}
}

func (p *process) reportLabel() { p.report(func(s *status) { s.Labels++ }) }

func (p *process) currentStatus() status {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status
}

func (p *process) hasDaemon() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.daemons) > 0
}

func (p *process) checkDaemons() {
	p.commands.Lock()
	defer p.commands.Unlock()
	if !p.hasDaemon() {
		p.role.daemonLeft()
	}
}

func (p *process) serveDaemon(c *net.UnixConn) {
	changed := make(chan struct{}, 1)
	p.report(func(*status) { p.daemons[c] = changed })
	go func() {
		for range changed {
			if sendPacket(c, p.currentStatus()) != nil {
				c.Close()
			}
		}
	}()
	for buffer := make([]byte, maxPacket); ; {
		cmd, files, err := readCommand(c, buffer)
		if err != nil {
			closeAll(files)
			break
		}
		p.runCommand(cmd, files)
	}
	p.report(func(*status) { delete(p.daemons, c) })
	close(changed)
	c.Close()
	p.checkDaemons()
}

func (p *process) runCommand(cmd command, files []*os.File) {
	p.commands.Lock()
	defer p.commands.Unlock()
	now := p.currentStatus()
	if r, ok := p.role.(*receiver); ok && cmd.Stream && now.Begun && len(files) == 1 {
		r.accept(files[0])
	}
	switch {
	case now.Begun || now.Ended:
	case cmd.Fail != "":
		p.fail(errors.New(cmd.Fail))
	case cmd.Begin:
		if err := p.role.begin(cmd, files); err != nil {
			p.fail(err)
			return
		}
		files = nil
		now.Begun = true
		p.report(func(s *status) { s.Begun = true })
	}
	closeAll(files)
	if cmd.Order != nil && now.Begun {
		p.role.update(cmd)
	}
	if cmd.Close {
		p.role.close()
	}
}

// fail reports an error, and makes the process exit.
func (p *process) fail(err error) {
	p.report(func(s *status) {
		s.Ended = true
		s.Error = err.Error()
		s.DiskFailed = errors.Is(err, errDisk)
		s.IsFull = isFull(err)
	})
	p.end(err)
}
