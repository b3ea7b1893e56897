package kernel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/dns"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// repairInterval is the number of calls of Check from one look at all links, routes and settings to the next.
const repairInterval = 3

// Backend routes the traffic of a host's guests in the Linux kernel, with taps, firewall rules and a WireGuard tunnel.
type Backend struct {
	env    router.Env
	ctx    context.Context // ends when the backend is closed
	cancel context.CancelFunc

	firewall   *firewall
	inspector  inspector
	forwarding forwarding
	routes     routes
	floating   *keeper
	relay      *relayLink      // nil while no port needs it
	taps       map[string]*tap // by name
	conflicts  []conflict

	hasModule   func() bool
	tunnel      *tunnel.Tunnel // nil while the node has no port
	tunnelIndex int
	mtu         int // of the interface
	pathMTU     int // of the routes into the tunnel, if probes have found less than mtu; otherwise 0
	detail      string
	prober      tunnel.Prober

	self         netplan.Peer // only its addresses
	echoes       *net.IPConn  // nil until the sockets at self.Address are open
	dnsPorts     map[netplan.Protocol]uint16
	closeSockets context.CancelFunc

	maxConnections uint32
	choiceCounts   []int

	checks        int
	complete      bool       // the last reconcile has succeeded
	staleFlows    bool       // conntrack may have outdated entries
	cleaning      sync.Mutex // held while they are deleted
	cleaningRetry retry
}

var _ router.Backend = (*Backend)(nil)

// CheckSystem returns why this process can't use the backend. CheckSystem changes nothing.
func CheckSystem() error {
	err := listTables()
	if errors.Is(err, os.ErrPermission) {
		return errors.New("the daemon is not root (CAP_NET_ADMIN)")
	}
	if err != nil {
		return fmt.Errorf("the kernel has no nftables: %w", err)
	}

	for _, path := range []string{"/dev/net/tun", forwarding4("all").path()} {
		if err := unix.Access(path, unix.W_OK); err != nil {
			return fmt.Errorf("%s can't be written: %w", path, err)
		}
	}
	return nil
}

// listTables tests whether this process may use nftables.
func listTables() error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	_, err = conn.ListTables()
	return err
}

// Check is like CheckSystem, and also fails if the network namespace has another router than that of dir.
func Check(dir string) error {
	if link, err := netlink.LinkByName(tunnelName); err == nil {
		owner := link.Attrs().Alias // the directory of the router: see tunnelName
		if owner != dir && router.IsRunning(owner) {
			return fmt.Errorf("another node on this machine routes VMs, from %s", owner)
		}
	}
	return CheckSystem()
}

// Open returns the backend. Nothing is changed before the first Update.
func Open(env router.Env) (*Backend, error) {
	if err := Check(env.Dir); err != nil {
		return nil, err
	}

	b := &Backend{
		env:          env,
		taps:         map[string]*tap{},
		mtu:          boot.RoutedMTU,
		hasModule:    sync.OnceValue(HasWireGuardModule),
		closeSockets: func() {},
	}

	var err error
	b.forwarding, err = openForwarding(env.Dir)
	if err != nil {
		return nil, err
	}
	b.firewall, err = openFirewall(env.Log)
	if err != nil {
		return nil, err
	}

	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.floating = newKeeper(b.ctx, env)
	return b, nil
}

// Update configures the kernel's network for a new state. It then deletes the flows to withdrawn replicas,
// and updates the floating addresses.
func (b *Backend) Update(s router.State) error {
	err := b.reconcile(s, changesOnly)
	if s.Table.Plan.BackendSlots.Changed() { // flows of datagrams must leave a replica before it stops
		b.deleteStaleFlows(&s.Table.Plan)
	}
	b.floating.update(s) // an address needs its rules first
	return err
}

// Reached returns the ids of the hosts that answer the kernel backend's probes through the tunnel.
func (b *Backend) Reached() []uint64 { return b.prober.Reached() }

