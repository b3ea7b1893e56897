package daemon

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/runner"
)

// localHost implements the parts of hostapi.Host, and api.Guests. The node's runner exists only while
// the node is a host in a cluster.
type localHost struct{ daemon *daemon }

var errNoHost = errors.New("this node does not run VMs (started with --role server)")

func (l localHost) runner() (*runner.Host, error) {
	if live := l.daemon.live.Load(); live != nil && live.host != nil {
		return live.host, nil
	}
	return nil, errNoHost
}

// ReachedHosts returns the ids of the hosts that answer this node through WireGuard, or nil if the node has no runner.
func (d *daemon) ReachedHosts() []uint64 {
	if h, err := (localHost{d}).runner(); err == nil {
		return h.ReachedPeers()
	}
	return nil
}

func (l localHost) OpenLog(ctx context.Context, req *hostv1.ReadLogRequest) (hostapi.Log, error) {
	h, err := l.runner()
	if err != nil {
		return nil, fs.ErrNotExist
	}
	open := h.Logs
	if req.Build {
		open = h.BuildLogs
	}
	r, err := open(ctx, req.VmUid, req.Follow, req.TailBytes)
	switch {
	case errors.Is(err, runner.ErrNoLog):
		return nil, fs.ErrNotExist
	case err != nil:
		return nil, err
	case req.Position != "":
		r.Resume(req.Position)
	}
	if req.Timestamps {
		r.AddTimestamps()
	}
	return r, nil
}

func (l localHost) AdmitTransfer(ctx context.Context, t hostapi.Transfer) (func(context.Context, hostapi.Stream) error, error) {
	h, err := l.runner()
	if err != nil {
		return nil, err
	}
	receive, err := h.Admit(ctx, runner.MigrationStream(t))
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, source hostapi.Stream) error { return receive(ctx, source) }, nil
}

func (l localHost) ExportVolume(ctx context.Context, uid string, migration uint64, volume string, w io.Writer) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.ExportVolume(ctx, uid, migration, volume, w)
}

func (l localHost) ReadDisk(ctx context.Context, volume string, send func(*logv1.VolumeData) error) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.ReadDisk(ctx, volume, send)
}

func (l localHost) CaptureDisks(ctx context.Context, vm string, disks []string, moment func(string) error, send func(*logv1.VolumeData) error) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.CaptureDisks(ctx, vm, disks, moment, send)
}

func (l localHost) WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.WriteVolume(ctx, volume, next)
}

func (l localHost) ReadSnapshot(ctx context.Context, snapshot string, send func(*logv1.VolumeData) error) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.ReadSnapshot(ctx, snapshot, send)
}

func (l localHost) WriteSnapshot(ctx context.Context, snapshot string, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	h, err := l.runner()
	if err != nil {
		return nil, err
	}
	return h.WriteSnapshot(ctx, snapshot, next)
}

func (l localHost) ListOrphanedDisks() ([]*logv1.OrphanedDisk, error) {
	if h, err := l.runner(); err == nil {
		return h.ListOrphans()
	}
	return nil, nil
}

func (l localHost) AttachOrphanedDisk(ctx context.Context, id, volume string) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.AttachOrphan(ctx, id, volume)
}

func (l localHost) DeleteOrphanedDisk(id string) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.DeleteOrphan(id)
}

func (l localHost) Stats(context.Context) (all []*blixardv1.VMStats) {
	h, err := l.runner()
	if err != nil {
		return nil
	}
	for _, u := range h.Usage() {
		s := &blixardv1.VMStats{
			Uid: u.UID, Clock: durationpb.New(sinceBoot()), CpuTime: durationpb.New(time.Duration(u.CPUSeconds * 1e9)), MemoryUsedBytes: u.MemoryBytes,
			StorageReadBytes: u.ReadBytes, StorageWrittenBytes: u.WrittenBytes,
			NetworkReceivedBytes: u.Received, NetworkSentBytes: u.Sent, ProcessCount: uint32(u.Processes),
		}
		if u.Disks {
			s.DiskReadBytes = &u.DiskRead
			s.DiskWrittenBytes = &u.DiskWritten
		}
		all = append(all, s)
	}
	return all
}

func sinceBoot() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // available since Linux 2.6.39
	return time.Duration(ts.Nano())
}

func (l localHost) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.WithAgent(ctx, uid, do)
}

func (l localHost) WriteConsole(ctx context.Context, uid string, data []byte) error {
	h, err := l.runner()
	if err != nil {
		return err
	}
	return h.WriteConsole(ctx, uid, data)
}
