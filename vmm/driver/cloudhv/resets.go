package cloudhv

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
)

// resetWatcher reads the event monitor's log, and ends a VM whose guest has reset. A reset while no daemon
// was running is ignored, because the guest has been running since.
type resetWatcher struct {
	path    string
	control control
	log     *slog.Logger

	mu       sync.Mutex
	offset   int64 // read so far
	reset    bool
	panicked bool
}

const maxEventBytes = 1 << 20 // bytes that are read at a time

// skipOldEvents moves the read offset to the end of the log.
func (r *resetWatcher) skipOldEvents() {
	if st, err := os.Stat(r.path); err == nil {
		r.offset = st.Size()
	}
}

func (r *resetWatcher) shutDownIfReset(ctx context.Context) {
	r.mu.Lock()
	before := r.reset
	r.readEvents()
	reset := r.reset
	r.mu.Unlock()
	if !reset || before && ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, httpvm.Timeout)
	defer cancel()
	// The process may be exiting already. Otherwise the next poll tries again.
	if err := r.control.put(ctx, "vmm.shutdown", nil); err != nil && !httpvm.IsNotListening(err) && !before {
		r.log.Warn("failed to end a VM whose guest has reset itself; trying again", "events", r.path, "err", err)
	}
}

// readEvents processes new, complete events: JSON objects, each followed by an empty line. A
// truncated event is skipped.
func (r *resetWatcher) readEvents() {
	f, err := os.Open(r.path)
	if err != nil {
		return
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Size() < r.offset {
		r.offset = 0 // truncated, where the file system has no holes
	}
	r.offset, err = f.Seek(r.offset, unix.SEEK_DATA)
	if err != nil {
		return // there is nothing new
	}
	b, err := io.ReadAll(io.LimitReader(f, maxEventBytes))
	if err != nil {
		return
	}
	for {
		event, rest, whole := bytes.Cut(b, []byte("\n\n"))
		if !whole {
			return
		}
		r.offset = r.offset + int64(len(b)-len(rest))
		b = rest
		var e struct {
			Source string `json:"source"`
			Event  string `json:"event"`
		}
		if json.Unmarshal(event, &e) != nil {
			continue
		}
		switch e.Source + " " + e.Event {
		case "guest panic":
			r.panicked = true
		case "vm rebooting":
			r.reset = true
		}
	}
}

func (r *resetWatcher) classifyExit(e shim.Exit, ready bool, console string, dir driver.Dir) *vmm.Exit {
	r.mu.Lock()
	r.readEvents()
	reset := r.reset
	panicked := r.panicked
	r.mu.Unlock()
	details := driver.LastLines(console, 3, 600)
	if text := driver.TailFile(filepath.Join(dir.Run, httpvm.LogFile), 3, 600); e.Code != 0 && text != "" {
		details = text + " / " + details
	}
	switch {
	case panicked:
		return dir.ReportedPanic()
	case reset && driver.ShowsPanic(console):
		return driver.PanicExit(console)
	case reset:
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	case e.Code != 0 && !ready:
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: fmt.Sprintf("cloud-hypervisor ended with exit code %d: %s", e.Code, details)}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Crashed, Message: fmt.Sprintf("cloud-hypervisor ended with exit code %d: %s", e.Code, details)}
	}
	return cmp.Or(dir.ProgramExit(), &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"})
}
