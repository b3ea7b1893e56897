package executor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
	"github.com/blixard/blixard/vmm/executor/oldservice"
	"github.com/blixard/blixard/vmm/executor/vfio"
	"github.com/blixard/blixard/vmm/guest/guestconn"
	"github.com/blixard/blixard/vmm/network/caddy"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// Host executes the VM manager's actions on this machine.
type Host struct {
	cfg              Config
	paths            layout
	lock             *hostLock
	bootID           string // the kernel's boot id
	pci              *vfio.Bus
	nix              *microvm.Driver // nil without Nix
	hasPIDNamespaces bool
	freezes          bool // new instances can be suspended
	links            *links.Links
	router           *router.Client
	inspector        caddy.Inspector
	networkMode      logv1.NetworkMode
	cgroups          *cgroup.Tree   // nil if cgroups are unavailable
	memory           *memoryLimiter // nil if the host does not overcommit
	users            *isolate.Users // nil if hypervisors run as the daemon's user
	agents           guestconn.Agents
	consoles         guestconn.Consoles

	tools      atomic.Pointer[tools]
	toolsMu    sync.Mutex // serializes findTools
	firstTests sync.Once  // see testedTools

	locationsMu sync.Mutex // serializes storeLocation

	factsMu          sync.Mutex
	facts            *logv1.HostFacts
	network          *logv1.HostNetwork
	inventorySent    bool
	areFactsComplete bool     // the first tests of the tools have ended
	withoutCgroup    []string // uids: see setLacksCgroup

	ctx     context.Context // ends when the host is closed
	cancel  context.CancelFunc
	workers sync.WaitGroup

	observations *queue // calls Config.Observe, in order
	leaseQueue   *queue // runs Extend, which must wait for no disk
	hostQueue    *queue // runs KeepSnapshots
	volumeQueue  *queue // reconciles volumes, one list at a time
	leases       leases

	desiredRoots rootList
	disks        *storage.Store // has volumes, snapshots and orphans
	volumes      *storage.Volumes
	servers      *blockserver.Supervisor
	prefetcher   prefetcher
	snapshots    *storage.Snapshots
	orphans      *storage.Orphans
	templates    *templates.Store
	blocks       *oldservice.Blocks

	mu     sync.Mutex
	closed bool
	vms    map[string]*vm // by uid
}

