package executor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/storage"
)

// ErrNoLog means that the log does not exist yet.
var ErrNoLog = errors.New("no log")

// Logs returns the last tail bytes of a VM's console log, or all of it if tail is 0. The log spans
// all attempts. With follow, reading continues until ctx ends, the VM is removed, or the reader is
// closed. The error is ErrNoLog if the VM has not been started on this host.
// The name is the VM's uid, or UID/CONTAINER.
func (h *Host) Logs(ctx context.Context, name string, follow bool, tail uint64) (*console.Reader, error) {
	uid, container := bootspec.SplitName(name)
	if err := storage.CheckUID(uid); err != nil {
		return nil, err
	}

	reader, err := console.Open(ctx, console.PathOf(h.paths.consolePath(uid), container), follow, tail)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: the VM %s has not been started on this host", ErrNoLog, uid)
	}
	return reader, err
}

// LogSizes returns the size of each VM's console log by its uid. The size also changes with the log of each container.
func (h *Host) LogSizes() map[string]int64 {
	h.mu.Lock()
	vms := slices.Collect(maps.Values(h.vms))
	h.mu.Unlock()

	sizes := make(map[string]int64, len(vms))
	for _, v := range vms {
		if info, err := os.Lstat(v.paths.Console); err == nil {
			sizes[v.uid] = info.Size()
		}
	}
	return sizes
}

// NewestOutput calls console.ReadNewest for each log of a VM, and also returns the VM's newest instance. The keys of both
// maps are the names of containers, and "" for the VM itself.
func (h *Host) NewestOutput(uid string, after map[string]string, limit int64) (shim.Instance, map[string]console.Newest, error) {
	rec, err := readRecord(h.paths.stateOf(uid))
	if err != nil {
		return shim.Instance{}, nil, err
	}
	if rec == nil {
		return shim.Instance{}, nil, ErrNoLog
	}

	path := h.paths.consolePath(uid)
	names := []string{""}
	if runsContainers := rec.Token != ""; runsContainers {
		names = append(names, console.Containers(path)...)
	}

	logs := map[string]console.Newest{}
	for _, name := range names {
		logs[name], err = console.ReadNewest(console.PathOf(path, name), after[name], limit)
		if err != nil {
			return shim.Instance{}, nil, err
		}
	}
	return rec.Instance, logs, nil
}

// markLogs begins an attempt in the log of the VM, and in those of its containers.
func (v *vm) markLogs(action vmm.Action) error {
	for _, c := range bootspec.PodContainers(action.Assignment.GetSpec()) {
		if err := console.Mark(console.PathOf(v.paths.Console, c.Name), action.Instance.Attempt); err != nil {
			return err
		}
	}
	return console.Mark(v.paths.Console, action.Instance.Attempt)
}

// BuildLogs is Logs for the log of a VM's newest build on this host. With follow, reading continues
// until that build ends.
func (h *Host) BuildLogs(ctx context.Context, uid string, follow bool, tail uint64) (*console.Reader, error) {
	if err := storage.CheckUID(uid); err != nil {
		return nil, err
	}

	done := h.findVM(uid).buildDone() // before opening the log, in case the build ends in between
	reader, err := console.Open(ctx, h.paths.buildLogPath(uid), follow, tail)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: the VM %s was not built on this host", ErrNoLog, uid)
	}
	if err != nil {
		return nil, err
	}
	reader.Until(done)
	return reader, nil
}

// buildLog writes the log of a VM's newest build. A cached build writes only one message and ends at
// once, which does not replace the previous log.
type buildLog struct {
	path string
	head string // the first line

	mu       sync.Mutex
	buffered []byte // the head and the first write, until more follows or buildLogDelay has passed
	timer    *time.Timer
	file     *console.Writer // nil until openFile has succeeded
	err      error
}

// buildLogDelay is how long the first write is buffered.
const buildLogDelay = 500 * time.Millisecond

func (l *buildLog) Write(output []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	isFirstWrite := l.buffered == nil && l.file == nil
	if isFirstWrite {
		l.buffered = append([]byte(l.head), output...)
		l.timer = time.AfterFunc(buildLogDelay, l.flush)
		return len(output), nil
	}

	l.openFile()
	if l.err != nil {
		return 0, l.err
	}
	return l.file.Write(output)
}

func (l *buildLog) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.openFile()
}

// openFile truncates the log and writes the buffered output, once. A log error does not fail the build.
func (l *buildLog) openFile() {
	if l.file != nil || l.err != nil {
		return
	}

	if err := os.Truncate(l.path, 0); err != nil && !errors.Is(err, os.ErrNotExist) {
		l.err = err
		return
	}
	l.file, l.err = console.Append(l.path, console.Keep)
	if l.err != nil {
		return
	}
	_, l.err = l.file.Write(l.buffered)
}

func (l *buildLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer != nil {
		l.timer.Stop()
	}

	// The message of a cached build is written only if there is no previous log.
	if _, err := os.Lstat(l.path); err != nil && l.buffered != nil {
		l.openFile()
	}

	if l.file != nil {
		_ = l.file.Close() // a log error does not fail the build
	}
	l.err = os.ErrClosed
}
