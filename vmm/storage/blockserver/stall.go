package blockserver

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// A disk that hangs or is full ends no session. The block server only reports the stall, because the cluster knows
// whether another host could do better.

const (
	watchdogTick = time.Second
	// hangTicks is how long an operation of the disk may take, in ticks of a watchdog.
	hangTicks = 30
)

// watchdog notices an operation of the disk that does not return. That operation may hold any lock of its role, so the
// watchdog has its own. It counts ticks, so that a pause of the whole process does not count against the disk.
// The zero value is ready.
type watchdog struct {
	mu      sync.Mutex
	now     uint64         // in ticks
	pending map[uint64]int // the number of operations in progress, by the tick of their start
}

// diskWatchdog sees the operations of the only copy that a block server has.
var diskWatchdog watchdog

// begin notes the start of an operation, and returns the argument of end. So "defer w.end(w.begin())" watches a function.
func (w *watchdog) begin() (start uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending == nil {
		w.pending = map[uint64]int{}
	}
	w.pending[w.now]++
	return w.now
}

func (w *watchdog) end(start uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending[start]--
	if w.pending[start] == 0 {
		delete(w.pending, start)
	}
}

// tick advances the time, and reports whether an operation hangs.
func (w *watchdog) tick() (hangs bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.now++
	for start := range w.pending {
		if w.now-start > hangTicks {
			return true
		}
	}
	return false
}

// watchDisk keeps status.IsHung up to date, until the process exits.
func (p *process) watchDisk(w *watchdog) {
	for {
		time.Sleep(watchdogTick)
		hangs := w.tick()
		if hangs != p.currentStatus().IsHung {
			p.report(func(s *status) { s.IsHung = hangs })
		}
	}
}

// reportHang runs an operation of the daemon on the disk of a copy, which the watchdog of the process can't see. The
// copy counts as hung from the limit until the operation returns.
func (w *worker) reportHang(limit time.Duration, operation func() error) error {
	done := make(chan error, 1)
	go func() { done <- operation() }()

	select {
	case err := <-done:
		return err
	case <-time.After(limit):
	}

	w.change(func() { w.status.IsHung = true })
	defer w.change(func() { w.status.IsHung = false })
	return <-done
}

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// spaceRetry is the pause before a write that has found no space is repeated.
const spaceRetry = time.Second

// writeFor performs the change of a request from a device. QEMU pauses its guest when NBD reports a full disk. The
// users of a file would pass the error on to the guest, so their request waits for space instead.
func (s *replicationSession) writeFor(hypervisor device, request nbd.Request) error {
	err := s.write(request)
	_, pausesGuest := hypervisor.(*nbdDevice)
	if pausesGuest || !isFull(err) {
		return err
	}

	s.process.report(func(st *status) { st.IsFull = true })
	for isFull(err) {
		time.Sleep(spaceRetry)
		err = s.write(request)
	}
	s.process.report(func(st *status) { st.IsFull = false })
	return err
}

// Stall returns the fault of a copy whose disk hangs or is full, with a message. Without a stall, the message is "".
func (s *Supervisor) Stall(volume string) (logv1.FileFault, string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	lacksSpace := s.failureOf(volume) != "" && s.failures[volume].isFull
	for _, w := range s.workers {
		if w.want.Volume != volume {
			continue
		}
		if w.status.IsHung {
			return logv1.FileFault_FILE_FAULT_HUNG, "the disk of its host does not respond"
		}
		if w.isFullWriter() {
			lacksSpace = true
		}
	}

	if lacksSpace {
		return logv1.FileFault_FILE_FAULT_FULL, fullMessage
	}
	return logv1.FileFault_FILE_FAULT_UNSPECIFIED, ""
}

const fullMessage = "the disk of its host is full"

func (w *worker) isFullWriter() bool { return w.status.IsFull && !w.want.isMirror() }

// endStall follows the end of a process, with Supervisor.mu held. A writer that was full stays so for failureTime, so
// that its VM is not placed here again.
func (w *worker) endStall() {
	if w.isFullWriter() {
		w.recordFailure(failure{message: fullMessage, isFull: true})
	}
	w.status.IsHung = false
	w.status.IsFull = false
}
