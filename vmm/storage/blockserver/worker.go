package blockserver

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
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
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

const (
	// pollInterval is the time between two looks at a socket or a lock, and also limits the rate of statuses.
	pollInterval = 10 * time.Millisecond
	// restartDelay follows the end of a process that is still wanted. After an error, the delay is ten times as long.
	restartDelay = time.Second
	// stopTimeout is how long a process may take for a close command.
	stopTimeout = closeTimeout + 2*time.Second
)

// worker is the goroutine that supervises one block server.
type worker struct {
	s      *Supervisor
	want   Want
	socket string
	wake   chan struct{}
	done   chan struct{}
	// overdue is closed when the session for a guest has not ended within stopTimeout.
	overdue chan struct{}

	// Supervisor.mu guards these fields.
	order      *logv1.VolumeOrder
	isStopping bool
	control    *net.UnixConn // nil unless connected
	key        []byte        // the public key of a mirror
	status     status
}

// startWorker replaces the worker with a name. The new one begins when the old one has ended.
func (s *Supervisor) startWorker(name string, want Want, isStopping bool) {
	if s.ctx.Err() != nil {
		return
	}
	before := s.workers[name]
	w := &worker{
		s: s, want: want, order: want.Order, isStopping: isStopping, socket: filepath.Join(s.cfg.Dir, name),
		wake: make(chan struct{}, 1), done: make(chan struct{}), overdue: make(chan struct{}),
	}
	s.workers[name] = w
	s.running.Go(func() {
		defer close(w.done)
		if before != nil {
			<-before.done
		}
		w.run()
		w.change(func() {
			if s.workers[name] == w {
				delete(s.workers, name)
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

func (w *worker) current() (order *logv1.VolumeOrder, isStopping bool) {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	return w.order, w.isStopping
}

func (w *worker) run() {
	for w.s.ctx.Err() == nil {
		_, isStopping := w.current()
		c, err := dialControl(w.socket)
		delay := restartDelay
		switch {
		case err == nil:
		case isStopping:
		case w.want.Guest != "": // the shim is starting the process, or ending the VM
			delay = 3 * pollInterval
		case w.s.Failure(w.want.Volume) == "": // a session would drop the copies that the cluster can move to
			if c, err = w.spawn(); err != nil && w.s.ctx.Err() == nil {
				w.s.cfg.Log.Warn("failed to start the block server of a copy", "volume", w.want.Volume, "err", err)
				w.accept(status{Error: "start the block server: " + err.Error()})
			}
		}
		if c != nil {
			isStopping = w.serve(c)
		}
		if w.status.Error != "" { // only this goroutine changes it
			delay = 10 * restartDelay
		}
		if isStopping && w.s.ctx.Err() == nil {
			_ = os.Remove(w.socket) // the process may never have created it
			return
		}
		w.pause(delay)
	}
}

// pause waits for a time, unless the worker must stop.
func (w *worker) pause(delay time.Duration) {
	for end := time.After(delay); ; {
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

// spawn starts a process in a session of its own, and connects to it.
func (w *worker) spawn() (*net.UnixConn, error) {
	// Not a pipe: the process outlives the daemon.
	fd, err := unix.MemfdCreate("stderr", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	log := os.NewFile(uintptr(fd), "stderr")
	cmd := &exec.Cmd{
		Path:        "/proc/self/exe", // an upgrade may have replaced the file
		Args:        []string{Name, options{Control: w.socket, IsMirror: w.want.isMirror(), User: w.s.cfg.User}.String()},
		Env:         []string{}, // the daemon's environment may have secrets
		Dir:         "/",
		Stderr:      log,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if w.s.cfg.Cgroup != "" {
		f, err := os.Open(w.s.cfg.Cgroup)
		if err != nil {
			return nil, errors.Join(err, log.Close())
		}
		defer f.Close()
		cmd.SysProcAttr.CgroupFD = int(f.Fd())
		cmd.SysProcAttr.UseCgroupFD = true
	}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, log.Close())
	}
	ended := make(chan error, 1)
	go func() {
		defer log.Close()
		err := cmd.Wait()
		text := make([]byte, 1024)
		n, _ := log.ReadAt(text, 0)
		ended <- fmt.Errorf("%q (%w)", bytes.TrimSpace(text[:n]), err)
		if err != nil && w.s.ctx.Err() == nil {
			w.s.cfg.Log.Warn("the block server of a copy has failed", "volume", w.want.Volume, "err", err, "output", string(text[:n]))
		}
	}()
	for timeout := time.After(firstDaemonTimeout); ; {
		if c, err := dialControl(w.socket); err == nil {
			return c, nil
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

// accept records an untrusted status.
func (w *worker) accept(st status) {
	st.sanitize(w.want.isMirror())
	w.change(func() {
		if st.DiskFailed && !w.status.DiskFailed && !w.want.isMirror() {
			w.s.failures[w.want.Volume] = failure{message: st.Error, until: time.Now().Add(failureTime), isFull: st.IsFull}
		}
		if st.Error != "" && st.Error != w.status.Error {
			w.s.cfg.Log.Warn("a block server reports an error", "volume", w.want.Volume, "err", st.Error)
		}
		w.status = st
	})
}

// readStatuses returns a channel that is closed when the connection has ended. The caller must drain it.
func readStatuses(c *net.UnixConn) <-chan status {
	statuses := make(chan status)
	go func() {
		defer close(statuses)
		for buffer := make([]byte, maxPacket); ; time.Sleep(pollInterval) {
			var st status
			n, err := c.Read(buffer)
			if errors.Is(err, unix.ECONNRESET) { // the process has exited with an unread command; its last status follows
				continue
			}
			if err != nil || json.Unmarshal(buffer[:n], &st) != nil {
				return
			}
			statuses <- st
		}
	}()
	return statuses
}

// serve exchanges commands and statuses until the connection ends, and reports whether it has stopped the process.
func (w *worker) serve(c *net.UnixConn) (hasStopped bool) {
	statuses := readStatuses(c)
	defer func() {
		c.Close()
		for range statuses {
		}
		w.change(w.endStall)
		w.change(func() {
			w.control = nil
			w.status.Change = nil
			w.status.Progress = nil
		})
	}()
	var (
		sent            *logv1.VolumeOrder
		last            *status // nil before the first
		isBegun         bool
		retry, deadline <-chan time.Time
	)
	files := w.identifyFiles()
	for {
		order, isStopping := w.current()
		// A receiver would keep writing to the old files, and showing the old key. The next one opens the present ones.
		if now := w.identifyFiles(); now != files {
			files = now
			_ = sendPacket(c, command{Close: true}) // it fails only if the process has ended
		}
		if last != nil && !last.Ended && order != nil {
			if isBegun = isBegun || last.Begun; !isBegun && !isStopping {
				if isBegun = w.begin(c); !isBegun {
					retry = time.After(pollInterval)
				}
			}
			if isBegun && !proto.Equal(order, sent) {
				if w.sendOrder(c, order) == nil {
					sent = order
				} else {
					retry = time.After(restartDelay)
				}
			}
		}
		if isStopping && deadline == nil {
			deadline = time.After(w.s.stopTimeout)
			_ = sendPacket(c, command{Close: true}) // the deadline covers a failure
		}
		if isStopping && last != nil && last.Ended && w.want.Guest != "" {
			return true
		}
		select {
		case st, ok := <-statuses:
			if !ok {
				return isStopping
			}
			w.accept(st)
			last = &st
		case <-w.wake:
		case <-retry:
		case <-deadline:
			if w.want.Guest != "" { // its end would end a VM in the middle of a move; the shim ends it with the VM
				close(w.overdue)
				break
			}
			w.s.cfg.Log.Warn("killing a block server that does not end", "volume", w.want.Volume, "err", killPeer(c))
			return true
		case <-w.s.ctx.Done():
			return false
		}
	}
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

	key, _ := readKey(w.want.Dir) // the report of the copy has the error
	return fileSet{diskInode: inodeOf(DiskFile), labelInode: inodeOf(LabelFile), key: string(key)}
}

// sendOrder passes an order on. A receiver gets streams only afterwards.
func (w *worker) sendOrder(c *net.UnixConn, order *logv1.VolumeOrder) error {
	cmd := command{Order: proto.CloneOf(order.Replication), MaxSize: order.SizeMib << 20}
	cmd.Order.Prefetch = nil
	if err := sendPacket(c, cmd); err != nil || !w.want.isMirror() {
		return err
	}
	key, err := readKey(w.want.Dir)
	if err == nil {
		w.change(func() {
			w.key = key.Public().(ed25519.PublicKey)
			w.control = c
		})
	}
	return err
}

// begin passes the copy to the process, or the reason why that is impossible. After false, the call must be repeated.
func (w *worker) begin(c *net.UnixConn) bool {
	cmd := command{Begin: true}
	var fds []int
	var err error
	for _, name := range []string{DiskFile, LabelFile} {
		var f *os.File
		if f, err = os.OpenFile(filepath.Join(w.want.Dir, name), os.O_RDWR|unix.O_NOFOLLOW, 0); err != nil {
			break
		}
		defer f.Close()
		fds = append(fds, int(f.Fd()))
	}
	// The process gets the locks with the descriptors. That of the disk keeps others from deleting or attaching it.
	for i := 0; err == nil && i < len(fds); i++ {
		err = unix.Flock(fds[i], unix.LOCK_EX|unix.LOCK_NB)
	}
	if err == unix.EWOULDBLOCK {
		return false // the previous process is ending
	}
	if err == nil && w.want.Saved != "" {
		// A copy on a full disk must start too.
		if saved, err := openSaved(w.want.Saved); err != nil {
			w.s.cfg.Log.Warn("failed to open the archive for the saved regions of a copy", "volume", w.want.Volume, "err", err)
		} else {
			defer saved.Close()
			fds = append(fds, int(saved.Fd()))
		}
	}
	if err == nil && w.want.isMirror() {
		cmd.Key, err = readKey(w.want.Dir)
	}
	if err != nil {
		cmd = command{Fail: err.Error()}
		fds = nil
	}
	return sendPacket(c, cmd, fds...) == nil
}

// withFD calls f with the descriptor of a connection, unless that is closed.
func withFD(c syscall.Conn, f func(fd int)) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// killPeer kills the process that listens on a control socket, unless the connection has ended.
func killPeer(c *net.UnixConn) (err error) {
	withFD(c, func(fd int) {
		var peer *unix.Ucred
		if peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err != nil || peer.Pid <= 0 {
			return
		}
		// A process closes its sockets before its pid is free. So while the connection is open, p is that process.
		p := vmdir.Identify(int(peer.Pid))
		state := []unix.PollFd{{Fd: int32(fd)}}
		for err = unix.EINTR; err == unix.EINTR; {
			_, err = unix.Poll(state, 0)
		}
		if err == nil && state[0].Revents&unix.POLLHUP == 0 {
			err = vmdir.KillProcess(p)
		}
	})
	return err
}
