package shimproc

import (
	"encoding/binary"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// worker runs the jobs that may wait for a disk, in order, so that the loop never does.
type worker struct {
	jobs      chan func()
	result    chan shim.Input
	hasResult int // an eventfd, which is readable while a result waits
}

// maxJobs exceeds the jobs that can wait at once: one Fork or Sweep, one Publish and one Record.
const maxJobs = 4

func (w *worker) open() (err error) {
	w.jobs = make(chan func(), maxJobs)
	w.result = make(chan shim.Input, 1)
	w.hasResult, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	return os.NewSyscallError("eventfd", err)
}

// runJobs returns after finish, when all jobs are done. If there is a VM, the first job is its Fork.
//
// Only that job runs on the calling thread. The VM is killed when that thread ends, and a thread that waits for a
// disk can't end.
func (w *worker) runJobs() {
	if first, ok := <-w.jobs; ok {
		first()
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for job := range w.jobs {
			job()
		}
	}()
	<-done
}

func (w *worker) finish() { close(w.jobs) }

func (w *worker) queue(job func()) { w.jobs <- job }

// begin queues a job whose result the loop takes with takeResult.
func (w *worker) begin(job func() shim.Input) {
	w.queue(func() {
		w.result <- job()
		_, _ = unix.Write(w.hasResult, binary.NativeEndian.AppendUint64(nil, 1)) // fails only after 2^64 results
	})
}

func (w *worker) takeResult() shim.Input {
	var count [8]byte
	_, _ = readRetrying(w.hasResult, count[:]) // only resets the counter
	return <-w.result
}
