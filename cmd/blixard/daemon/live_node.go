package daemon

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/loop"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim/lease"
)

// liveNode is a running core.Node with its goroutines and I/O:
//
//	   peer.Peers ──Receive──┐              ┌──► bolt.Disk      Write
//	      clients ──Request──┤   ┌──────┐   ├──► peer.Peers     Send
//	    bolt.Disk ───Wrote───┼──►│ loop │───┼──► executor.Host  Do
//	executor.Host ──Observed─┤   └──────┘   └──► clients        Reply
//	        clock ───Tick────┘
type liveNode struct {
	clients
	loop  *nodeLoop
	inbox *loop.Inbox
	log   *slog.Logger
	host  *executor.Host // nil if the node is not a host
	// builder is nil without Nix.
	builder *nix.Builder
	stats   statsHistory

	stopTicks chan struct{}
	stopOnce  sync.Once
	cancel    context.CancelFunc // stops the background work
	working   sync.WaitGroup     // counts the goroutines of that work
}

// newLiveNode opens the node, and starts its loop, its ticks and its background work.
func newLiveNode(d *daemon, id core.Identity, image core.DiskContents, in *loop.Inbox) (*liveNode, error) {
	node, err := d.openNode(id, image)
	if err != nil {
		return nil, err
	}
	if err := d.checkAddress(id, node.State()); err != nil {
		return nil, err
	}
	if err := d.leaveEarlierIdentities(id); err != nil {
		return nil, err
	}

	hasNewAddress := node.Status().Wait != 0
	if d.cfg.Moved && !hasNewAddress {
		d.log.Warn("--moved is not needed: remove it, or a clone of this machine would confirm itself")
	}

	// The node must get the shutdown before the executor's inventory, so that it starts no VM in between.
	shuttingDown := d.shutdown.isRequested()
	if shuttingDown {
		d.log.Warn("this machine is shutting down: no VM starts until the next boot, or 'blixard node stop-vms --cancel'")
		in.Put(core.Shutdown{})
	}

	live := &liveNode{inbox: in, log: d.log, stopTicks: make(chan struct{})}
	env := core.Env{Clock: bootClock{}, Disk: d.disk, Network: d.peers, Clients: &live.clients, Hypervisor: noHost{}}
	if id.Host {
		live.builder, err = d.openBuilder()
		if err != nil {
			return nil, err
		}
		live.host, err = d.openHost(id, in, live.builder)
		if err != nil {
			return nil, errors.Join(err, live.closeBuilder())
		}
		env.Hypervisor = live.host
	}
	live.loop = newLoop(node, env, in)

	ctx, cancel := context.WithCancel(context.Background())
	live.cancel = cancel
	d.startLoop(ctx, live, id)
	d.startWorkers(ctx, live, id)
	live.working.Go(func() { d.shutdown.followShutdown(ctx, in, shuttingDown) })
	if id.Server {
		live.working.Go(func() { d.keepServersConnected(ctx, live.loop) })
	}
	if hasNewAddress {
		live.working.Go(func() { d.logWait(ctx, live.loop) })
	}
	return live, nil
}

// keepServersConnected keeps the connections to all other servers open for the next election, until ctx ends.
func (d *daemon) keepServersConnected(ctx context.Context, l *nodeLoop) {
	const interval = 5 * time.Second
	for ctxtime.Sleep(ctx, interval) {
		for _, server := range l.status.Load().Servers {
			d.peers.KeepOpen(server)
		}
	}
}

// openNode creates the core.Node from the content of the database.
func (d *daemon) openNode(id core.Identity, image core.DiskContents) (*core.Node, error) {
	bootID, err := lease.BootID()
	if err != nil {
		return nil, err
	}
	machineAddresses, err := serverAddresses(id)
	if err != nil {
		return nil, err
	}

	cfg := core.Config{
		Tick:             int64(tickInterval),
		Seed:             randomSeed(),
		BootID:           bootID,
		Address:          d.self.Address,
		Moved:            d.cfg.Moved,
		ServerAddresses:  d.cfg.Servers,
		MachineAddresses: machineAddresses,
	}
	node, err := core.Open(cfg, image, loop.ReadTime(bootClock{}))
	if err != nil {
		return nil, fmt.Errorf("the data directory %s: %w", d.cfg.DataDir, err)
	}
	return node, nil
}

// logBugs logs the bugs in decisions that some entries have recorded. The log keeps them after the alert has ended and the events have expired.
func logBugs(log *slog.Logger, applied []cluster.Change) {
	for _, change := range applied {
		if bug, ok := change.Record.(*logv1.Bug); ok {
			// The log may be on a disk that hangs, and the loop must renew the leases.
			go log.Error("a bug in Blixard has discarded a decision", "task", bug.Task, "vm", bug.Vm, "volume", bug.Volume, "cause", bug.Cause)
		}
	}
}