// Check does the periodic work on the kernel's network: it repairs the configuration, probes peers and
// deletes stale flows. It adds port conflicts, unreachable peers, floating addresses and the owner's firewall to report.
func (b *Backend) Check(s router.State, report *logv1.HostNetwork) error {
	b.checks++
	plan := &s.Table.Plan

	// The MTU is measured before every tenth repair, which applies it.
	if b.checks%(10*repairInterval) == repairInterval {
		b.mtu = tunnel.RouteMTU(plan)
	}

	conflictsErr := b.findConflicts(plan)
	extent := changesOnly
	if b.checks%repairInterval == 0 {
		extent = withRepair
	}
	reconcileErr := b.reconcile(s, extent)
	report.Detail = b.detail
	report.PortConflicts = b.reportConflicts()

	if b.tunnel != nil && b.echoes != nil {
		b.probePeers(plan, report)
	}
	b.deleteStaleFlows(plan)

	var firewallErr error
	b.inspector.setLegacy(s.LegacyFirewalls)
	report.Firewall, firewallErr = b.inspector.inspect(plan, b.firewall.foreignVersion.Load(), extent)

	var floatingErr error
	report.Floating, floatingErr = b.floating.report()
	return errors.Join(conflictsErr, reconcileErr, firewallErr, floatingErr)
}

// probePeers sends the echo requests that are due, and reports the results of earlier ones. The next reconcile applies the MTU.
func (b *Backend) probePeers(plan *netplan.Plan, report *logv1.HostNetwork) {
	round := b.prober.NextRound(plan, b.mtu)
	for _, probe := range round.Probes {
		// A failure counts as a miss.
		_ = b.echoes.SetWriteDeadline(time.Now().Add(time.Millisecond))
		_, _ = b.echoes.WriteToIP(probe.Message(), &net.IPAddr{IP: probe.To.AsSlice()})
	}

	report.UnreachablePeers = round.Unreachable
	report.NarrowPaths = round.Narrow
	b.pathMTU = 0
	if round.MTU < b.mtu {
		b.pathMTU = round.MTU
	}
}

// scope is how much a call of reconcile does.
type scope int

const (
	// changesOnly carries out the changes of the state.
	changesOnly scope = iota
	// withRepair also compares the links, routes and settings with those of the kernel.
	withRepair
)

// reconcile makes the kernel's network match the state. After a failure, it starts over, whatever the scope.
func (b *Backend) reconcile(s router.State, extent scope) error {
	plan := &s.Table.Plan
	peer, known := s.Table.Self()
	if !known {
		b.complete = false
		return errors.New("the cluster has given this host no tunnel address")
	}
	self := netplan.Peer{Address: peer.Address, Address6: peer.Address6}

	lacksTunnel := b.tunnel == nil && s.Table.Port() != 0
	startOver := !b.complete || self != b.self || lacksTunnel
	repair := extent == withRepair || startOver
	if repair {
		if err := b.prepareHost(s.Table, self, startOver); err != nil {
			b.complete = false
			return err
		}
	}

	changed, conflictsErr := b.changedContents(s, startOver)
	if repair {
		maps.Copy(changed, b.forwarding.contents())
	}
	maps.Copy(changed, conflictContents(b.conflicts))
	relayedPorts := s.Relayed()
	changed[relayed] = relayElements(relayedPorts)

	// No packet may be routed without its rules, so a failure here ends the call.
	if err := b.firewall.set(b.policy(s.Table), changed); err != nil {
		b.complete = false
		return err
	}

	errs := []error{conflictsErr}
	if repair {
		errs = append(errs, setRules(rulesPresent), b.forwarding.enable())
	}
	errs = append(errs, b.setUpTaps(s.Table, repair), b.updateRelay(s.Table, relayedPorts, repair))
	errs = append(errs, b.routes.change(b.wantedRoutes(plan), self.Address)) // only ready taps get routes

	// The tunnel comes last, so that no packet of a peer arrives before its rules and routes.
	if b.tunnel != nil {
		errs = append(errs, b.tunnel.Update(s.Table))
	}
	b.complete = true
	return errors.Join(errs...)
}

