package executor

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/guest/guestconn"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/artifact"
)

// Config configures a Host.
type Config struct {
	// ClusterID and HostID are the identity of this host: they choose the run
	// directory. HostID is the one in shim.Host.ID.
	ClusterID, HostID string

	// StateDir holds persistent data, and belongs to this daemon only.
	StateDir string
	// BlockDir has the blocks of microvm.nix's services, which outlast StateDir; empty: a directory in StateDir.
	BlockDir string
	// TemplateDir has the templates, and may be shared by daemons; empty: a directory in StateDir.
	TemplateDir string
	// RunRoot is on tmpfs, and the same for all daemons of this machine; empty:
	// DefaultRunRoot.
	RunRoot string

	// Store holds the artifacts. Fetcher downloads missing ones, and may be nil.
	Store   *artifact.Store
	Fetcher artifact.Fetcher

	// Observe receives observations, one at a time. While it blocks, observations are queued and no VM
	// is delayed.
	Observe func(vmm.Observed)

	// Answered and Booted are optional hooks for metrics. Answered gets the duration and result of each
	// action: "ok", "failed", or "overtaken" by a later action. Booted gets the time from the beginning
	// of a Start until the guest runs.
	Answered func(verb vmm.Verb, result string, took time.Duration)
	Booted   func(h blixardv1.Hypervisor, took time.Duration)

	// Log receives messages for operators. Nil discards them.
	Log *slog.Logger

	// Capacity overrides the detected resources, except for fields that are 0.
	Capacity *logv1.Resources
	// Labels of this host.
	Labels map[string]string
	// Devices can be passed through, each to one VM. The facts tell which are usable.
	Devices []*logv1.Device
	// Version of the daemon.
	Version string

	// Hypervisors restricts which of the installed hypervisors are used. Empty allows all.
	Hypervisors []blixardv1.Hypervisor
	// DenyProcess keeps the host from starting VMs that are plain programs. Running ones can still be stopped.
	DenyProcess bool
	// Programs are the paths of hypervisors. Others are looked up in PATH by their usual names.
	Programs map[blixardv1.Hypervisor]string
	// Agent is the path of blixard-guest, for NixOS VMs. Without that file, they have no agent.
	Agent string
	// KVM is whether VMs use KVM; "" is kvm.Auto.
	KVM kvm.Use
	// Nix builds NixOS VMs and flakes. If nil, this host cannot run them.
	Nix microvm.Builder

	// AllowPaths are the host directories that may contain shares, and NixOS volumes with absolute
	// paths.
	AllowPaths []string
	// SharedPaths are reported as HostFacts.shared_paths.
	SharedPaths []string

	// OpenMigration opens a migration stream, and succeeds once the target host's Admit has accepted it. Nil
	// disables live migration.
	OpenMigration func(context.Context, MigrationStream) (migrate.Stream, error)
	// OpenVolume opens the stream of ExportVolume at another host; nil: no disks are moved offline.
	OpenVolume func(ctx context.Context, address, uid string, migration uint64, volume string) (io.ReadCloser, error)
	// HostKey returns the private SSH host key of a VM of this host; nil: VMs that need one don't start.
	HostKey func(ctx context.Context, uid string) ([]byte, error)
	// Secret returns the value of a secret for a VM of this host; nil: VMs with secrets don't start.
	Secret guestconn.FetchSecret

	// Cgroup is the cgroup2 directory in which each VM gets a cgroup. If empty, a delegated cgroup is
	// detected. "none" disables cgroups.
	Cgroup string
	// Virtiofsd is the program that serves the shares of image VMs. If empty, the usual paths are
	// searched.
	Virtiofsd string
	// Users are the users for the hypervisors of image VMs: FIRST-LAST, or one user name. The daemon
	// must be root, except for AutoUsers. If empty or "none", hypervisors run as the daemon's user.
	Users string
	// Jailer is the path of Firecracker's jailer for image VMs, which must then be usable. If empty, the
	// jailer in PATH is used when possible. "none" disables the jailer.
	Jailer string
	// NetworkMode selects how VMs are connected to routed networks; "" is NetworkRootless.
	NetworkMode NetworkMode
	// Spawner starts the shims.
	Spawner shimclient.Spawner
}

// DefaultRunRoot returns the default of Config.RunRoot for the current user.
func DefaultRunRoot() string {
	if os.Geteuid() == 0 {
		return "/run/blixard"
	}

	if dir := os.Getenv("XDG_RUNTIME_DIR"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "blixard")
	}

	uid := strconv.Itoa(os.Geteuid())
	if unix.Access("/run/user/"+uid, unix.W_OK) == nil { // cron and sudo don't set the variable
		return "/run/user/" + uid + "/blixard"
	}
	return "/tmp/blixard-" + uid
}

// validate returns an error if a required field is missing, and sets the defaults of RunRoot and Log.
func (c *Config) validate() error {
	switch {
	case c.ClusterID == "" || c.HostID == "":
		return errors.New("executor: the ids of the cluster and of the host are required")
	case !filepath.IsAbs(c.StateDir):
		return errors.New("executor: the state directory must be an absolute path")
	case c.Store == nil || c.Observe == nil:
		return errors.New("executor: an artifact store and a function for reports are required")
	}

	if c.RunRoot == "" {
		c.RunRoot = DefaultRunRoot()
	}
	if !filepath.IsAbs(c.RunRoot) {
		return errors.New("executor: the run directory must be an absolute path")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return nil
}

func (c *Config) allowsHypervisor(kind blixardv1.Hypervisor) bool {
	return len(c.Hypervisors) == 0 || slices.Contains(c.Hypervisors, kind)
}

// hostIdentity returns the string from which the names of the host's taps and cgroups are derived.
func hostIdentity(clusterID, hostID string) string { return clusterID + " " + hostID }
