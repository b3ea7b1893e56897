package daemon

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// openHost opens the node's executor, which sends its observations to the inbox. builder is nil without Nix.
func (d *daemon) openHost(id core.Identity, in *loop.Inbox, builder *nix.Builder) (*executor.Host, error) {
	devices, err := d.cfg.PCIDevices()
	if err != nil {
		return nil, err
	}

	observe := func(observed vmm.Observed) {
		observed = d.addRole(observed)
		in.Put(core.Observed(observed))
	}
	openMigration := func(ctx context.Context, stream executor.MigrationStream) (migrate.Stream, error) {
		return d.server.Hosts.OpenTransfer(ctx, hostapi.Transfer(stream))
	}

	cfg := executor.Config{
		ClusterID:   id.ClusterID,
		HostID:      strconv.FormatUint(id.ID, 10),
		Version:     d.cfg.Version,
		StateDir:    filepath.Join(d.cfg.DataDir, hostDir),
		BlockDir:    filepath.Join(d.cfg.DataDir, blockDir),
		RunRoot:     d.cfg.RunDir,
		TemplateDir: d.cfg.TemplateDir,
		Store:       d.store,
		Agent:       AgentPath(),

		// Where the executor reports.
		Observe:  observe,
		Log:      d.log,
		Answered: d.metrics.observeAction,
		Booted:   d.metrics.observeBoot,

		// What the executor gets from other nodes.
		Fetcher:       d.server.Hosts,
		OpenVolume:    d.server.Hosts.OpenVolume,
		OpenMigration: openMigration,
		HostKey:       d.server.Keys.Fetch,
		Secret:        d.server.Keys.FetchSecret,

		// What the host offers, and how its VMs run.
		Capacity:    d.cfg.capacityOverride(),
		Labels:      d.cfg.Labels,
		Devices:     devices,
		Cgroup:      d.cfg.Cgroup,
		Spawner:     shimclient.Spawner{Nice: d.cfg.guestNice()},
		Users:       d.cfg.VMUsers,
		Jailer:      d.cfg.Jailer,
		KVM:         d.cfg.KVM,
		NetworkMode: d.cfg.networkModeAt(d.self.Address),
		DenyProcess: !slices.Contains(d.cfg.Allow, "process"),
		AllowPaths:  d.cfg.AllowPaths,
		SharedPaths: d.cfg.SharedPaths,
	}
	if builder != nil { // avoid a typed nil in the interface
		cfg.Nix = builder
	}
	return executor.New(cfg)
}

// localHost implements the parts of hostapi.Host, and api.Guests. The node's executor exists only while
// the node is a host in a cluster.
type localHost struct{ daemon *daemon }

var errNoHost = errors.New("this node does not run VMs (started with --role server)")

func (l localHost) executor() (*executor.Host, error) {
	if live := l.daemon.live.Load(); live != nil && live.host != nil {
		return live.host, nil
	}
	return nil, errNoHost
}

// ReachedHosts returns the ids of the hosts that answer this node through WireGuard, or nil if the node has no executor.
func (d *daemon) ReachedHosts() []uint64 {
	host, err := localHost{d}.executor()
	if err != nil {
		return nil
	}
	return host.ReachedPeers()
}

// acceptCopyStream passes a stream for the mirror of a volume to the executor, if the node has one.
func (l localHost) acceptCopyStream(conn *net.TCPConn) {
	if host, err := l.executor(); err == nil {
		host.AcceptCopyStream(conn)
	}
}

// OpenLog returns the log of a VM or of its build. The error is fs.ErrNotExist if this node has no such log.
func (l localHost) OpenLog(ctx context.Context, req *hostv1.ReadLogRequest) (hostapi.Log, error) {
	host, err := l.executor()
	if err != nil {
		return nil, fs.ErrNotExist
	}

	open := host.Logs
	if req.Build {
		open = host.BuildLogs
	}
	reader, err := open(ctx, bootspec.JoinName(req.VmUid, req.Container), req.Follow, req.TailBytes)
	if errors.Is(err, executor.ErrNoLog) {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}

	if req.Position != "" {
		reader.Resume(req.Position)
	}
	if req.Timestamps {
		reader.AddTimestamps()
	}
	return reader, nil
}

