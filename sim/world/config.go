package world

import (
	"io"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/blocks"
)

// Config describes the machines of a world, and how often their operations fail.
type Config struct {
	Seed   uint64
	Varied Variation
	// Servers are hosts too; Hosts are hosts only. Spares are outside the cluster at first, and
	// alternate between host-only and server.
	Servers, Hosts, Spares int
	// Settings are those of the new cluster, with all defaults filled in.
	Settings *logv1.Settings
	Tick     time.Duration
	// KeepEntries is how many log entries servers keep.
	KeepEntries uint64

	Hardware
	// LargeMachines doubles the CPUs and the memory of each machine.
	LargeMachines bool
	// LimitedShares makes some machines unable to serve some shares: see shares.go.
	LimitedShares bool
	Rates         *Rates

	// Scripted disables random failpoints, so that only armed ones fire.
	Scripted bool
	// Record sets Skip in the failpoints that fire, so that a script can repeat them.
	Record bool
	// Until and UntilEvent, if set, end the run at a time or event count.
	Until      time.Duration
	UntilEvent uint64
	// Mutant is the name of the bug to plant: see package sim/mutants/mutant.
	Mutant string
	// Log, if set, receives every line of the trace.
	Log io.Writer
}

// Hardware describes how machines differ. With the zero value, each machine can run each VM.
type Hardware struct {
	// Small makes the machines so small that not all VMs fit.
	Small bool
	// MixedFeatures makes most machines lack one of Nix, root (for bridges and taps), KVM and QEMU.
	MixedFeatures bool
	// MixedCPUs gives the machines CPUs of three generations and two vendors.
	MixedCPUs bool
	// Uncontained makes every other machine unable to contain the children of a process VM.
	Uncontained bool
	// WithoutFreezer, if set, makes every n-th machine unable to suspend a VM.
	WithoutFreezer int
	// SharedPorts makes pairs of nodes share their host ports, as with 'blixard cluster dev'.
	SharedPorts bool
	// TemplateLimit, if set, overrides how many templates a host keeps.
	TemplateLimit int
	// TemplateIdle, if set, overrides how long a host keeps an unused template.
	TemplateIdle time.Duration
	// HasColdSectors gives each replicated volume ColdSectors more at its start, which have data that no guest writes.
	HasColdSectors bool
	// WorkTime is the first value of Machine.WorkTime.
	WorkTime time.Duration
}

// ColdSectors is one region of the activity log.
const ColdSectors = blocks.RegionSectors

// Rates has the latency of the network, and the probability of each failpoint.
type Rates struct {
	// The network. Lateness is the longest delay of a late message.
	Latency, Lateness     time.Duration
	Drop, Duplicate, Late float64

	// Shims and guests. A Greedy guest ignores its balloon, and a Deaf one its power button.
	ShimSlow, ForkFails, BootHangs, BootSlow, EarlyExit, LateExit float64
	Deaf, Greedy, SlowKill, Zombie, Orphan                        float64
	ShimStalls, FreezerFails                                      float64 // in a suspension: see suspension.go
	ContainerFails                                                float64 // in a pod: see pod.go

	// Hypervisors and migrations.
	PauseFails, APIHangs, ReplyLost, PortTaken float64
	StreamSlow, StreamBreaks, StreamEnds       float64
	EndFails                                   float64 // a Kill or Remove fails or is slow
	ShareFails                                 float64 // virtiofsd fails, or a shared path is unavailable
	KernelFails                                float64 // each step of a start with a new kernel: see kernel.go
	TemplateFails                              float64 // a start from a template fails

	// The records and the run directories of VMs: see record.go.
	RecordFails, RecordLost, RunDirLost float64

	// Builds and files.
	BuildFails, BuildSlow            float64
	SwitchFails                      float64 // a guest does not activate its new system
	NixCollects                      float64 // Nix collects garbage right after a build
	VolumeFull, DiskGone, VolumeGone float64
	SnapshotFails                    float64 // also restores, loads and transfers
	CopyRates

	// Requests.
	Disconnect    float64
	DuplicateLate float64 // a duplicate or retry arrives minutes late
	RevisionAhead float64 // an id has a future revision, as after a restore

	// DecisionPanics is for each write of a decision, and for each Grant. It also gives each server another scheduler: see decisions.go.
	DecisionPanics float64
	// GrantPanics, if set, replaces DecisionPanics for Grants, and each such panic recurs for longer than a lease.
	GrantPanics float64

	// Points has the enabled crash points; false means for one crash only. CrashGap is the mean time
	// between two crashes of a machine at busy points.
	Points   map[string]bool
	CrashGap time.Duration
	// Only, if not nil, lists the failpoints that may fire.
	Only []string
}

// CopyRates has the rates of the failpoints in the streams and in the files of replicated volumes.
type CopyRates struct{ CopyStreams, CopyFails float64 }
