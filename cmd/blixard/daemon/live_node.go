package daemon

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/runner"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// liveNode is a running core.Node with its goroutines and I/O:
//
//	  peer.Peers ──Receive──┐              ┌──► bolt.Disk      Write
//	    clients ──Request──┤   ┌──────┐   ├──► peer.Peers      Send
//	  bolt.Disk ───Wrote───┼──►│ loop │───┼──► runner.Host    Do
//	runner.Host ──Observed─┤   └──────┘   └──► clients        Reply
//	      clock ───Tick────┘
type liveNode struct {
	clients
	loop  *loop
	inbox *inbox
	log   *slog.Logger
	host  *runner.Host // nil if the node is not a host
	// builder is nil without Nix.
	builder *nix.Builder

	stopTicks chan struct{}
	stopOnce  sync.Once
	cancel    context.CancelFunc // stops the replicator
	working   sync.WaitGroup
}

// newLiveNode opens the node, and starts its loop, ticks and replicator.
func newLiveNode(d *daemon, id core.Identity, image core.Image, in *inbox) (*liveNode, error) {
	boot, err := lease.BootID()
	if err != nil {
		return nil, err
	}
	cfg := core.Config{Tick: int64(tickInterval), Seed: randomSeed(), BootID: boot, Address: d.self.Address, Moved: d.cfg.Moved, ServerAddresses: d.cfg.Servers}
	cfg.MachineAddresses, err = serverAddresses(id)
	if err != nil {
		return nil, err
	}
	node, err := core.Open(cfg, image, readTime(bootClock{}))
	if err != nil {
		return nil, fmt.Errorf("the data directory %s: %w", d.cfg.DataDir, err)
	}
	if err := d.checkAddress(id, node.State()); err != nil {
		return nil, err
	}
	if err := d.leaveEarlierIdentities(id); err != nil {
		return nil, err
	}
	waits := node.Status().Wait != 0
	if d.cfg.Moved && !waits {
		d.log.Warn("--moved is not needed: remove it, or a clone of this machine would confirm itself")
	}
	live := &liveNode{inbox: in, log: d.log, stopTicks: make(chan struct{})}
	env := core.Env{Clock: bootClock{}, Disk: d.disk, Network: d.peers, Clients: &live.clients, Hypervisor: noHost{}}
	shuttingDown := d.shutdown.isRequested()
	if shuttingDown { // before the runner's inventory
		d.log.Warn("this machine is shutting down: no VM starts until the next boot, or 'blixard shutdown --cancel'")
		in.put(core.Shutdown{})
	}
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
	live.loop.onStep = func(out core.Output) {
		d.metrics.observeStep(out)
		if out.Network != nil {
			live.host.ApplyNetworkTable(out.Network)
		}
		if out.LeaseDeadline != 0 {
			live.host.ExtendNetworkLease(out.LeaseDeadline)
		}
	}
	live.loop.onRemoved = func() {
		d.log.Error("this node was removed from the cluster: it stops its VMs and keeps their disks; "+backend.RemovedAdvice,
			"node", id.ID, "data", d.cfg.DataDir)
		live.working.Go(live.leaveNetworks)
	}
	ctx, cancel := context.WithCancel(context.Background())
	live.cancel = cancel
	live.loop.onPromoted = func() { go d.followPromotion(ctx, live) } // not in working, because it stops the node
	d.peers.Identify(id)
	go live.loop.run()
	go sendTicks(in, live.stopTicks)
	go func() {
		<-live.loop.done
		if live.loop.err != nil {
			d.handleLoopError(live)
		}
	}()
	r := &hostapi.Replicator{Client: d.server.Hosts, List: d.listArtifacts, Log: d.log}
	live.working.Go(func() { r.Run(ctx) })
	live.working.Go(func() { d.shutdown.followShutdown(ctx, in, shuttingDown) })
	if id.Server {
		live.working.Go(func() { d.server.Keys.Sync(ctx) })
	}
	if id.Server && id.Generation > 1 {
		live.working.Go(func() { hostapi.CallOldMachines(ctx, d, d.tls) })
	}
	if id.Server && live.host != nil {
		live.working.Go(func() { d.sweepGrants(ctx, live.host.ShareGrants()) })
	}
	live.working.Go(func() { d.keepCertificate(ctx) })
	if waits {
		live.working.Go(func() { d.logWait(ctx, live.loop) })
	}
	return live, nil
}