// startLoop sets the callbacks of a node's loop, and starts the loop and its ticks. ctx ends when the node stops.
func (d *daemon) startLoop(ctx context.Context, live *liveNode, id core.Identity) {
	live.loop.OnStep = func(_ core.Input, out core.Output) {
		d.metrics.observeStep(out)
		logBugs(d.log, out.Applied)
		if out.Network != nil {
			live.host.ApplyNetworkTable(out.Network)
		}
		if out.LeaseDeadline != 0 {
			live.host.ExtendNetworkLease(out.LeaseDeadline)
		}
	}
	live.loop.onStatus = func(before, after *core.Status) {
		// The log may be on a disk that hangs, and the loop must renew the leases.
		if !slices.Equal(before.Suspensions, after.Suspensions) {
			go logSuspensions(d.log, before.Suspensions, after.Suspensions)
		}
	}
	live.loop.onRemoved = func() {
		d.log.Error("this node was removed from the cluster: it stops its VMs and keeps their disks; "+backend.RemovedAdvice,
			"node", id.ID, "data", d.cfg.DataDir)
		live.working.Go(live.leaveNetworks)
	}
	live.loop.onPromoted = func() {
		// The promotion stops the node, which waits for live.working, so it can't be a part of that.
		go d.followPromotion(ctx, live)
	}

	d.peers.Identify(id)
	go live.loop.run()
	go sendTicks(live.inbox, live.stopTicks)
	go func() {
		<-live.loop.done
		if live.loop.err != nil {
			d.handleLoopError(live)
		}
	}()
}

// startWorkers starts the background work that the roles of a node require. The work ends with ctx.
func (d *daemon) startWorkers(ctx context.Context, live *liveNode, id core.Identity) {
	start := func(name string, work func(context.Context)) {
		live.working.Go(func() { runWorker(ctx, d.log.With("worker", name), work) })
	}

	replicator := &hostapi.Replicator{Client: d.server.Hosts, List: d.listArtifacts, Log: d.log}
	start("images", replicator.Run)
	start("certificate", d.keepCertificate)
	start("statistics", func(ctx context.Context) { d.recordStats(ctx, live) })
	if live.host != nil {
		start("last output", func(ctx context.Context) { d.server.Hosts.SendTails(ctx, id.ID, tailSource{live.host}) })
	}
	if !id.Server {
		return
	}

	start("cleanup of last output", d.server.Hosts.SweepTails)
	start("secrets", d.server.Keys.AwaitSecrets)
	start("backups", d.takeBackups)
	start("alerts", d.server.Notifier.Run)
	start("ingress", d.server.Ingress.Run)
	start("conditions", d.server.Conditions.Run)
	start("old services", d.server.Originals.Run)
	if wasRestored := id.Generation > 1; wasRestored {
		start("old machines", func(ctx context.Context) { hostapi.CallOldMachines(ctx, d, d.tls) })
		start("recovery", d.server.Recovery.Run)
	}
	if live.host != nil {
		start("cleanup of shares", func(ctx context.Context) { d.sweepGrants(ctx, live.host.ShareGrants()) })
	}
}

// runWorker calls work, and calls it again a minute after a panic. All servers read the same state, so a bug that
// depends on one record would otherwise end them all, and with them the leases of all VMs.
func runWorker(ctx context.Context, log *slog.Logger, work func(context.Context)) {
	for {
		bug := cluster.Catch("worker", func() { work(ctx) })
		if bug == nil {
			return
		}
		log.Error("a bug in Blixard has interrupted background work, which starts again in a minute", "cause", bug.Cause)

		if !ctxtime.Sleep(ctx, time.Minute) {
			return
		}
	}
}

// listArtifacts returns the digests in the local store.
func (d *daemon) listArtifacts() ([]string, error) {
	all, err := d.store.List()
	var digests []string
	for _, a := range all {
		digests = append(digests, a.Digest)
	}
	return digests, err
}

// stopNode stops the loop and the background work, and waits for them.
func (live *liveNode) stopNode() {
	live.stopOnce.Do(func() {
		live.cancel()
		close(live.stopTicks)
		live.inbox.Close()
	})
	<-live.loop.done
	live.working.Wait()
}

func (live *liveNode) leaveNetworks() {
	if live.host != nil {
		live.host.LeaveNetworks()
	}
}

// close releases the host and the builder, after stopNode. VMs keep running.
func (live *liveNode) close() {
	if live.host != nil {
		live.host.Close()
	}
	if err := live.closeBuilder(); err != nil {
		live.log.Warn("failed to close the Nix builder", "err", err)
	}
}

func (live *liveNode) closeBuilder() error {
	if live.builder == nil {
		return nil
	}
	return live.builder.Close()
}

// noHost is the hypervisor of a server-only node, which must never get an action.
type noHost struct{}

func (noHost) Do(a vmm.Action) {
	panic(fmt.Sprintf("%s was requested on a node that is not a host", a.Verb))
}

func randomSeed() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}