// New locks the host identity, detects the machine's features and adopts existing VMs. The first
// observation reports all of this, but if VMs are running, the facts may follow later. The error is
// ErrTaken if another daemon runs as this host.
func New(cfg Config) (*Host, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	bootID, err := lease.BootID()
	if err != nil {
		return nil, err
	}

	paths := newLayout(&cfg)
	lock, err := paths.lockHost(cfg.ClusterID, cfg.HostID)
	if err != nil {
		return nil, err
	}

	h := &Host{
		cfg:          cfg,
		paths:        paths,
		lock:         lock,
		bootID:       bootID,
		links:        links.New(cfg.RunRoot, hostIdentity(cfg.ClusterID, cfg.HostID)),
		observations: newQueue(),
		leaseQueue:   newQueue(),
		hostQueue:    newQueue(),
		volumeQueue:  newQueue(),
		leases:       leases{dir: paths.leasesDir(), pages: map[string]*lease.Page{}, log: cfg.Log},
		vms:          map[string]*vm{},
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.createStores()

	if err := h.recoverAndStart(); err != nil {
		h.undoNew()
		return nil, err
	}
	return h, nil
}

// createStores creates the managers of volumes, snapshots, orphaned disks, templates and blocked services.
func (h *Host) createStores() {
	state := h.cfg.StateDir
	h.disks = storage.New(storage.Config{
		System:      storage.Linux,
		Dir:         state,
		Log:         h.cfg.Log,
		OnInventory: func(inventory *logv1.VolumeInventory) { h.sendObservation(vmm.Observed{Volumes: inventory}) },
		OnKept: func(revision uint64, missing []string) {
			h.sendObservation(vmm.Observed{Kept: revision, Missing: missing})
		},
	})
	h.volumes = h.disks.Volumes
	h.snapshots = h.disks.Snapshots
	h.orphans = h.disks.Orphans

	templateDir := cmp.Or(h.cfg.TemplateDir, filepath.Join(state, "templates"))
	h.templates = templates.NewStore(templateDir, h.cfg.Log)
	h.blocks = oldservice.New(cmp.Or(h.cfg.BlockDir, filepath.Join(state, "blocked")), h.cfg.ClusterID)
}

// undoNew releases the parts that a failed New has opened.
func (h *Host) undoNew() {
	h.cancel()
	if h.servers != nil {
		h.servers.Close()
	}
	if h.router != nil {
		h.router.Close()
	}
	if h.cgroups != nil {
		h.cgroups.Close()
	}
	h.lock.release()
}

// recoverAndStart continues where the previous daemon has ended, starts the goroutines, and sends the inventory.
func (h *Host) recoverAndStart() error {
	if err := h.recoverFiles(); err != nil {
		return err
	}
	if err := h.discoverFacts(); err != nil {
		return err
	}

	// The adoption needs the router and the supervisor, because it releases the resources of VMs that have ended.
	if err := h.openRouter(); err != nil {
		return fmt.Errorf("set up the networks: %w", err)
	}
	if err := h.startSupervisor(); err != nil {
		return fmt.Errorf("create the directory of the block servers: %w", err)
	}
	adopted, err := h.adoptVMs()
	if err != nil {
		return err
	}

	volumes, err := h.volumes.Inventory() // the adoption has settled interrupted reverts
	if err != nil {
		return fmt.Errorf("list the volumes: %w", err)
	}
	h.removeLeftovers(adopted)
	pages, err := h.leases.listPages()
	if err != nil {
		return fmt.Errorf("list the lease pages: %w", err)
	}

	h.reconcileNixRoots(adopted)

	// The inventory must be the first observation, so the workers and the queues of the VMs start after it.
	var reports []vmm.Report
	for _, v := range adopted {
		v.suspension.reported = v.buildReport() // no other goroutine uses the VM yet
		reports = append(reports, v.suspension.reported)
		h.vms[v.uid] = v
	}
	h.sendInventory(vmm.Observed{Reports: reports, Pages: pages, Volumes: volumes})

	h.startWorkers()
	for _, v := range adopted {
		h.workers.Go(v.q.runLoop)
		v.q.push(func() {
			v.ensureWatched()
			v.adoptTemplateStart()
		})
	}
	return nil
}

// recoverFiles creates the host's directories, and settles the changes of files that a crash has interrupted.
func (h *Host) recoverFiles() error {
	if err := h.disks.EmptyGarbage(); err != nil {
		return fmt.Errorf("empty the garbage: %w", err)
	}
	if err := h.paths.createDirs(h.bootID); err != nil {
		return fmt.Errorf("create the host's directories: %w", err)
	}
	if err := h.recordHost(); err != nil {
		return fmt.Errorf("record the host in its directories: %w", err)
	}

	// A killed daemon may have left lists and notes without a sync, which this one would not write again.
	for _, dir := range []string{h.paths.seenPathsDir(), h.paths.originalsDir(), h.paths.locationsDir()} {
		if err := durable.SyncDir(dir); !errors.Is(err, fs.ErrNotExist) {
			h.warnIfError("failed to sync a directory of the host", err)
		}
	}
	return h.disks.Recover()
}

// removeLeftovers removes the interfaces and cgroups that belong to no adopted VM, and incomplete snapshots.
func (h *Host) removeLeftovers(adopted []*vm) {
	var uids []string
	for _, v := range adopted {
		uids = append(uids, v.uid)
	}
	isGone := func(uid string) bool { return !slices.Contains(uids, uid) }

	h.warnIfError("failed to detach old VMs", h.router.Detach(isGone))
	h.warnIfError("failed to remove network interfaces of old VMs", h.links.Sweep(uids))
	if h.cgroups != nil {
		h.warnIfError("failed to remove cgroups of old VMs", h.cgroups.Sweep(uids))
	}
	h.warnIfError("failed to remove incomplete snapshots", h.clearJailedSnapshots())
}

// startWorkers starts the goroutines that belong to no VM.
func (h *Host) startWorkers() {
	if h.cgroups != nil { // in the background: there may be many, and nothing depends on it
		h.workers.Go(func() {
			h.warnIfError("failed to remove cgroups of earlier daemons", h.cgroups.SweepOthers(h.ctx))
		})
	}

	if h.memory != nil {
		h.workers.Go(h.memory.run)
	}

	h.workers.Go(h.observations.runLoop)
	h.workers.Go(h.leaseQueue.runLoop)
	h.workers.Go(h.hostQueue.runLoop)
	h.workers.Go(h.watchFacts)
	h.workers.Go(h.watchSharedPaths)
	h.workers.Go(h.watchDisk)
	h.workers.Go(h.watchDevices)
	h.workers.Go(h.retestTools)
	h.workers.Go(func() { h.templates.Run(h.ctx, h.paths.templatesInUse) })

	h.workers.Go(h.volumeQueue.runLoop)
	queueRescan := func() { h.volumeQueue.push(h.volumes.Rescan) }
	queueRetry := func() { h.volumeQueue.push(h.volumes.RetryReconcile) }
	h.workers.Go(func() { h.runEvery(storage.ScanInterval, queueRescan) })
	h.workers.Go(func() { h.runEvery(storage.RetryInterval, queueRetry) })
}

// sendObservation queues a call of Config.Observe, without blocking.
func (h *Host) sendObservation(o vmm.Observed) { h.observations.push(func() { h.cfg.Observe(o) }) }

// Do starts an action without blocking. The result is passed to Config.Observe. The actions for one VM run in the
// order of the calls, except Build, Probe and Abandon. Package hosttest has the whole contract.
func (h *Host) Do(action vmm.Action) {
	switch action.Verb {
	case vmm.Extend:
		h.leaseQueue.push(func() {
			h.leases.deletePages(action.Host, action.Unused)
			h.leases.extendAll(action.Host, action.Leases)
		})

	case vmm.ReconcileRoots:
		h.setDesiredRoots(action)

	case vmm.ReconcileVolumes:
		h.volumeQueue.push(func() {
			h.volumes.SetDesired(action.Volumes, action.Revision)
			h.prefetcher.setDesired(h, action.Volumes)
		})

	case vmm.KeepSnapshots:
		h.hostQueue.push(func() {
			h.snapshots.Reconcile(action.Keep)
			h.releaseSnapshotRunners()
		})
		h.volumeQueue.push(h.volumes.ConfirmDesired) // each host gets this list, after the desired volumes of the same grant

	case vmm.TestDisk:
		go h.testDisk()

	case vmm.ProbeMachines:
		h.startMachineProbes(action.MachineProbes)

	default:
		h.doForVM(action)
	}
}

// doForVM starts an action that names an instance.
func (h *Host) doForVM(action vmm.Action) {
	if err := storage.CheckUID(action.Instance.UID); err != nil {
		done := vmm.Done{Action: action.ID, UID: action.Instance.UID, Err: err.Error()}
		h.sendObservation(vmm.Observed{Done: []vmm.Done{done}})
		return
	}

	switch action.Verb {
	case vmm.Abandon:
		h.startAbandon(action)
	case vmm.Probe:
		h.startProbe(action)
	default:
		h.queueAction(action)
	}
}

// queueAction adds an action to the queue of its VM.
func (h *Host) queueAction(action vmm.Action) {
	// The action waits for earlier Extends, because it may need their lease pages.
	extended := make(chan struct{})
	h.leaseQueue.push(func() { close(extended) })

	// An earlier list of snapshots must not delete one that the action creates. A Rebind creates none, and a daemon
	// that restarts can't wait for the deletion of large files.
	listed := make(chan struct{})
	if action.Verb == vmm.Rebind {
		close(listed)
	} else {
		h.hostQueue.push(func() { close(listed) })
	}

	push := func(v *vm) bool {
		v.cancelSuperseded(action.Verb)
		return v.q.push(func() {
			if h.awaitClosed(extended) && h.awaitClosed(listed) {
				v.runAction(action)
			}
		})
	}
	for !h.withVM(action.Instance.UID, push) {
		// The VM's queue was closed. The next call creates a new one.
	}
}

// awaitClosed waits for a channel, and reports whether it was closed before the host.
func (h *Host) awaitClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-h.ctx.Done():
		return false
	}
}

