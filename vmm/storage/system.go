package storage

import (
	"context"
	"crypto/rand"
	"io"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/ext4"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// System is the operating system below a [Store]. Production has [Linux], and the simulator has one that crashes.
//
// The conversion of images and the archives of directories run other processes, so they work only on Linux.
type System interface {
	vfs.FS

	// Now returns the date, which can jump.
	Now() time.Time
	// Uptime returns a monotonic clock, which counts from any moment of this process.
	Uptime() time.Duration
	// Sleep pauses, and reports whether the caller may continue to wait.
	Sleep(ctx context.Context, pause time.Duration) bool
	// Go runs a function in the background.
	Go(work func())
	// ForEach calls a function for each path, several at a time, and waits for the calls.
	ForEach(paths []string, work func(path string))
	// Random returns the source of keys.
	Random() io.Reader

	// Format gives an empty file a size and a file system.
	Format(ctx context.Context, file vfs.File, size int64) error
	// Reclaim makes the daemon's user the owner of an unused disk image.
	Reclaim(path string) error

	// SendDirectory and ReceiveDirectory copy a directory with its owners, links and attributes, as the functions of those names do.
	SendDirectory(ctx context.Context, dir string, isNix bool, w io.Writer, verify func() error) error
	ReceiveDirectory(dir string, r io.Reader, runner *NixDirectory) error
}

// Linux is the System of a real host.
var Linux System = linux{FS: vfs.OS, start: time.Now()}

type linux struct {
	vfs.FS
	start time.Time
}

func (linux) Now() time.Time            { return time.Now() }
func (l linux) Uptime() time.Duration   { return time.Since(l.start) }
func (linux) Go(work func())            { go work() }
func (linux) Random() io.Reader         { return rand.Reader }
func (linux) Reclaim(path string) error { return hostfs.ReclaimFile(path) }

func (linux) Sleep(ctx context.Context, pause time.Duration) bool { return ctxtime.Sleep(ctx, pause) }

func (linux) ForEach(paths []string, work func(path string)) {
	const maxParallel = 64
	var group errgroup.Group
	group.SetLimit(maxParallel)
	for _, path := range paths {
		group.Go(func() error {
			work(path)
			return nil
		})
	}
	_ = group.Wait() // no call returns an error
}

func (linux) Format(ctx context.Context, file vfs.File, size int64) error {
	return ext4.Format(ctx, osFile(file), size)
}

func (linux) SendDirectory(ctx context.Context, dir string, isNix bool, w io.Writer, verify func() error) error {
	return SendDirectory(ctx, dir, isNix, w, verify)
}

func (linux) ReceiveDirectory(dir string, r io.Reader, runner *NixDirectory) error {
	return ReceiveDirectory(dir, r, runner)
}

// osFile returns a file of Linux in the form that other processes can get.
func osFile(file vfs.File) *os.File { return file.(vfs.OSFile).File }

// pollInterval is the pause between two checks while an operation waits for a desired state or a block server.
const pollInterval = 20 * time.Millisecond

// poll calls isDone until it returns true, the timeout has passed, or ctx has ended.
func poll(ctx context.Context, sys System, timeout time.Duration, isDone func() bool) {
	deadline := sys.Uptime() + timeout
	for !isDone() {
		if sys.Uptime() >= deadline || !sys.Sleep(ctx, pollInterval) {
			return
		}
	}
}
