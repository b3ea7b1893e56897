package router

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/ruleset"
)

// Config configures a Client.
type Config struct {
	Identity
	// Dir is a directory in memory that belongs to this host.
	Dir string
	// Cgroup is the cgroup2 directory for the router; empty: that of the daemon.
	Cgroup string
	// DialHypervisor is required in mode ROOTLESS.
	DialHypervisor Dialer
	// Detail says why the mode is not ROOT.
	Detail string
	// Report gets the host's report before Open returns, and after each change. A failure of the router is in detail.
	Report func(*logv1.HostNetwork)
	// Routed, if set, gets the revision of the table each time that the router has carried out a newer one.
	Routed func(revision uint64)
	Log    *slog.Logger
}

// Client keeps a router running, with the newest table and attachments. A Client is safe for concurrent use.
type Client struct {
	cfg    Config
	wake   chan struct{}
	ctx    context.Context
	cancel context.CancelFunc
	worker sync.WaitGroup

	fileMu     sync.Mutex // for the table's file; taken before mu
	saveFailed bool       // the last attempt to write that file has failed

	inboxMu       sync.Mutex
	inbox         []*logv1.NetworkTable
	leaseDeadline int64

	mu      sync.Mutex // held during calls of the router
	state   State
	router  *process // nil without a connection
	current bool     // the table came from the cluster, and not from the file
	unsaved bool     // the table has changed since the last attempt to write the file
	left    bool
	routed  uint64 // last passed to Config.Routed
	problem string // the last one that was logged

	reached  atomic.Pointer[[]uint64]
	reported *logv1.HostNetwork
	owners   map[uint32]string // of the sockets in reported.PortConflicts, by inode
	routesAt time.Time         // when reported.Routes were read
}

// Open returns a client with the table and the attachments of the previous daemon. The router of that
// daemon is adopted.
func Open(cfg Config) (*Client, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the directory of the router: %w", err)
	}
	c := &Client{
		cfg:   cfg,
		wake:  make(chan struct{}, 1),
		state: State{Table: netplan.NewTable(cfg.Node), Attachments: map[string]Attachment{}},
	}
	if err := c.state.load(cfg.Dir); err != nil {
		return nil, err
	}

	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.report(&logv1.HostNetwork{}, nil)
	c.worker.Go(c.run)
	c.worker.Go(c.keepSaved)
	return c, nil
}

// Apply passes a change of the table to the router, without waiting.
func (c *Client) Apply(change *logv1.NetworkTable) {
	c.inboxMu.Lock()
	c.inbox = append(c.inbox, change)
	c.inboxMu.Unlock()
	c.wakeWorker()
}

// ExtendLease passes a new State.LeaseDeadline to the router, without waiting.
func (c *Client) ExtendLease(deadline int64) {
	c.inboxMu.Lock()
	c.leaseDeadline = deadline
	c.inboxMu.Unlock()
	c.wakeWorker()
}

func (c *Client) wakeWorker() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Attach replaces the attachments of a VM, and returns when the router has set them up.
func (c *Client) Attach(uid string, list []Attachment) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	maps.DeleteFunc(c.state.Attachments, func(_ string, a Attachment) bool { return a.UID == uid })
	for _, a := range list {
		c.state.Attachments[a.MAC] = a
	}
	if err := c.state.saveAttachments(c.cfg.Dir); err != nil {
		return err
	}

	if err := c.reconcile(sendAlways); err == nil {
		return nil
	}
	return c.reconcile(sendAlways) // the router may have ended since the last call, and this starts another one
}

// Detach removes the attachments of the VMs that gone selects. A router that is down gets the change later.
func (c *Client) Detach(gone func(uid string) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	kept := maps.Clone(c.state.Attachments)
	maps.DeleteFunc(kept, func(_ string, a Attachment) bool { return gone(a.UID) })
	if len(kept) == len(c.state.Attachments) {
		return nil
	}

	c.state.Attachments = kept
	c.logProblem(c.reconcile(sendAlways))
	return c.state.saveAttachments(c.cfg.Dir)
}

// HasVMAt reports whether a VM has an address in a routed network.
func (c *Client) HasVMAt(address netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	nic, _ := c.state.Table.NICAt(address)
	return nic.Interface.GetAddress6() != "" // an interface on a bridge has no IPv6 address
}

// IngressAddress returns the address of the VM with a uid, and reports whether that VM is the ingress.
func (c *Client) IngressAddress(uid string) (netip.Addr, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for address := range c.state.Table.Plan.Ingresses.All() {
		if nic, _ := c.state.Table.NICAt(address); nic.VM.GetUid() == uid {
			return address, true
		}
	}
	return netip.Addr{}, false
}

