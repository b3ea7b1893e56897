package runner

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
)

// startSupervisor prepares the block servers of replicated volumes, before the VMs are adopted.
func (h *Host) startSupervisor() (err error) {
	var isQueued atomic.Bool
	cfg := blockserver.Config{Dir: h.paths.serversDir(), Cgroup: h.cfg.Spawner.Cgroup, Log: h.cfg.Log, Changed: func() {
		if !isQueued.Swap(true) {
			h.volumeQueue.push(func() {
				isQueued.Store(false)
				h.volumes.Refresh()
			})
		}
	}}
	if h.users != nil {
		cfg.User = new(h.users.Last())
	}
	h.servers, err = blockserver.NewSupervisor(cfg)
	h.volumes.UseServers(h.servers)
	return err
}

// AcceptCopyStream passes an unauthenticated connection, which has begun with blockserver.Marker, to its mirror.
func (h *Host) AcceptCopyStream(c *net.TCPConn) { h.servers.Accept(c) }

// needsDiskFiles reports whether a hypervisor can't use the NBD socket of a block server.
func needsDiskFiles(k blixardv1.Hypervisor) bool { return k != blixardv1.Hypervisor_HYPERVISOR_QEMU }

// canMountDisks reports whether block servers can show their disks as files.
func (h *Host) canMountDisks() bool {
	if os.Geteuid() != 0 || !h.hasPIDNamespaces { // the same right permits mounts
		return false
	}
	f, err := os.OpenFile(fusedisk.Device, os.O_RDWR, 0)
	return err == nil && f.Close() == nil
}

// serveDisks gives the replicated disks of a boot their sockets or files, and records their block servers.
func (h *Host) serveDisks(r *record, b *driver.Boot) error {
	for i := range b.Disks {
		d := &b.Disks[i]
		if d.Server == "" {
			continue
		}
		served := blockserver.GuestDisk{
			Name: d.Server, Path: filepath.Join(b.Dir.Run, fmt.Sprintf("disk%d", i)), IsFile: needsDiskFiles(r.Hypervisor),
			Size: uint64(d.Bytes), User: r.User,
		}
		if r.Nix != nil { // the runner has the name of the file
			served.Path = filepath.Join(b.Dir.WorkDir(), d.Name)
			served.IsFile = true
			served.User = h.nix.User
		}
		if served.IsFile && !h.canMountDisks() {
			return fmt.Errorf("the disk %s has copies, for which %s needs a daemon that runs as root, and %s: use QEMU on this host",
				d.Name, hypervisor.NameOf(r.Hypervisor), fusedisk.Device)
		}
		b.Servers = cmp.Or(b.Servers, new(shim.Steps))
		if err := h.servers.AddStep(b.Servers, served); err != nil {
			return fmt.Errorf("prepare the block server of the disk %s: %w", d.Name, err)
		}
		for j, o := range r.Volumes {
			if h.volumes.DiskPath(o.Volume) == d.Path {
				r.Volumes[j].Server = d.Server
			}
		}
		if served.IsFile {
			d.Path = served.Path
		} else {
			d.Socket = served.Path
		}
	}
	return nil
}

// prefetcher fetches the artifacts that the VMs of this host's mirrors need for a start. The store keeps an artifact
// as long as the cluster has it.
type prefetcher struct {
	mu        sync.Mutex
	wanted    []*logv1.ArtifactSource
	isRunning bool
}

// setOrders replaces the list, and fetches in the background.
func (p *prefetcher) setOrders(h *Host, orders []*logv1.VolumeOrder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wanted = nil
	for _, o := range orders {
		p.wanted = append(p.wanted, o.GetReplication().GetPrefetch()...)
	}
	if len(p.wanted) > 0 && !p.isRunning {
		p.isRunning = true
		h.workers.Go(func() { p.run(h.ctx, h) })
	}
}

func (p *prefetcher) run(ctx context.Context, h *Host) {
	var fetched []*logv1.ArtifactSource // the list of the last round, if that has succeeded
	for ctx.Err() == nil {
		p.mu.Lock()
		wanted := p.wanted
		p.isRunning = !slices.EqualFunc(wanted, fetched, func(a, b *logv1.ArtifactSource) bool { return proto.Equal(a, b) })
		isRunning := p.isRunning
		p.mu.Unlock()
		if !isRunning {
			return
		}
		fetched = wanted
		for _, source := range wanted {
			if err := h.cfg.Store.Ensure(ctx, h.cfg.Fetcher, source); err != nil && ctx.Err() == nil {
				h.cfg.Log.Warn("failed to fetch a file for the VM of a copy; trying again", "err", err)
				fetched = nil
			}
		}
		if fetched == nil && wanted != nil {
			select {
			case <-ctx.Done():
			case <-time.After(prepareRetry):
			}
		}
	}
}
