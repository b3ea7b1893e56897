package blockserver

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

const (
	// pollInterval is the time between two looks at a socket or a lock, and also limits the rate of statuses.
	pollInterval = 10 * time.Millisecond
	// guestInterval is the time between two looks for the socket of a process under a shim.
	guestInterval = 3 * pollInterval
	// restartDelay follows the end of a process that is still wanted, and errorDelay follows an error.
	restartDelay = time.Second
	errorDelay   = 10 * restartDelay
	// stopTimeout is how long a process may take for a close command.
	stopTimeout = closeTimeout + 2*time.Second
)

// worker is the goroutine that supervises one block server.
type worker struct {
	s      *Supervisor
	want   Want
	name   string        // in Supervisor.workers
	socket string        // the path of the control socket
	wake   chan struct{} // signals a change of desired or isStopping
	done   chan struct{} // closed when the goroutine has ended
	// overdue is closed when the session for a guest has not ended within stopTimeout.
	overdue chan struct{}

	// Supervisor.mu guards these fields.
	desired    *logv1.DesiredVolume
	isStopping bool
	control    *net.UnixConn // nil unless connected
	key        []byte        // the public key of a mirror
	status     status
}

func (s *Supervisor) newWorker(name string, want Want) *worker {
	return &worker{
		s:       s,
		want:    want,
		name:    name,
		socket:  filepath.Join(s.cfg.Dir, name),
		wake:    make(chan struct{}, 1),
		done:    make(chan struct{}),
		overdue: make(chan struct{}),
		desired: want.Desired,
	}
}

// startWorker replaces the worker with the same name. The new one begins when the old one has ended.
func (s *Supervisor) startWorker(w *worker) {
	if s.ctx.Err() != nil {
		return
	}

	previous := s.workers[w.name]
	s.workers[w.name] = w
	s.running.Go(func() {
		defer close(w.done)
		if previous != nil {
			<-previous.done
		}

		w.run()
		w.change(func() {
			if s.workers[w.name] == w { // otherwise the next worker is waiting already
				delete(s.workers, w.name)
			}
		})
	})
}

// change calls f with the Supervisor's lock, and announces the change.
func (w *worker) change(f func()) {
	w.s.mu.Lock()
	f()
	w.s.mu.Unlock()
	w.s.cfg.Changed()
}

func (w *worker) current() (desired *logv1.DesiredVolume, isStopping bool) {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	return w.desired, w.isStopping
}

// run connects to the process again and again, until the worker has stopped it or the Supervisor is closed.
func (w *worker) run() {
	for w.s.ctx.Err() == nil {
		_, isStopping := w.current()
		delay := restartDelay

		conn, err := dialControl(w.socket)
		isMissing := err != nil && !isStopping
		switch {
		case isMissing && w.want.Guest != "": // the shim is starting the process, or ending the VM
			delay = guestInterval
		case isMissing:
			conn = w.startProcess()
		}
		if conn != nil {
			isStopping = w.serve(conn)
		}

		if isStopping && w.s.ctx.Err() == nil {
			_ = os.Remove(w.socket) // the process may never have created it
			return
		}

		if w.status.Error != "" { // only this goroutine changes it
			delay = errorDelay
		}
		w.pause(delay)
	}
}

// pause waits for a time, unless the worker must stop.
func (w *worker) pause(delay time.Duration) {
	end := time.After(delay)
	for {
		if _, isStopping := w.current(); isStopping {
			return
		}
		select {
		case <-w.wake:
		case <-end:
			return
		case <-w.s.ctx.Done():
			return
		}
	}
}

// startProcess starts a process without a guest, and returns its control connection, or nil.
func (w *worker) startProcess() *net.UnixConn {
	// After a failure of this disk, a session would drop the copies that the cluster can move to.
	if w.s.Failure(w.want.Volume) != "" {
		return nil
	}

	conn, err := w.spawn()
	if err != nil && w.s.ctx.Err() == nil {
		w.s.cfg.Log.Warn("failed to start the block server of a copy", "volume", w.want.Volume, "err", err)
		w.accept(status{Error: "start the block server: " + err.Error()})
	}
	return conn
}

