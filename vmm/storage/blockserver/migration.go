package blockserver

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// A live migration under cloud-hypervisor needs two things that QEMU does not.
//
// On the source, the hypervisor pauses its guest without a flush. The guest continues on the target as if each write had
// reached its disk, so the host has to flush.
//
// On the target, the hypervisor reads each disk to check its format when it loads the guest. The session can begin only
// after that, so those reads get zeros, which is a raw disk. A guest must never get them. So they end with the removal of
// a file, which takes effect at once and needs no connection. The daemon removes it before the guest may run.

// Sync returns nil when all earlier writes to the disk of a guest are durable on all in-sync copies. guest is the
// name from NewGuestName.
func (s *Supervisor) Sync(ctx context.Context, guest string) error {
	socket, err := s.passSocket(ctx, guest, command{Sync: true})
	if err != nil {
		return err
	}
	defer socket.Close()
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
	defer stop()

	if _, err := socket.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("the block server has not confirmed the sync: %w", cmp.Or(context.Cause(ctx), err))
	}
	return nil
}

// serveSync answers a command.Sync, and closes the socket. After the end of a session with writes, it never returns.
func (s *replicationSession) serveSync(socket *os.File) {
	defer socket.Close()
	<-s.flush()
	_, _ = socket.Write([]byte{0}) // the daemon may have given up
}

// openProbeMark returns nil for a process without GuestDisk.ProbeMark.
func openProbeMark(opts options) (*os.File, error) {
	if opts.ProbeMark == "" {
		return nil, nil
	}
	return os.Open(opts.ProbeMark)
}

// isProbing reports whether the file of GuestDisk.ProbeMark still exists. Only the goroutine of serveRequests calls it.
func (s *replicationSession) isProbing() bool {
	if s.probeMark == nil {
		return false
	}

	var mark unix.Stat_t
	if err := unix.Fstat(int(s.probeMark.Fd()), &mark); err == nil && mark.Nlink > 0 {
		return true
	}
	_ = s.probeMark.Close() // it was only read
	s.probeMark = nil
	return false
}
