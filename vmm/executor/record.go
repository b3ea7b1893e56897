package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// record is the content of instance.json: the facts about an instance that its lock and shim do not
// provide. The record is written before anything else of the instance is created.
type record struct {
	Version       int                  `json:"version"`
	Instance      shim.Instance        `json:"instance"`
	RunGeneration uint32               `json:"runGeneration"`
	Hypervisor    blixardv1.Hypervisor `json:"hypervisor"`
	// SpecGeneration identifies the spec that the instance was started with, or has last begun to switch to.
	SpecGeneration uint32       `json:"specGeneration,omitempty"`
	Lease          leaseBinding `json:"lease"`

	// Kernel is as in vmm.Report. AgentUp is set once the agent of a guest that has booted that kernel has responded.
	Kernel  string `json:"kernel,omitempty"`
	AgentUp bool   `json:"agentUp,omitempty"`

	// Nix holds the runners of a Nix VM. A VM that was built but never started has attempt 0.
	Nix *nixRunners `json:"nix,omitempty"`
	// GuestBoot is set if the guest reports its boot.
	GuestBoot *guestBoot `json:"guestBoot,omitempty"`
	// SwitchProgram is set until the guest has answered that it runs the system of a switch: see switch.go.
	SwitchProgram string `json:"switchProgram,omitempty"`
	// SwitchError is as in vmm.Report.
	SwitchError string `json:"switchError,omitempty"`

	// Plugs is the number of taps that may exist: see package links.
	Plugs int `json:"plugs,omitempty"`
	// Nets is the guest's configuration of its interfaces, for a resync.
	Nets []boot.Net `json:"nets,omitempty"`
	// Volumes lists the volumes that the instance may have open.
	Volumes []storage.OpenVolume `json:"volumes,omitempty"`
	// User is the hypervisor's user, or nil for the daemon's user.
	User *shim.User `json:"user,omitempty"`

	// Next is the target of an unconfirmed Rebind. The instance has either Lease or Next, and only its
	// shim can tell which.
	Next *leaseBinding `json:"next,omitempty"`
	// PendingMs is the longest lease of all unconfirmed Rebinds.
	PendingMs uint32 `json:"pendingMs,omitempty"`

	// Incoming marks a migration target, whose guest must not run here yet.
	Incoming bool `json:"incoming,omitempty"`
	// Offered is the migration by which the guest may have left, and HandedOver the migration by which
	// it has left. The monitor's state resolves an offer. If the hypervisor exits first, the offer is void, because only
	// HandedOver is ever reported.
	Offered    uint64 `json:"offered,omitempty"`
	HandedOver uint64 `json:"handedOver,omitempty"`
	// PausedMs is for how long the guest had been paused at the offer.
	PausedMs uint32 `json:"pausedMs,omitempty"`
	// Shape describes the machine, which a migration target must match.
	Shape string `json:"shape,omitempty"`
	// Leaving lists the volumes that the target of the offline move in HandedOver may copy.
	Leaving []storage.OpenVolume `json:"leaving,omitempty"`

	// Paths has the data of a Nix runner that are not volumes: see nix_paths.go.
	Paths []runnerPath `json:"paths,omitempty"`
	// Links maps each image that may be linked into the working directory to its inode at the start: see workdir.go.
	Links map[string]uint64 `json:"links,omitempty"`
	// SourceDigests maps the name of each read-only disk to the digest of its source.
	SourceDigests map[string]string `json:"sourceDigests,omitempty"`
	// Name is the VM's name.
	Name string `json:"name,omitempty"`
	// WritableDrives lists the drives that a live migration copies.
	WritableDrives []string `json:"writableDrives,omitempty"`
	// SourceNode is the source node of an Incoming instance.
	SourceNode uint64 `json:"from,omitempty"`

	// Machine is the driver's MachineName, if the driver supports snapshots.
	Machine string `json:"machine,omitempty"`
	// HypervisorVersion is that of the hypervisor when it was started.
	HypervisorVersion string `json:"hypervisor_version,omitempty"`
	// Token is that of the guest's container.Config, which a restored guest keeps.
	Token string `json:"token,omitempty"`
	// BootMiB is the boot memory of a guest with a balloon. MemoryMiB is the guest's size at the last
	// query, or 0 if unknown.
	BootMiB   uint64 `json:"bootMiB,omitempty"`
	MemoryMiB uint64 `json:"memoryMiB,omitempty"`
	// ReservedMiB is the reservation of an instance that has more memory than that, and otherwise 0.
	ReservedMiB uint64 `json:"reservedMiB,omitempty"`

	// Restoring is the RestoreFrom.Index of a restore whose guest has not run yet.
	Restoring uint64 `json:"restoring,omitempty"`
	// Restored is the index of the newest restore whose guest may have run.
	Restored uint64 `json:"restored,omitempty"`
	// ResyncName is the VM's name while the guest needs a resync, and otherwise empty: see resync.go.
	ResyncName string `json:"resyncName,omitempty"`

	// Template is the name of the template that the guest has started from. For Loading, see template.go.
	Template string `json:"template,omitempty"`
	Loading  bool   `json:"loading,omitempty"`
	startValues

	// Shutdown is set if a shutdown of the host ends the instance.
	Shutdown bool `json:"shutdown,omitempty"`
	// Stopped is set if the instance is ended because its VM is not to run.
	Stopped bool `json:"stopped,omitempty"`
	// KilledAfterMs is the grace period after which the host has killed the instance, or 0.
	KilledAfterMs uint32 `json:"killedAfterMs,omitempty"`
	// Exit is how the instance ended, once that is known.
	Exit *vmm.Exit `json:"exit,omitempty"`
	// Boot is the host's boot id at the start, and is cleared when the exit is recorded.
	Boot string `json:"boot,omitempty"`
	// NeverRan is set if no earlier attempt has run on this host. Once Exit is set, NeverRan covers this
	// attempt too: both are written together, by a daemon that has watched the whole attempt.
	NeverRan bool `json:"neverRan,omitempty"`
}