// changedContents returns the elements of the sets whose sources have changed, or with all those of every set that
// depends on the state. It also updates the taps and the conflicts. The elements are valid even if the search for
// conflicts has failed.
func (b *Backend) changedContents(s router.State, all bool) (changed contents, conflictsErr error) {
	plan := &s.Table.Plan
	tapsChanged := b.matchTaps(s)
	changed = contents{}

	nodesChanged := plan.Nodes.Changed() || plan.Advertised.Changed() || plan.Peers.Changed()
	addressesChanged := plan.Floating.Changed() || plan.Bridged.Changed()
	if all || nodesChanged || addressesChanged {
		maps.Copy(changed, nodeContents(s.Table))
	}

	if all || plan.Forwards.Changed() {
		maps.Copy(changed, portContents(plan))
		conflictsErr = b.findConflicts(plan)
	}

	if all || plan.Forwards.Changed() || plan.Floating.Changed() {
		b.inspector.isStale = true
	}

	replicasChanged := plan.Replicas.Changed() || plan.BackendSlots.Changed()
	if all || plan.Services.Changed() || replicasChanged {
		elements, counts := serviceContents(plan)
		maps.Copy(changed, elements)
		b.choiceCounts = counts
	}
	if replicasChanged {
		b.staleFlows = true
	}

	if all || plan.Ingresses.Changed() || plan.Upstreams.Changed() {
		maps.Copy(changed, ingressContents(plan))
	}

	guestsChanged := tapsChanged || plan.Guests.Changed()
	portsChanged := plan.Forwards.Changed() || plan.Released.Changed()
	if all || guestsChanged || portsChanged {
		maps.Copy(changed, guestContents(plan, b.guests()))
		b.staleFlows = true
	}
	return changed, conflictsErr
}

// prepareHost sets up the tunnel's interface and the sockets, and reads the host's routes and settings.
func (b *Backend) prepareHost(t *netplan.Table, self netplan.Peer, startOver bool) (err error) {
	if self != b.self {
		b.closeSockets()
		b.self = self
		b.echoes = nil
	}
	if startOver { // the tunnel may have missed changes
		b.mtu = tunnel.RouteMTU(&t.Plan)
		if b.tunnel != nil {
			b.tunnel.Reset()
		}
	}

	if err := b.updateTunnelLink(t); err != nil {
		return fmt.Errorf("set up the interface %s: %w", tunnelName, err)
	}
	if b.echoes == nil {
		if err := b.openSockets(); err != nil {
			return err
		}
	}

	b.maxConnections = connectionLimit()
	b.routes, err = listRoutes()
	if err != nil {
		return fmt.Errorf("list the routes: %w", err)
	}
	return b.forwarding.claim()
}

// openSockets starts the name server and the prober at the tunnel address.
func (b *Backend) openSockets() error {
	ctx, cancel := context.WithCancel(b.ctx)
	b.closeSockets()
	b.closeSockets = cancel

	udp, err := net.ListenUDP("udp4", &net.UDPAddr{IP: b.self.Address.AsSlice()})
	if err != nil {
		return fmt.Errorf("start the name server: %w", err)
	}
	context.AfterFunc(ctx, func() { udp.Close() })

	tcp, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: b.self.Address.AsSlice()})
	if err != nil {
		return fmt.Errorf("start the name server: %w", err)
	}
	context.AfterFunc(ctx, func() { tcp.Close() })

	echoes, err := b.listenForEchoes()
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { echoes.Close() })
	b.echoes = echoes

	b.dnsPorts = map[netplan.Protocol]uint16{
		netplan.UDP: uint16(udp.LocalAddr().(*net.UDPAddr).Port),
		netplan.TCP: uint16(tcp.Addr().(*net.TCPAddr).Port),
	}

	go func() {
		server := dns.NewServer(b.env.View, dns.HostResolvers("/etc/resolv.conf"))
		if err := server.Serve(ctx, udp, tcp); err != nil && ctx.Err() == nil {
			b.env.Log.Error("the name server has ended", "error", err)
		}
	}()
	return nil
}

// findConflicts updates b.conflicts.
func (b *Backend) findConflicts(plan *netplan.Plan) error {
	found, err := findConflicts(plan, b.self.Address)
	if err != nil {
		return err
	}

	sameListener := func(x, y conflict) bool { return x.listener == y.listener }
	if !slices.EqualFunc(found, b.conflicts, sameListener) {
		b.staleFlows = true
	}
	b.conflicts = found
	return nil
}

