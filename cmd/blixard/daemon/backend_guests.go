package daemon

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/runner"
)

// daemonGuests implements rpc.Guests by delegating to the node's host.
type daemonGuests struct{ d *daemon }

var errNoHost = errors.New("this node does not run VMs (started with --role server)")

func (g daemonGuests) requireHost() (*runner.Host, error) {
	if w := g.d.world.Load(); w != nil && w.host != nil {
		return w.host, nil
	}
	return nil, errNoHost
}

func (g daemonGuests) Stats(context.Context) (all []*blixardv1.VMStats) {
	h, err := g.requireHost()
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
			s.DiskReadBytes, s.DiskWrittenBytes = &u.DiskRead, &u.DiskWritten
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

func (g daemonGuests) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	h, err := g.requireHost()
	if err != nil {
		return err
	}
	return h.WithAgent(ctx, uid, do)
}

func (g daemonGuests) WriteConsole(ctx context.Context, uid string, data []byte) error {
	h, err := g.requireHost()
	if err != nil {
		return err
	}
	return h.WriteConsole(ctx, uid, data)
}
