package blockserver

import (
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
	User   *shim.User `json:"user,omitempty"` // nil: the daemon's, or nobody in place of root
	// Source is the file of a proxy.
	Source string `json:"source,omitempty"`
	// ProbeMark is as in GuestDisk.
	ProbeMark string `json:"probeMark,omitempty"`
}

func (o options) String() string {
	text, _ := json.Marshal(o) // only numbers and strings
	return string(text)
}

// role is a session, a receiver or a proxy. One goroutine at a time calls the methods.
type role interface {
	// begin takes the files of the copy. After an error, the process exits.
	begin(command, []*os.File) error
	// update applies a new desired state, after begin.
	update(command)
	// close ends the role cleanly, without waiting.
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

// IsReexec reports whether this process was started as a block server.
func IsReexec() bool { return len(os.Args) == 2 && filepath.Base(os.Args[0]) == Name }

// Main runs a block server, and returns the exit code.
func Main() int {
	runtime.LockOSThread()                               // for PDEATHSIG
	_ = os.WriteFile("/proc/self/comm", []byte(Name), 0) // for ps, which would show "exe"

	if err := run(os.Args[1]); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", Name, err)
		return 1
	}
	return 0
}

// firstDaemonTimeout is how long a new process waits for the daemon that has started it.
const firstDaemonTimeout = 30 * time.Second

// run runs the block server with the options in an argument, until its role ends.
func run(argument string) error {
	var opts options
	if err := json.Unmarshal([]byte(argument), &opts); err != nil {
		return err
	}

	terminated := make(chan os.Signal, 1)
	ossignal.Notify(terminated, unix.SIGTERM)

	source, err := openSource(opts)
	if err != nil {
		return err
	}

	probeMark, err := openProbeMark(opts)
	if err != nil {
		return err
	}

	// The device comes first, because the shim starts the hypervisor as soon as the control socket exists.
	hypervisor, err := openDevice(opts)
	if err != nil {
		return err
	}
	control, err := listen("unixpacket", opts.Control, nil)
	if err != nil {
		return err
	}
	if err := dropRights(opts); err != nil {
		return err
	}

	p := &process{exit: make(chan error, 1), daemons: map[*net.UnixConn]chan struct{}{}}
	switch {
	case opts.IsMirror:
		p.role = &receiver{process: p}
	case source != nil:
		p.role = newProxy(p, source, opts.Size, hypervisor)
	default:
		p.role = newReplicationSession(p, opts.Size, hypervisor, probeMark)
	}

	go p.acceptDaemons(control)
	go p.watchDisk(&diskWatchdog)
	time.AfterFunc(firstDaemonTimeout, p.checkDaemons)
	return p.awaitExit(terminated)
}

// acceptRetry is the pause after a failure to accept a control connection.
const acceptRetry = time.Second

func (p *process) acceptDaemons(control *net.UnixListener) {
	for {
		conn, err := control.AcceptUnix()
		if err != nil {
			time.Sleep(acceptRetry)
			continue
		}
		go p.serveDaemon(conn)
	}
}

// awaitExit returns the argument of end, after sending the last status. SIGTERM closes the role cleanly.
func (p *process) awaitExit(terminated <-chan os.Signal) error {
	for {
		select {
		case <-terminated:
			p.runCommand(command{Close: true}, nil)
			if session, isSession := p.role.(*replicationSession); isSession {
				session.releaseGuest()
			}

		case err := <-p.exit:
			p.mu.Lock() // until the exit, so that no older status follows
			for conn := range p.daemons {
				_ = sendPacket(conn, p.status) // the daemon may be gone
			}
			return err
		}
	}
}

// openDevice returns nil for a process without a guest.
func openDevice(opts options) (device, error) {
	if opts.Disk == "" {
		return nil, nil
	}

	if opts.IsFile {
		var owner shim.User // root by default
		if opts.User != nil {
			owner = *opts.User
		}
		return fusedisk.Mount(opts.Disk, opts.Size, owner.UID, owner.GID)
	}

	listener, err := listen("unix", opts.Disk, opts.User)
	return &nbdDevice{listener: listener, size: opts.Size}, err
}

// freshSuffix marks a socket that is not ready yet.
const freshSuffix = "~"

// listen creates a socket that only its owner can open. The socket gets its name when it is ready.
func listen(network, path string, owner *shim.User) (*net.UnixListener, error) {
	fresh := path + freshSuffix
	_ = os.Remove(fresh) // Listen reports a file that stays

	umask := unix.Umask(0o177)
	defer unix.Umask(umask)
	listener, err := net.ListenUnix(network, &net.UnixAddr{Name: fresh, Net: network})
	if err != nil {
		return nil, err
	}

	if owner != nil {
		if err := os.Lchown(fresh, int(owner.UID), int(owner.GID)); err != nil {
			return nil, err
		}
	}
	return listener, unix.Rename(fresh, path)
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

// checkDaemons tells the role if no daemon is connected.
func (p *process) checkDaemons() {
	p.commands.Lock()
	defer p.commands.Unlock()
	if !p.hasDaemon() {
		p.role.daemonLeft()
	}
}

// serveDaemon runs the commands of a control connection, and sends it each new status, until it ends.
func (p *process) serveDaemon(conn *net.UnixConn) {
	// report also signals the new connection, which so gets its first status.
	changed := make(chan struct{}, 1)
	p.report(func(*status) { p.daemons[conn] = changed })
	go p.sendStatuses(conn, changed)

	buffer := make([]byte, maxPacket)
	for {
		cmd, files, err := readCommand(conn, buffer)
		if err != nil {
			closeAll(files)
			break
		}
		p.runCommand(cmd, files)
	}

	p.report(func(*status) { delete(p.daemons, conn) })
	close(changed)
	conn.Close()
	p.checkDaemons()
}

func (p *process) sendStatuses(conn *net.UnixConn, changed <-chan struct{}) {
	for range changed {
		if err := sendPacket(conn, p.currentStatus()); err != nil {
			conn.Close() // which ends serveDaemon
		}
	}
}

// runCommand runs each part of a command. It closes the files, unless the role keeps them.
func (p *process) runCommand(cmd command, files []*os.File) {
	p.commands.Lock()
	defer p.commands.Unlock()
	before := p.currentStatus()
	hasBegun := before.Begun

	hasCapture := cmd.Capture && len(files) == 2
	if role, servesGuest := p.role.(guestRole); servesGuest && hasCapture {
		go serveCapture(role, files[0], files[1])
		return
	}

	hasSync := cmd.Sync && len(files) == 1
	if session, isSession := p.role.(*replicationSession); isSession && hasSync {
		go session.serveSync(files[0])
		return
	}

	hasStream := cmd.Stream && len(files) == 1
	if mirror, isMirror := p.role.(*receiver); isMirror && hasStream && hasBegun {
		mirror.accept(files[0])
	}

	switch {
	case hasBegun || before.Ended: // a process serves one copy in its life
		closeAll(files)
	case cmd.Fail != "":
		p.fail(errors.New(cmd.Fail))
		closeAll(files)
	case cmd.Begin:
		if err := p.role.begin(cmd, files); err != nil {
			p.fail(err)
			return
		}
		hasBegun = true
		p.report(func(s *status) { s.Begun = true })
	default:
		closeAll(files)
	}

	if cmd.Desired != nil && hasBegun {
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