func (l localHost) InspectDomains(ctx context.Context, req *hostv1.InspectDomainsRequest) (*hostv1.InspectDomainsResponse, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	statuses, err := host.InspectDomains(ctx, req.VmUid, req.Names, req.Cached)
	return &hostv1.InspectDomainsResponse{Statuses: statuses}, err
}

func (l localHost) AdmitTransfer(ctx context.Context, t hostapi.Transfer) (func(context.Context, hostapi.Stream) error, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	receive, err := host.Admit(ctx, executor.MigrationStream(t))
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, source hostapi.Stream) error { return receive(ctx, source) }, nil
}

func (l localHost) ExportVolume(ctx context.Context, uid string, migration uint64, volume string, w io.Writer) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.ExportVolume(ctx, uid, migration, volume, w)
}

func (l localHost) ReadDisk(ctx context.Context, volume string, send func(*logv1.VolumeData) error) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.ReadDisk(ctx, volume, send)
}

func (l localHost) CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.CaptureDisks(ctx, req, send)
}

func (l localHost) WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) ([]string, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	return host.WriteVolume(ctx, volume, next)
}

func (l localHost) ListOrphanedDisks() ([]*logv1.OrphanedDisk, error) {
	if host, err := l.executor(); err == nil {
		return host.ListOrphansWithTrash()
	}
	return nil, nil
}

func (l localHost) ReadOrphanedDisk(ctx context.Context, id string, send func(*logv1.VolumeData) error) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.ReadOrphan(ctx, id, send)
}

func (l localHost) AdoptOrphanedDisk(ctx context.Context, id, volume string) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.AdoptOrphan(ctx, id, volume)
}

func (l localHost) DeleteOrphanedDisk(id string) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.DeleteOrphan(id)
}

func (l localHost) ForecastTrash(volumes []*logv1.DesiredVolume) ([]string, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	return host.ForecastTrash(volumes)
}

func (l localHost) Stats(context.Context) []*blixardv1.VMStats {
	host, err := l.executor()
	if err != nil {
		return nil
	}

	var all []*blixardv1.VMStats
	for _, usage := range host.Usage() {
		cpuTime := time.Duration(usage.CPUSeconds * float64(time.Second))
		stats := &blixardv1.VMStats{
			Uid:                  usage.UID,
			Clock:                durationpb.New(sinceBoot()),
			CpuTime:              durationpb.New(cpuTime),
			CpuMillis:            l.history().cpuMillis(usage.UID),
			MemoryUsedBytes:      usage.MemoryBytes,
			StorageReadBytes:     usage.ReadBytes,
			StorageWrittenBytes:  usage.WrittenBytes,
			NetworkReceivedBytes: usage.Received,
			NetworkSentBytes:     usage.Sent,
			ProcessCount:         uint32(usage.Processes),
		}
		if usage.Disks {
			stats.DiskReadBytes = &usage.DiskRead
			stats.DiskWrittenBytes = &usage.DiskWritten
		}
		all = append(all, stats)
	}
	return all
}

func (l localHost) StatsHistory(uid string, after time.Time) *blixardv1.StatsHistory {
	return l.history().read(uid, after)
}

// history returns the figures of the node, which are empty outside of a cluster.
func (l localHost) history() *statsHistory {
	if live := l.daemon.live.Load(); live != nil {
		return &live.stats
	}
	return &statsHistory{}
}

func sinceBoot() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // available since Linux 2.6.39
	return time.Duration(ts.Nano())
}

func (l localHost) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.WithAgent(ctx, uid, do)
}

func (l localHost) WriteConsole(ctx context.Context, uid string, data []byte) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.WriteConsole(ctx, uid, data)
}
