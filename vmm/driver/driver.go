package driver

import (
	"context"
	"io"
	"os"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
)

// This file is the target side of a live migration. The hypervisor starts as usual, under this
// host's lease, but waits for the guest (-S, -incoming). The record's Incoming flag forbids the
// guest to run. The flag is written before the hypervisor starts, and cleared before the guest
// resumes.

// Receiver is a driver that can start a hypervisor as a migration target.
type Receiver interface {
	PrepareIncoming(context.Context, Dir, shim.Instance, Command) (Command, error)
}

// The balloon driver in a guest allocates unused pages and returns them to the host. A guest that is
// short of memory takes the pages back. See Virtio 1.2, section 5.5.

// Ballooner is a session whose guest has a balloon. Sizes are in MiB.
type Ballooner interface {
	// SetGuestMemory sizes the balloon so that the guest keeps leave of its boot memory.
	SetGuestMemory(ctx context.Context, leave, boot uint64) error
	// GuestMemory returns the memory that the guest currently has.
	GuestMemory(ctx context.Context, boot uint64) (uint64, error)
}

// State is the state of a guest, as its hypervisor reports it.
type State uint8

const (
	NotYet State = iota // starting, exiting, or without a guest
	Running
	Paused
	Waiting     // waiting for an incoming migration or a snapshot
	OutOfSpace  // paused by its hypervisor, because the host's disk is full
	MigratedOut // the guest was migrated, or saved to a file
)

// Control is the set of requests that every hypervisor supports on its socket. A hypervisor may
// hang, so callers need a deadline.
type Control interface {
	QueryState(context.Context) (State, error)
	Pause(context.Context) error
	Resume(context.Context) error
	// Close ends the connection, if there is one.
	Close()
}

// Driver starts and monitors one kind of hypervisor.
type Driver interface {
	// PrepareCommand returns the command for one start, and writes the files that it reads.
	PrepareCommand(context.Context, Boot) (Command, error)
	// OpenSession monitors a live instance until the session is closed. The session calls tell with the
	// guest's first state, and with later changes.
	OpenSession(p Dir, tell func(State)) Session
}

// Builder is a driver that does not boot a kernel and disks from the spec. The runner prepares no
// files for it, so its boot has only the assignment, the instance and the place.
type Builder interface {
	// RequiredArtifacts validates the spec and returns the artifacts to fetch.
	RequiredArtifacts(*logv1.Assignment) ([]*logv1.Artifact, error)
	// BuildVM checks or builds the VM from the fetched artifacts, and writes progress to log. Only Nix
	// returns a runner.
	BuildVM(ctx context.Context, a *logv1.Assignment, log io.Writer) (*logv1.Runner, error)
}

// Session is a driver's connection to one live instance.
type Session interface {
	// RequestStop resumes a paused guest and presses the power button. The call does not wait for the
	// guest to react.
	RequestStop(context.Context, *shims.Shim) error
	// Pause and resume suspend and continue the guest. Both are idempotent.
	Pause(context.Context) error
	Resume(context.Context) error
	// ClassifyExit interprets the hypervisor's exit, after all its processes have ended.
	ClassifyExit(e shim.Exit, ready bool) *vmm.Exit
	// Close stops monitoring, and does not affect the instance.
	Close()
}

// VersionTimeout limits a call with --version.
var VersionTimeout = 10 * time.Second

// ParseVersion returns the first line of a --version output, from its first digit on. Examples:
// "QEMU emulator version 7.2.22 (Debian 1:7.2)", "cloud-hypervisor v53.0", "Firecracker v1.16.1".
func ParseVersion(out string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(out), "\n")
	at := strings.IndexAny(line, "0123456789")
	if at < 0 {
		return ""
	}
	if version := strings.TrimSpace(line[at:]); len(version) <= 100 {
		return strings.ToValidUTF8(version, "?")
	}
	return ""
}

const QMPTimeout = 3 * time.Second

// CPUModel returns a hash of the host's CPU model and flags, which -cpu max exposes to a guest under
// KVM.
func CPUModel() string {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "unknown"
	}
	var words []string
	for _, line := range strings.SplitN(string(b), "\n\n", 2)[:1] {
		for _, l := range strings.Split(line, "\n") {
			key, value, _ := strings.Cut(l, ":")
			switch strings.TrimSpace(key) {
			case "vendor_id", "cpu family", "model", "stepping", "flags":
				words = append(words, strings.TrimSpace(value))
			}
		}
	}
	return storage.ShortHash(16, words...)
}

// Saver is a session that can save and load its guest's memory.
type Saver interface {
	// SaveMemory writes a paused guest's memory to a directory. The guest stays paused, and its disks
	// contain all its writes.
	SaveMemory(ctx context.Context, dir string) error
	// LoadMemory loads saved memory into an instance from prepareRestore. The guest is then paused.
	LoadMemory(ctx context.Context, dir string) error
}

// StallTimeout is how long a save or load may make no progress.
var StallTimeout = 20 * time.Second

// Restorer is a driver whose sessions are savers.
type Restorer interface {
	// PrepareRestore is like prepareCommand, but the hypervisor waits for loadMemory of the snapshot in
	// dir.
	PrepareRestore(ctx context.Context, b Boot, dir string) (Command, error)
	// MachineName describes the virtual hardware. Saved memory can be restored only with the same name
	// and hypervisor version.
	MachineName(*logv1.VMSpec) string
}

// TSCReporter is a driver whose guests depend on the host's TSC frequency.
type TSCReporter interface{ TSCFrequency() string }

// KVMMachineName adds the host's CPU model to a machine name, because a guest under KVM depends on
// it.
func KVMMachineName(machine string) string { return machine + ", kvm, processor " + CPUModel() }

// Timeouts for a request to a local shim or hypervisor, for the kernel to tear down a killed VM, and
// for spawning a shim.
const (
	RequestTimeout = 3 * time.Second
	ExitTimeout    = 5 * time.Second
	SpawnTimeout   = 30 * time.Second
)
