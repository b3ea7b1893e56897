package cloudhv

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
)

// eventWatcher reads the event monitor's log, and ends a VM whose guest has reset. The log belongs to one instance,
// so a new daemon also finds what has happened without one.
type eventWatcher struct {
	path    string
	control control
	log     *slog.Logger

	mu       sync.Mutex
	offset   int64 // read so far
	reset    bool
	panicked bool
	pausing  bool // a pause has begun, and has not succeeded
}

const maxEventBytes = 1 << 20 // bytes that are read at a time

// event is an entry of the event monitor's log.
type event struct {
	Source string `json:"source"`
	Name   string `json:"event"`
}

// The events that end a VM.
var (
	panicEvent = event{Source: "guest", Name: "panic"}
	resetEvent = event{Source: "vm", Name: "rebooting"}
)

// The events of a pause.
var (
	pausingEvent = event{Source: "vm", Name: "pausing"}
	pausedEvent  = event{Source: "vm", Name: "paused"}
	resumedEvent = event{Source: "vm", Name: "resumed"}
)

// isPausing reads the new events, and reports whether a pause has begun and has not succeeded.
func (r *eventWatcher) isPausing() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readEvents()
	return r.pausing
}

// shutDownIfReset reads the new events, and ends cloud-hypervisor if the guest has reset.
func (r *eventWatcher) shutDownIfReset(ctx context.Context) {
	r.mu.Lock()
	isRetry := r.reset
	r.readEvents()
	hasReset := r.reset
	r.mu.Unlock()

	if !hasReset {
		return
	}
	if isRetry && ctx.Err() != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, httpvm.Timeout)
	defer cancel()
	err := r.control.put(ctx, "vmm.shutdown", nil)
	if err == nil || httpvm.IsNotListening(err) { // the process may be exiting already
		return
	}

	// Each poll tries again, so only the first failure is logged.
	if !isRetry {
		r.log.Warn("failed to end a VM whose guest has reset itself; trying again", "events", r.path, "err", err)
	}
}

// readEvents processes new, complete events: JSON objects, each followed by an empty line. A
// truncated event is skipped. The caller holds r.mu.
func (r *eventWatcher) readEvents() {
	const separator = "\n\n"
	unread := r.readFromOffset()
	for {
		text, rest, isComplete := bytes.Cut(unread, []byte(separator))
		if !isComplete {
			return
		}
		r.offset += int64(len(text) + len(separator))
		unread = rest

		var e event
		if err := json.Unmarshal(text, &e); err != nil {
			continue
		}
		switch e {
		case panicEvent:
			r.panicked = true
		case resetEvent:
			r.reset = true
		case pausingEvent:
			r.pausing = true
		case pausedEvent, resumedEvent:
			r.pausing = false
		}
	}
}

// readFromOffset returns the next part of the log, or nil. The shim drops the beginning of a long log, so the
// method first moves r.offset to the data that still exist.
func (r *eventWatcher) readFromOffset() []byte {
	f, err := os.Open(r.path)
	if err != nil {
		return nil
	}
	defer f.Close()

	if info, err := f.Stat(); err != nil || info.Size() < r.offset {
		r.offset = 0 // truncated, where the file system has no holes
	}
	start, err := f.Seek(r.offset, unix.SEEK_DATA)
	if err != nil {
		return nil // there is nothing new; r.offset must stay, or old resets would be read again
	}
	r.offset = start

	data, err := io.ReadAll(io.LimitReader(f, maxEventBytes))
	if err != nil {
		return nil
	}
	return data
}

func (r *eventWatcher) classifyExit(e shim.Exit, ready bool, console string, dir driver.Dir) *vmm.Exit {
	r.mu.Lock()
	r.readEvents()
	hasReset := r.reset
	panicked := r.panicked
	r.mu.Unlock()

	switch {
	case panicked:
		return dir.ReportedPanic()
	case hasReset && driver.ShowsPanic(console): // with panic=-1, a panic ends in a reset
		return driver.PanicExit(console)
	case hasReset:
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	case e.Code != 0 && !poweredOffDuringPass(console):
		return explainFailure(e, ready, console, dir)
	}

	if exit := dir.ProgramExit(); exit != nil {
		return exit
	}
	return &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"}
}

// poweredOffDuringPass reports whether cloud-hypervisor has failed only because it can't end a machine that it is sending.
func poweredOffDuringPass(console string) bool {
	return strings.Contains(console, "Error shutting down VMM") && strings.Contains(console, "VM is currently migrating")
}

// explainFailure returns the exit of a cloud-hypervisor whose exit code is not 0.
func explainFailure(e shim.Exit, ready bool, console string, dir driver.Dir) *vmm.Exit {
	details := driver.Excerpt(console)
	if log := driver.FileExcerpt(filepath.Join(dir.Run, httpvm.LogFile)); log != "" {
		details = log + " / " + details
	}

	exit := &vmm.Exit{
		Code:    int32(e.Code),
		Reason:  vocab.Crashed,
		Message: fmt.Sprintf("cloud-hypervisor ended with exit code %d: %s", e.Code, details),
	}
	if !ready {
		exit.Reason = vocab.BootFailed
	}
	return exit
}
