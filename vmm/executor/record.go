package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// record is the content of instance.json: the facts about an instance that its lock and shim do not
// provide. The record is written before anything else of the instance is created.
type record struct {
	Version int `json:"version"`
	// Record has the lease, the right to run and the exit. The other fields describe the machine and its resources.
	vmrecord.Record
	Hypervisor blixardv1.Hypervisor `json:"hypervisor"`

	// AgentUp is set once the agent of a guest that has booted Kernel has responded.
	AgentUp bool `json:"agentUp,omitempty"`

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

	// Shape describes the machine, which a migration target must match.
	Shape string `json:"shape,omitempty"`
	// Leaving lists the volumes that the target of the offline move in HandedOver may copy.
	Leaving []storage.OpenVolume `json:"leaving,omitempty"`

	// Paths has the data of a Nix runner that are not volumes: see nix_paths.go.
	Paths []runnerPath `json:"paths,omitempty"`
	// Links has the images that may be linked into the working directory.
	Links storage.Links `json:"links,omitempty"`
	// Scratch has the names of the scratch volumes that may exist in the working directory: see scratch.go.
	Scratch []string `json:"scratch,omitempty"`
	// SourceDigests maps the name of each read-only disk to the digest of its source.
	SourceDigests map[string]string `json:"sourceDigests,omitempty"`
	// Name is the VM's name.
	Name string `json:"name,omitempty"`
	// WritableDrives lists the drives that a live migration copies.
	WritableDrives []string `json:"writableDrives,omitempty"`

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

	// ResyncName is the VM's name while the guest needs a resync, and otherwise empty: see resync.go.
	ResyncName string `json:"resyncName,omitempty"`

	// Template is the name of the template that the guest has started from. For Loading, see template.go.
	Template string `json:"template,omitempty"`
	Loading  bool   `json:"loading,omitempty"`

	// Secrets has the names and places of the spec's secrets. SecretsDue is set until the agent has confirmed them.
	Secrets    []*blixardv1.SecretMount `json:"secrets,omitempty"`
	SecretsDue bool                     `json:"secretsDue,omitempty"`
	// Resumed is set if the guest continues from saved or migrated memory.
	Resumed bool `json:"resumed,omitempty"`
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

// core returns the part of the record that package vmrecord owns, or nil for a nil receiver.
func (r *record) core() *vmrecord.Record {
	if r == nil {
		return nil
	}
	return &r.Record
}

// String returns the record's instance. The receiver may be nil.
func (r *record) String() string {
	if r == nil {
		return "nothing"
	}
	return r.Instance.String()
}

// storeRecord is the vmrecord.Store of a VM that has a record.
func (v *vm) storeRecord(next vmrecord.Record) error {
	rec := *v.rec
	rec.Record = next
	return rec.writeFile(v.paths.State)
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
