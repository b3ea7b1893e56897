package executor

import (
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
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
)

// startSupervisor prepares the block servers of replicated volumes, before the VMs are adopted.
func (h *Host) startSupervisor() error {
	// One Refresh covers all changes until it begins.
	var isQueued atomic.Bool
	queueRefresh := func() {
		if isQueued.Swap(true) {
			return
		}
		h.volumeQueue.push(func() {
			isQueued.Store(false)
			h.volumes.Refresh()
		})
	}

	cfg := blockserver.Config{
		Dir:     h.paths.serversDir(),
		Program: shimclient.FindInstalled(blockserver.Name),
		Cgroup:  h.cfg.Spawner.Cgroup,
		Log:     h.cfg.Log,
		Changed: queueRefresh,
	}
	if h.users != nil {
		cfg.User = new(h.users.Last())
	}

	servers, err := blockserver.NewSupervisor(cfg)
	h.servers = servers
	h.volumes.UseServers(servers)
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

	device, err := os.OpenFile(fusedisk.Device, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	return device.Close() == nil
}

// serveDisks gives the replicated disks of a boot their sockets or files, and records their block servers.
func (h *Host) serveDisks(rec *record, boot *driver.Boot) error {
	for i := range boot.Disks {
		disk := &boot.Disks[i]
		if disk.Server == "" {
			continue
		}

		served := h.guestDiskOf(rec, boot, i)
		if served.IsFile && !h.canMountDisks() {
			return fmt.Errorf("the disk %s has copies, for which %s needs a daemon that runs as root, and %s: use QEMU on this host",
				disk.Name, hypervisor.NameOf(rec.Hypervisor), fusedisk.Device)
		}
		mark, err := allowProbes(rec, boot.Dir)
		if err != nil {
			return fmt.Errorf("prepare the block server of the disk %s: %w", disk.Name, err)
		}
		served.ProbeMark = mark

		if boot.Servers == nil {
			boot.Servers = new(shim.Steps)
		}
		if err := h.servers.AddStep(boot.Servers, served); err != nil {
			return fmt.Errorf("prepare the block server of the disk %s: %w", disk.Name, err)
		}

		// The volume is found by the path of its own file, so the record comes before the change of that path.
		for j, open := range rec.Volumes {
			if h.volumes.DiskPath(open.Volume) == disk.Path {
				rec.Volumes[j].Server = disk.Server
			}
		}
		if served.IsFile {
			disk.Path = served.Path
		} else {
			disk.Socket = served.Path
		}
	}
	return nil
}

// guestDiskOf returns how a block server shows one disk of a boot to the hypervisor.
func (h *Host) guestDiskOf(rec *record, boot *driver.Boot, index int) blockserver.GuestDisk {
	disk := boot.Disks[index]
	served := blockserver.GuestDisk{
		Name:   disk.Server,
		Path:   filepath.Join(boot.Dir.Run, fmt.Sprintf("disk%d", index)),
		IsFile: needsDiskFiles(rec.Hypervisor),
		Size:   uint64(disk.Bytes),
		User:   rec.User,
	}
	if rec.Nix != nil { // the runner has the name of the file
		served.Path = filepath.Join(boot.Dir.WorkDir(), disk.Name)
		served.IsFile = true
		served.User = h.nix.User
	}
	return served
}

// prefetcher fetches the artifacts that the VMs of this host's mirrors need for a start. The store keeps an artifact
// as long as the cluster has it.
type prefetcher struct {
	mu        sync.Mutex
	wanted    []*blixardv1.ImageRef
	isRunning bool
}

// setDesired replaces the list, and fetches in the background.
func (p *prefetcher) setDesired(h *Host, desiredVolumes []*logv1.DesiredVolume) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.wanted = nil
	for _, desired := range desiredVolumes {
		p.wanted = append(p.wanted, desired.GetReplication().GetPrefetch()...)
	}
	if len(p.wanted) > 0 && !p.isRunning {
		p.isRunning = true
		h.workers.Go(func() { p.run(h.ctx, h) })
	}
}

// run fetches in rounds, until the newest list is complete.
func (p *prefetcher) run(ctx context.Context, h *Host) {
	var fetched []*blixardv1.ImageRef // the list of the last round, if that has succeeded
	for ctx.Err() == nil {
		wanted, hasWork := p.nextRound(fetched)
		if !hasWork {
			return
		}

		if h.prefetchAll(ctx, wanted) {
			fetched = wanted
		} else {
			fetched = nil
			ctxtime.Sleep(ctx, prefetchRetry)
		}
	}
}

// nextRound returns the newest list, and reports whether it differs from fetched. If not, the goroutine must end,
// because the next setDesired starts another one.
func (p *prefetcher) nextRound(fetched []*blixardv1.ImageRef) ([]*blixardv1.ImageRef, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isEqual := func(a, b *blixardv1.ImageRef) bool { return proto.Equal(a, b) }
	p.isRunning = !slices.EqualFunc(p.wanted, fetched, isEqual)
	return p.wanted, p.isRunning
}

// prefetchAll tries to fetch each artifact, and reports whether no retry is needed.
func (h *Host) prefetchAll(ctx context.Context, artifacts []*blixardv1.ImageRef) bool {
	isComplete := true
	for _, ref := range artifacts {
		if err := h.cfg.Store.Ensure(ctx, h.cfg.Fetcher, ref); err != nil && ctx.Err() == nil {
			h.cfg.Log.Warn("failed to fetch a file for the VM of a copy; trying again", "err", err)
			isComplete = false
		}
	}
	return isComplete
}

// prefetchRetry is the delay before a failed prefetch is repeated.
const prefetchRetry = 30 * time.Second
