package router

import (
	"log/slog"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// Backend carries the packets of a host. The router calls one method at a time.
type Backend interface {
	// Update carries out the changes of s.Table.Plan and of the attachments. In the first call, all entries
	// of the plan are new, and an earlier router may have left anything behind. A change is passed only once,
	// so Check must repair what has failed.
	Update(s State) error
	// Check is called each second, after the first Update. Check repairs what differs from s, and sets the fields
	// detail, unreachable_peers, narrow_paths, port_conflicts, floating and firewall of the report.
	Check(s State, report *logv1.HostNetwork) error
	// Leave removes everything that this or an earlier router has set up. The process ends afterwards.
	Leave() error
}

// Prober is a Backend that has a tunnel.
type Prober interface {
	// Reached returns the ids of the peers that answer. They are not in the report, which the cluster stores.
	Reached() []uint64
}

// State is what a Backend must set up. The table may be read only during the call that passes it.
type State struct {
	Table *netplan.Table
	// Attachments are by MAC address. One carries packets only while Table.Plan.Guests has its UID and MAC.
	Attachments map[string]Attachment
	// LeaseDeadline is the end of the host's lease in BOOTTIME nanoseconds, or 0. Only floating addresses depend on it.
	LeaseDeadline int64
	// LegacyFirewalls is the result of ruleset.LegacyFamilies, which only root can get.
	LegacyFirewalls []string
}

// Attachment is an interface of a VM that has a process on this host, or is about to get one.
type Attachment struct {
	UID string
	// MAC is in lower case, with colons.
	MAC string
	// Tap is the name of the tap in mode ROOT.
	Tap string
	// Socket is the path at which the hypervisor will listen in mode ROOTLESS.
	Socket string
	// Listeners has the published ports at which the guest has listened. It is nil until its agent has answered.
	Listeners Listeners
}

// Env is what a Backend gets from its process.
type Env struct {
	Identity
	// Dir is a directory in memory that outlives the process. A backend can open files there only while it is opened itself.
	Dir string
	Log *slog.Logger
	// View calls read with the table, which does not change meanwhile. Any goroutine may call View.
	View func(read func(*netplan.Table))
	// DialHypervisor has the daemon connect to a hypervisor.
	DialHypervisor Dialer
}

// Identity is fixed for the life of a router.
type Identity struct {
	Node uint64
	Mode logv1.NetworkMode
	// Key is the host's private WireGuard key.
	Key [32]byte
}