// Leave makes the router remove everything that it has set up, and end. The client starts no other router.
func (c *Client) Leave() error {
	c.fileMu.Lock()
	defer c.fileMu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left {
		return nil
	}
	c.left = true
	c.disconnect()

	router, err := dialRouter(c.ctx, c.cfg.Dir)
	if err != nil {
		if !hasRun(c.cfg.Dir) {
			return forget(c.cfg.Dir)
		}
		// A router that has crashed has left its tables behind, and only another one can remove them.
		router, err = startRouter(c.ctx, c.cfg.Dir, c.cfg.Cgroup, c.cfg.Identity)
		if err != nil {
			return fmt.Errorf("start a router to remove the tables of an earlier one: %w", err)
		}
	}
	defer router.close()
	return errors.Join(router.leave(c.ctx), forget(c.cfg.Dir))
}

// Close stops the client. The router continues.
func (c *Client) Close() {
	c.cancel()
	c.worker.Wait()
	c.saveTable()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.disconnect()
}

func (c *Client) keepSaved() {
	tick := time.Tick(checkInterval)
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-tick:
			c.saveTable()
		}
	}
}

func (c *Client) run() {
	c.check()
	tick := time.Tick(checkInterval)
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-tick:
			c.check()
		case <-c.wake:
			c.mu.Lock()
			c.logProblem(c.reconcile(sendIfChanged))
			c.mu.Unlock()
		}
	}
}

// Reached returns the ids of the peers that answered through the tunnel at the last check.
func (c *Client) Reached() []uint64 {
	if list := c.reached.Load(); list != nil {
		return *list
	}
	return nil
}

// check restarts a router that has died, and reports the result of its last check.
func (c *Client) check() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.disconnectIfEnded()

	rule := sendIfChanged
	if legacy := ruleset.LegacyFamilies(); !slices.Equal(legacy, c.state.LegacyFirewalls) {
		c.state.LegacyFirewalls = legacy
		rule = sendAlways
	}

	report := &logv1.HostNetwork{}
	err := c.reconcile(rule)
	c.reached.Store(nil)
	if err == nil && c.router != nil {
		err = c.readStatus(report)
	}

	if c.ctx.Err() == nil {
		c.logProblem(err)
		c.report(report, err)
	}
}

// disconnectIfEnded asks the router for its status, and drops the connection if that fails.
func (c *Client) disconnectIfEnded() {
	if c.router == nil {
		return
	}
	err := c.router.call(c.ctx, "Status", struct{}{})
	if err != nil && c.ctx.Err() == nil {
		c.cfg.Log.Warn("the router has ended; starting another one", "error", err, "log", string(lastWords(c.cfg.Dir)))
		c.disconnect()
	}
}

// readStatus fills report and c.reached from the router's last answer, and returns the problem that the router has.
func (c *Client) readStatus(report *logv1.HostNetwork) error {
	status := c.router.status
	reached := slices.Clone(status.Reached)
	c.reached.Store(&reached)

	decodeErr := proto.Unmarshal(status.Report, report)
	if !c.allHostsRoute() { // this router remains from earlier VMs, and a newer host has none that could answer
		report.UnreachablePeers = nil
		report.NarrowPaths = nil
	}

	if status.Problem != "" {
		return errors.New(status.Problem)
	}
	return decodeErr
}

// sendRule decides when sync calls a router that is already connected.
type sendRule int

const (
	// sendIfChanged calls it only for a change of the table or the lease.
	sendIfChanged sendRule = iota
	// sendAlways is for a caller that has changed another part of the state.
	sendAlways
)

// reconcile applies the inbox to the table, and sends the router what it lacks. A router that is needed is started.
func (c *Client) reconcile(rule sendRule) error {
	changes, leaseExtended := c.applyInbox()
	needsLease := leaseExtended && c.state.Table.Plan.Floating.Len() > 0 // only floating addresses depend on the lease
	hasChanges := len(changes) > 0 || rule == sendAlways || needsLease

	var err error
	switch {
	case c.left:
	// The client starts no other router.
	case c.router == nil:
		err = c.connectAndUpdate()
	case hasChanges:
		err = c.sendUpdate(changes)
	}
	if err != nil {
		return err
	}

	c.reportRouted()
	return nil
}

// connectAndUpdate connects to a router, if the host needs one, and sends it the whole state.
func (c *Client) connectAndUpdate() error {
	router, err := c.connect()
	if err != nil {
		return err
	}
	if router == nil {
		return nil
	}
	if c.cfg.Mode == logv1.NetworkMode_NETWORK_MODE_ROOTLESS {
		if err := router.offerConnections(c.ctx, c.dialAttached); err != nil {
			router.close()
			return err
		}
	}
	c.router = router

	// A table from the file can be older than that of a running router, which then keeps its own.
	if !c.current && router.status.HasTable {
		return c.sendUpdate(nil)
	}
	return c.sendUpdate([]*logv1.NetworkTable{c.state.Table.Full()})
}