// spawn starts a process, and connects to it.
func (w *worker) spawn() (*net.UnixConn, error) {
	// Not a pipe: the process outlives the daemon.
	fd, err := unix.MemfdCreate("stderr", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	stderr := os.NewFile(uintptr(fd), "stderr")

	cmd, err := w.execute(stderr)
	if err != nil {
		return nil, errors.Join(err, stderr.Close())
	}
	ended := make(chan error, 1)
	go w.reap(cmd, stderr, ended)

	timeout := time.After(firstDaemonTimeout)
	for {
		if conn, err := dialControl(w.socket); err == nil {
			return conn, nil
		}
		select {
		case err := <-ended:
			return nil, err
		case <-timeout:
			return nil, errors.Join(errors.New("the process does not respond"), cmd.Process.Kill())
		case <-w.s.ctx.Done():
			return nil, errors.Join(w.s.ctx.Err(), cmd.Process.Kill())
		case <-time.After(pollInterval):
		}
	}
}

// execute starts a block server, in a Unix session of its own.
func (w *worker) execute(stderr *os.File) (*exec.Cmd, error) {
	opts := options{Control: w.socket, IsMirror: w.want.isMirror(), User: w.s.cfg.User}
	cmd := &exec.Cmd{
		Path:        "/proc/self/exe", // an upgrade may have replaced the file
		Args:        []string{Name, opts.String()},
		Env:         []string{}, // the daemon's environment may have secrets
		Dir:         "/",
		Stderr:      stderr,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if w.s.program.isUsable() {
		cmd.Path = w.s.program.path
	}

	if w.s.cfg.Cgroup != "" {
		cgroup, err := os.Open(w.s.cfg.Cgroup)
		if err != nil {
			return nil, err
		}
		defer cgroup.Close()
		cmd.SysProcAttr.CgroupFD = int(cgroup.Fd())
		cmd.SysProcAttr.UseCgroupFD = true
	}

	return cmd, cmd.Start()
}

// reap waits for a process, sends how it has ended, and closes its stderr.
func (w *worker) reap(cmd *exec.Cmd, stderr *os.File, ended chan<- error) {
	const maxOutputBytes = 1024
	defer stderr.Close()
	err := cmd.Wait()

	output := make([]byte, maxOutputBytes)
	length, _ := stderr.ReadAt(output, 0) // a shorter output comes with io.EOF
	output = output[:length]

	ended <- fmt.Errorf("%q (%v)", bytes.TrimSpace(output), cmd.ProcessState)
	if err != nil && w.s.ctx.Err() == nil {
		w.s.cfg.Log.Warn("the block server of a copy has failed", "volume", w.want.Volume, "err", err, "output", string(output))
	}
}

// accept records an untrusted status.
func (w *worker) accept(next status) {
	next.sanitize(w.want.isMirror())
	w.change(func() {
		hasJustFailed := next.DiskFailed && !w.status.DiskFailed
		if hasJustFailed && !w.want.isMirror() {
			w.recordFailure(failure{message: next.Error, isFull: next.IsFull})
		}
		if next.Error != "" && next.Error != w.status.Error {
			w.s.cfg.Log.Warn("a block server reports an error", "volume", w.want.Volume, "err", next.Error)
		}
		w.status = next
	})
}

// recordFailure makes the Supervisor report a failure for failureTime. The caller holds Supervisor.mu.
func (w *worker) recordFailure(f failure) {
	f.until = time.Now().Add(failureTime)
	w.s.failures[w.want.Volume] = f
}

// exchange is the state of one control connection.
type exchange struct {
	conn    *net.UnixConn
	last    *status // nil before the first
	isBegun bool    // the process has its copy, or the reason why it gets none
	sent    *logv1.DesiredVolume
	retry   <-chan time.Time // when to repeat a command that has failed
}

// serve exchanges commands and statuses until the connection ends, and reports whether it has stopped the process.
func (w *worker) serve(conn *net.UnixConn) (hasStopped bool) {
	statuses := readStatuses(conn)
	defer w.disconnect(conn, statuses)

	state := exchange{conn: conn}
	files := w.identifyFiles()
	isForGuest := w.want.Guest != ""
	var stopDeadline <-chan time.Time // nil until the close command

	for {
		desired, isStopping := w.current()

		// If the files were replaced, a receiver would keep writing to the old ones, and showing the old key. The next
		// receiver opens the present ones.
		if present := w.identifyFiles(); present != files {
			files = present
			_ = sendPacket(conn, command{Close: true}) // it fails only if the process has ended
		}

		w.sendCopyAndDesired(&state, desired, isStopping)

		if isStopping && stopDeadline == nil {
			stopDeadline = time.After(w.s.stopTimeout)
			_ = sendPacket(conn, command{Close: true}) // the deadline covers a failure
		}

		// The process for a guest outlives its session, so its connection does not end.
		hasEnded := state.last != nil && state.last.Ended
		if isStopping && isForGuest && hasEnded {
			return true
		}

		select {
		case next, isConnected := <-statuses:
			if !isConnected {
				return isStopping
			}
			w.accept(next)
			state.last = &next

		case <-stopDeadline:
			if !isForGuest {
				err := killPeer(conn)
				w.s.cfg.Log.Warn("killing a block server that does not end", "volume", w.want.Volume, "err", err)
				return true
			}
			// Killing this process would end a VM in the middle of a move. The shim ends it with the VM.
			close(w.overdue)

		case <-w.wake:
		case <-state.retry:
		case <-w.s.ctx.Done():
			return false
		}
	}
}

// sendCopyAndDesired gives a running process what it still lacks: first the files of its copy, and then the newest desired state.
func (w *worker) sendCopyAndDesired(state *exchange, desired *logv1.DesiredVolume, isStopping bool) {
	isRunning := state.last != nil && !state.last.Ended
	if !isRunning || desired == nil {
		return
	}

	if state.last.Begun { // also if an earlier daemon has passed the copy
		state.isBegun = true
	}
	if !state.isBegun {
		if isStopping {
			return
		}
		if !w.begin(state.conn) {
			state.retry = time.After(pollInterval)
			return
		}
		state.isBegun = true
	}

	if proto.Equal(desired, state.sent) {
		return
	}
	if err := w.sendDesired(state.conn, desired); err != nil {
		state.retry = time.After(restartDelay)
		return
	}
	state.sent = desired
}

// disconnect closes a control connection, and forgets what was true only while the process was connected.
func (w *worker) disconnect(conn *net.UnixConn, statuses <-chan status) {
	conn.Close()
	for range statuses { // lets the goroutine of readStatuses end
	}

	w.change(w.endStall)
	w.change(func() {
		w.control = nil
		w.status.Change = nil
		w.status.Progress = nil
	})
}

// fileSet identifies the files of a mirror. The receiver keeps the disk and the label open, so no new file gets their
// inodes. The key is closed, so only its content tells.
type fileSet struct {
	diskInode, labelInode uint64
	key                   string
}

// identifyFiles returns the present files of a mirror. The fields are zero for a writer, and for missing files.
func (w *worker) identifyFiles() fileSet {
	if !w.want.isMirror() || w.want.Dir == "" {
		return fileSet{}
	}

	inodeOf := func(name string) uint64 {
		var st unix.Stat_t
		_ = unix.Lstat(filepath.Join(w.want.Dir, name), &st) // st stays zero
		return st.Ino
	}

	key, _ := readKey(vfs.OS, w.want.Dir) // the report of the copy has the error
	return fileSet{diskInode: inodeOf(DiskFile), labelInode: inodeOf(LabelFile), key: string(key)}
}

// sendDesired passes a desired state on. A receiver gets streams only afterwards.
func (w *worker) sendDesired(conn *net.UnixConn, desired *logv1.DesiredVolume) error {
	cmd := command{Desired: proto.CloneOf(desired.Replication), MaxSize: desired.SizeMib << 20}
	cmd.Desired.Prefetch = nil
	if err := sendPacket(conn, cmd); err != nil {
		return err
	}
	if !w.want.isMirror() {
		return nil
	}

	// From now on, Supervisor.Accept finds the receiver by its key.
	key, err := readKey(vfs.OS, w.want.Dir)
	if err != nil {
		return err
	}
	w.change(func() {
		w.key = key.Public().(ed25519.PublicKey)
		w.control = conn
	})
	return nil
}

// begin passes the copy to the process, or the reason why that is impossible. After false, the call must be repeated.
func (w *worker) begin(conn *net.UnixConn) bool {
	err := w.reportHang(hangTicks*watchdogTick, func() error { return w.sendCopy(conn) })
	if errors.Is(err, errRepeatBegin) {
		return false
	}
	if err != nil {
		return sendPacket(conn, command{Fail: err.Error()}) == nil
	}
	return true
}

// errRepeatBegin means that nothing is wrong with a copy, but the process does not have it yet.
var errRepeatBegin = errors.New("the begin command must be repeated")

// sendCopy opens and locks the files of the copy, and sends them with a begin command.
func (w *worker) sendCopy(conn *net.UnixConn) error {
	files, err := OpenFiles(vfs.OS, w.want.Dir)
	if errors.Is(err, ErrServed) {
		return errRepeatBegin // the previous process is ending
	}
	if err != nil {
		return err
	}

	// The process gets its own descriptors, and the locks with them.
	defer files.Disk.Close()
	defer files.Label.Close()
	fds := []int{int(files.Disk.Fd()), int(files.Label.Fd())}

	if archive := w.openArchive(); archive != nil {
		defer archive.Close()
		fds = append(fds, int(archive.Fd()))
	}

	cmd := command{Begin: true}
	if w.want.isMirror() {
		key, err := readKey(vfs.OS, w.want.Dir)
		if err != nil {
			return err
		}
		cmd.Key = key
	}

	if err := sendPacket(conn, cmd, fds...); err != nil {
		return errRepeatBegin
	}
	return nil
}

// openArchive returns the archive for saved regions, or nil. A failure is only logged, because a copy on a full disk
// must start too.
func (w *worker) openArchive() vfs.File {
	if w.want.Saved == "" {
		return nil
	}

	archive, err := OpenSaved(vfs.OS, w.want.Saved)
	if err != nil {
		w.s.cfg.Log.Warn("failed to open the archive for the saved regions of a copy", "volume", w.want.Volume, "err", err)
		return nil
	}
	return archive
}