// neverRun reports whether a VM that is not alive has never run on this host.
func (r *record) neverRun() bool {
	if r.Instance.Attempt == 0 {
		return true
	}
	if !r.NeverRan || r.Exit == nil {
		return false
	}

	// The earlier attempts have not run, so the exit of this one decides.
	switch r.Exit.Reason {
	case vocab.StartFailed, vocab.OriginalOn, vocab.PortTaken, vocab.BootFailed, vocab.CopyLost:
		return true
	default:
		return false
	}
}

// leaseBinding is the lease that limits how long an instance may run.
type leaseBinding struct {
	Lease logv1.LeaseClass `json:"lease"`
	Ms    uint32           `json:"ms,omitempty"`
	// Epoch of the page, and its path.
	Epoch uint64 `json:"epoch,omitempty"`
	Page  string `json:"page,omitempty"`
}

const (
	recordFile    = "instance.json"
	recordVersion = 1
)

func (r record) writeFile(dir string) error {
	r.Version = recordVersion
	if err := vmdir.WriteJSON(dir, recordFile, r); err != nil {
		return fmt.Errorf("write the record of the VM: %w", err)
	}
	return nil
}

// readRecord reads instance.json in dir. A missing file gives a nil record without an error.
func readRecord(dir string) (*record, error) {
	content, err := vmdir.ReadFile(filepath.Join(dir, recordFile), maxRecordBytes)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	rec := new(record)
	if err := json.Unmarshal(content, rec); err != nil {
		return nil, fmt.Errorf("%s in %s: %w", recordFile, dir, err)
	}
	return rec, nil
}

// reconcileLease sets Lease to the lease that the shim reports. Next is kept unless it is in effect,
// because a Rebind from this or an earlier daemon may still arrive.
func (r *record) reconcileLease(state shim.State) {
	if r.Next != nil && r.Next.Page == state.Page {
		r.Lease = *r.Next
		r.Next = nil
	}
	if r.Lease.Page == state.Page {
		return
	}

	// The page is not in the record. Assuming the loosest lease is safe.
	if state.Page == "" {
		r.Lease = leaseBinding{Lease: logv1.LeaseClass_LEASE_CLASS_NONE}
		return
	}
	r.Lease = leaseBinding{
		Lease: logv1.LeaseClass_LEASE_CLASS_LONG,
		Ms:    pageMs(state.Page),
		Epoch: state.Host.Epoch,
		Page:  state.Page,
	}
}

// pageMs returns the lease length in a page's name, or 0: see shim.PageName.
func pageMs(path string) uint32 {
	name := strings.TrimSuffix(filepath.Base(path), "ns.lease")
	lastField := name[strings.LastIndexByte(name, '-')+1:]
	ns, err := strconv.ParseUint(lastField, 10, 64)
	if err != nil {
		return 0
	}
	return uint32(ns / nanosPerMs)
}

// String returns the record's instance. The receiver may be nil.
func (r *record) String() string {
	if r == nil {
		return "nothing"
	}
	return r.Instance.String()
}

// startValues is the part of the record that only reports read.
type startValues struct {
	// Restarts is vmm.Action.Restarts.
	Restarts uint32 `json:"restarts,omitempty"`
	// StopGraceMs is the grace period of the spec, for a shutdown without the cluster.
	StopGraceMs uint32 `json:"stopGraceMs,omitempty"`
	// Secrets has the names and places of the spec's secrets. SecretsDue is set until the agent has confirmed them.
	Secrets    []*blixardv1.SecretMount `json:"secrets,omitempty"`
	SecretsDue bool                     `json:"secretsDue,omitempty"`
	// Resumed is set if the guest continues from saved or migrated memory.
	Resumed bool `json:"resumed,omitempty"`
}

// saveRecord writes the VM's record for a caller that continues after a failure.
func (v *vm) saveRecord() {
	if err := v.rec.writeFile(v.paths.State); err != nil {
		v.h.cfg.Log.Warn("failed to write instance.json", "vm", v.rec.Instance, "err", err)
	}
}

// replaceRecord makes r the VM's record, once it is durable. After an error, the VM keeps its record.
func (v *vm) replaceRecord(r record) error {
	if err := r.writeFile(v.paths.State); err != nil {
		return err
	}
	v.rec = &r
	return nil
}