// deleteStaleFlows starts to delete the outdated entries of conntrack in the background, if there may be any.
func (b *Backend) deleteStaleFlows(plan *netplan.Plan) {
	if b.firewall.wasCreated.Swap(false) {
		b.staleFlows = true
	}
	mayHaveStaleFlows := b.staleFlows || b.cleaningRetry.isDue()
	if !mayHaveStaleFlows || !b.complete {
		return
	}
	if !b.cleaning.TryLock() { // staleFlows stays set for the next Check
		return
	}

	b.staleFlows = false
	filter := b.newFlowFilter(plan)
	go func() {
		defer b.cleaning.Unlock()
		err := filter.deleteFlows()
		if b.cleaningRetry.record(err) {
			b.env.Log.Warn("failed to delete outdated connections; trying again", "error", err)
		}
	}()
}

// policy returns what the rules must be for a table.
func (b *Backend) policy(t *netplan.Table) policy {
	p := policy{
		self:           b.self,
		dnsPorts:       b.dnsPorts,
		maxConnections: b.maxConnections,
		guard6:         b.forwarding.IPv6,
		choiceCounts:   b.choiceCounts,
		handovers:      t.Handovers(),

		peersAcceptPublicSources: t.Plan.PeersAcceptPublicSources,
	}

	hasGuest := map[string]bool{} // by network
	for guest := range t.Plan.Guests.All() {
		hasGuest[guest.Network] = true
	}
	for _, name := range slices.Sorted(maps.Keys(hasGuest)) {
		if network, routed := t.Network(name); routed {
			p.networks = append(p.networks, network)
		}
	}

	for allowed := range t.Plan.HostPorts.All() {
		if hasGuest[allowed.Network] {
			p.hostPorts = append(p.hostPorts, allowed)
		}
	}
	slices.SortFunc(p.hostPorts, compareHostPorts)

	if t.Plan.BlockLAN {
		p.lan = lanRanges(&t.Plan)
	}
	return p
}

func compareHostPorts(a, b netplan.HostPorts) int {
	return cmp.Or(
		cmp.Compare(a.Network, b.Network),
		cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.First, b.First),
		cmp.Compare(a.Last, b.Last),
	)
}

// lanRanges returns the private ranges, and the subnets of nodes that they don't cover.
func lanRanges(plan *netplan.Plan) []netip.Prefix {
	private := netplan.PrivateRanges()
	subnets := slices.SortedFunc(plan.Subnets.All(), netip.Prefix.Compare)
	public := slices.DeleteFunc(subnets, func(subnet netip.Prefix) bool {
		covers := func(r netip.Prefix) bool { return r.Bits() <= subnet.Bits() && r.Overlaps(subnet) }
		return subnet.IsSingleIP() || slices.ContainsFunc(private, covers)
	})
	return slices.Concat(private, public)
}

// wantedRoutes leads each network and the public sources into the tunnel, and each guest of this host to its tap.
func (b *Backend) wantedRoutes(plan *netplan.Plan) routes {
	intoTunnel := nextHop{link: b.tunnelIndex, mtu: b.pathMTU}
	wanted := routes{netplan.PublicSources: intoTunnel, netplan.PublicSources6: intoTunnel}
	for n := range plan.Networks.All() {
		wanted[n.Prefix] = intoTunnel
		wanted[n.Prefix6] = intoTunnel
	}
	for name, g := range b.guests() {
		if t := b.taps[name]; t.ready {
			wanted[only(g.Address)] = nextHop{link: t.index}
			wanted[only(g.Address6)] = nextHop{link: t.index}
		}
	}
	return wanted
}

// Leave removes the cluster's network from the host's kernel. The rules go last, because they guard everything else.
func (b *Backend) Leave() error {
	b.Close()
	errs := []error{b.floating.releaseAll(), b.forwarding.restore(), setRules(rulesAbsent), removeRelay()}
	for name := range b.taps { // of VMs that are still ending, or whose daemon is gone
		errs = append(errs, deleteLink(name))
	}
	errs = append(errs, deleteLink(tunnelName))

	remaining, err := listRoutes()
	if err != nil {
		errs = append(errs, fmt.Errorf("list the routes: %w", err))
	}
	errs = append(errs, remaining.change(routes{}, netip.Addr{}))

	errs = append(errs, b.firewall.remove())
	return errors.Join(errs...)
}

// deleteLink deletes an interface, which need not exist.
func deleteLink(name string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil
	}
	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("delete the interface %s: %w", name, err)
	}
	return nil
}

// Close stops the backend as the end of its process would. The kernel keeps everything.
func (b *Backend) Close() {
	b.cancel()
	b.closeTunnel()
	b.firewall.close()
}