// findVM returns the VM with a uid, or nil.
func (h *Host) findVM(uid string) *vm {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.vms[uid]
}

// withVM calls f with the VM, which is created if necessary. If f returns false because the VM's
// queue is closed, withVM drops the VM and returns false. The caller then retries.
func (h *Host) withVM(uid string, f func(*vm) bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return true
	}

	v := h.vms[uid]
	if v == nil {
		v = h.newVM(uid)
		h.vms[uid] = v
		h.workers.Go(v.q.runLoop)
	}

	if f(v) {
		return true
	}
	delete(h.vms, uid)
	return false
}

// forgetVM drops a VM that has no files, unless its queue has pending work.
func (h *Host) forgetVM(v *vm) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.vms[v.uid] == v && v.q.closeIfIdle() {
		delete(h.vms, v.uid)
	}
}

// Close stops the Host. VMs keep running, and the next Host adopts them.
func (h *Host) Close() {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return
	}
	h.closed = true
	vms := maps.Clone(h.vms)
	h.mu.Unlock()

	// End all goroutines, before the parts that they use are closed.
	h.cancel()
	h.router.Close()
	for _, v := range vms {
		v.q.close()
	}
	h.leaseQueue.close()
	h.hostQueue.close()
	h.volumeQueue.close()
	h.observations.close()
	h.servers.Close()
	h.workers.Wait()

	for _, v := range vms {
		v.stopWatching()
	}
	h.agents.Close()
	h.consoles.Close()
	h.leases.close()
	if h.cgroups != nil {
		h.cgroups.Close()
	}
	h.lock.release()
}

// runEvery calls do periodically until the host is closed.
func (h *Host) runEvery(interval time.Duration, do func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-h.ctx.Done():
			return
		case <-tick.C:
			do()
		}
	}
}

func (h *Host) warnIfError(what string, err error) {
	if err != nil {
		h.cfg.Log.Warn(what, "err", err)
	}
}