// openBuilder returns the Nix builder, or nil if Nix is neither configured nor in PATH.
func (d *daemon) openBuilder() (*nix.Builder, error) {
	if !slices.Contains(d.cfg.Allow, "nix") {
		d.log.Info("this host runs no NixOS VMs and flakes: 'serve --allow nix' allows them")
		return nil, nil
	}
	cfg := d.cfg.Nix
	timeout, err := cfg.parseTimeout()
	if err != nil {
		return nil, err
	}
	dir := ""
	if cfg.Path != "" {
		dir = filepath.Dir(cfg.Path)
	}
	b, err := nix.Open(nix.Config{
		Dir: filepath.Join(d.cfg.DataDir, "nix"), Path: dir, Timeout: timeout,
		MemoryMiB: cfg.Memory.MiB(), Jobs: cfg.Jobs, Peer: d.server.Hosts.OpenClosure, Log: d.log,
		LimitInputs: !slices.Contains(cfg.AllowInputs, "any"), Inputs: cfg.AllowInputs,
	})
	if errors.Is(err, nix.ErrNoNix) && cfg.Path == "" {
		d.log.Info("this host can't run NixOS VMs", "why", err)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	d.log.Info("found Nix", "version", b.Version(), "system", b.System())
	return b, nil
}

func (live *liveNode) closeBuilder() error {
	if live.builder == nil {
		return nil
	}
	return live.builder.Close()
}

func (d *daemon) openHost(id core.Identity, in *inbox, b *nix.Builder) (*runner.Host, error) {
	devices, err := d.cfg.PCIDevices()
	if err != nil {
		return nil, err
	}
	cfg := runner.Config{
		ClusterID:   id.ClusterID,
		HostID:      strconv.FormatUint(id.ID, 10),
		StateDir:    filepath.Join(d.cfg.DataDir, hostDir),
		RunRoot:     d.cfg.RunDir,
		Store:       d.store,
		Fetcher:     d.server.Hosts,
		Agent:       AgentPath(),
		Observe:     func(o vmm.Observed) { in.put(core.Observed(d.addRole(o))) },
		Log:         d.log,
		Answered:    d.metrics.observeOrder,
		Booted:      d.metrics.observeBoot,
		Capacity:    d.cfg.capacityOverride(),
		Labels:      d.cfg.Labels,
		Devices:     devices,
		Cgroup:      d.cfg.Cgroup,
		TemplateDir: d.cfg.Templates,
		Spawner:     shimclient.Spawner{Nice: *cmp.Or(d.cfg.GuestNice, new(defaultGuestNice))},
		Users:       d.cfg.VMUsers,
		Jailer:      d.cfg.Jailer,
		KVM:         d.cfg.KVM,
		Version:     d.cfg.Version,

		NetworkMode: d.cfg.networkModeAt(d.self.Address),
		OpenVolume:  d.server.Hosts.OpenVolume,
		HostKey:     d.server.Keys.Fetch,
		Secret:      d.server.Keys.FetchSecret,
		DenyProcess: !slices.Contains(d.cfg.Allow, "process"),
		AllowPaths:  d.cfg.Nix.AllowPaths,
		SharedPaths: d.cfg.SharedPaths,
		OpenMigration: func(ctx context.Context, stream runner.MigrationStream) (migrate.Stream, error) {
			return d.server.Hosts.OpenTransfer(ctx, hostapi.Transfer(stream))
		},
	}
	if b != nil { // avoid a typed nil in the interface
		cfg.Nix = b
	}
	return runner.New(cfg)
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

// stopNode stops the loop and the replicator, and waits for them.
func (live *liveNode) stopNode() {
	live.stopOnce.Do(func() {
		live.cancel()
		close(live.stopTicks)
		live.inbox.close()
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

// noHost is the hypervisor of a server-only node, which must never get an order.
type noHost struct{}

func (noHost) Do(a vmm.Action) {
	panic(fmt.Sprintf("%s was ordered on a node that is not a host", a.Verb))
}

func randomSeed() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}