// applyInbox moves the waiting changes and the newest lease into c.state.
func (c *Client) applyInbox() (changes []*logv1.NetworkTable, leaseExtended bool) {
	c.inboxMu.Lock()
	changes = c.inbox
	c.inbox = nil
	leaseExtended = c.leaseDeadline != c.state.LeaseDeadline
	c.state.LeaseDeadline = c.leaseDeadline
	c.inboxMu.Unlock()

	for _, change := range changes {
		c.state.Table.Apply(change)
		c.current = true
		c.unsaved = true
	}
	c.state.Table.Plan.Settle()
	return changes, leaseExtended
}

func (c *Client) reportRouted() {
	if !c.current || c.cfg.Routed == nil {
		return
	}
	if revision := c.state.Table.Revision(); revision != c.routed {
		c.routed = revision
		c.cfg.Routed(revision)
	}
}

// sendUpdate disconnects after a failed call, so that the next sync replaces the lost changes with the full table.
func (c *Client) sendUpdate(changes []*logv1.NetworkTable) error {
	request := Request{Attachments: c.state.Attachments, LeaseDeadline: c.state.LeaseDeadline, LegacyFirewalls: c.state.LegacyFirewalls}
	for _, change := range changes {
		encoded, err := proto.Marshal(change)
		if err != nil {
			return fmt.Errorf("encode the network table: %w", err)
		}
		request.Changes = append(request.Changes, encoded)
	}

	if err := c.router.call(c.ctx, "Update", request); err != nil {
		c.disconnect()
		return fmt.Errorf("update the router: %w", err)
	}
	return nil
}

// connect adopts the running router, or starts one. The result is nil if the host needs none.
func (c *Client) connect() (*process, error) {
	if running, err := dialRouter(c.ctx, c.cfg.Dir); err == nil {
		isRoot := c.cfg.Mode == logv1.NetworkMode_NETWORK_MODE_ROOT
		var endErr error
		switch {
		case running.status.Identity.Mode != c.cfg.Mode:
			endErr = running.leave(c.ctx)
		case isRoot && running.status.Program != program(): // connections live in the kernel, and survive the upgrade
			endErr = running.kill(c.ctx)
		case !running.status.HasPublicSources: // would give private addresses to public clients, and drop those of other hosts
			endErr = running.kill(c.ctx)
		default:
			return running, nil
		}

		running.close()
		if endErr != nil {
			return nil, fmt.Errorf("replace the router: %w", endErr)
		}
	}

	if !c.needsRouter() {
		return nil, nil
	}
	p, err := startRouter(c.ctx, c.cfg.Dir, c.cfg.Cgroup, c.cfg.Identity)
	if err != nil {
		return nil, fmt.Errorf("start the router: %w", err)
	}
	return p, nil
}

// needsRouter reports whether the host has work, or is probed by other routers.
func (c *Client) needsRouter() bool {
	return c.allHostsRoute() || c.state.hasWork() || hasRun(c.cfg.Dir)
}

// allHostsRoute reports whether each host must run a router. Hosts with root probe their peers from the start, so
// that a closed port shows before a VM depends on it.
func (c *Client) allHostsRoute() bool {
	plan := &c.state.Table.Plan
	for p := range plan.Peers.All() {
		if p.Root || c.cfg.Mode == logv1.NetworkMode_NETWORK_MODE_ROOT {
			return true
		}
	}
	othersHaveVMs := plan.Routes.Len() > len(netplan.Peer{}.Sources())*plan.Peers.Len()
	return othersHaveVMs || plan.Guests.Len() > 0
}

func (c *Client) disconnect() {
	if c.router != nil {
		c.router.close()
		c.router = nil
	}
}

// saveTable stores a table that has changed. The caller does not hold mu, so that a live move need not wait for the file.
func (c *Client) saveTable() {
	c.fileMu.Lock()
	defer c.fileMu.Unlock()

	table := c.takeUnsavedTable()
	if table == nil {
		return
	}

	err := saveTable(c.cfg.Dir, table)
	if err == nil {
		c.saveFailed = false
		return
	}

	if !c.saveFailed {
		c.cfg.Log.Warn("failed to store the network table; trying again", "error", err)
	}
	c.saveFailed = true
}

// takeUnsavedTable returns the table that the caller must store, or nil. The caller holds fileMu.
func (c *Client) takeUnsavedTable() *logv1.NetworkTable {
	c.mu.Lock()
	defer c.mu.Unlock()

	mustSave := c.unsaved || c.saveFailed
	if !mustSave || c.left {
		return nil
	}
	c.unsaved = false
	return c.state.Table.Full()
}

// logProblem logs an error, unless it is the same as in the previous call. err may be nil.
func (c *Client) logProblem(err error) {
	problem := ""
	if err != nil && c.ctx.Err() == nil {
		problem = err.Error()
	}
	if problem != c.problem && problem != "" {
		c.cfg.Log.Warn("the network of this host is not complete; trying again", "error", problem)
	}
	c.problem = problem
}
