package vmm

import (
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// Observed holds observations of the executor, which executes each Action.
type Observed struct {
	// Inventory marks the first Observed after the daemon starts. Reports then lists every VM found on
	// this host. The host emits no action before that.
	Inventory bool
	Reports   []Report
	Done      []Done
	// Facts, when set, replaces the facts of this host. If VMs are running, the first facts may follow the inventory.
	Facts *logv1.HostFacts
	// Network, when set, replaces the host's report about its networking.
	Network *logv1.HostNetwork
	// Routed, when not 0, is the revision of the network table that the router has carried out.
	Routed uint64
	// Reachable has the node ids of the machines that have answered a machine probe.
	Reachable []uint64
	// Disk, when not 0, is the result of a TestDisk.
	Disk DiskCondition
	// Roots, when not nil, lists the paths of the newest ReconcileRoots that the host lacks.
	Roots *logv1.RootReport
	// Kept, when not 0, is the revision of a KeepList that was applied. Missing lists its snapshots
	// that are absent or incomplete.
	Kept    uint64
	Missing []string
	// Pages lists the existing lease pages, if Inventory is set.
	Pages []shim.Page
	// Volumes, when set, lists all volumes on this host. The node assigns the sequence number.
	Volumes *logv1.VolumeInventory
}

// ErrSuperseded is the result of an action that a later action has made pointless.
var ErrSuperseded = errors.New("the operation was superseded by a later one")
