package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// A node with Config.Listen = NoPort opens a port when it invites a machine or a user, or joins a
// cluster. The file DATA/address then has its address, and later starts open the port again.

// detectedMark begins the second line of the file, if no user has chosen the address. The name of the
// address's interface follows.
const detectedMark = "detected"

// currentAddress returns the address for the content of the file. If the machine no longer has a detected
// address, another one of the same interface and family replaces it. Other interfaces don't count, because
// this one may only be late, as a VPN is.
func currentAddress(content string) string {
	address, origin, _ := strings.Cut(strings.TrimSpace(content), "\n")
	link, wasDetected := strings.CutPrefix(origin, detectedMark)
	host, port, _ := net.SplitHostPort(address)
	if !wasDetected || net.ParseIP(host) == nil {
		return address
	}
	if machineHas(host) {
		return address
	}

	all, _ := links.ListNodeAddresses() // without the list, nothing is detected
	isIPv6 := strings.Contains(host, ":")
	detected, isFound := all.OnLink(strings.TrimSpace(link), isIPv6)
	if !isFound {
		return address
	}
	return net.JoinHostPort(detected.IP.String(), port)
}

// machineHas reports whether a socket of this machine can be bound to an IP address.
func machineHas(ip string) bool {
	conn, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

const addressFileName = "address"

func (d *daemon) addressFile() string { return filepath.Join(d.cfg.DataDir, addressFileName) }

// OpenPort makes the daemon reachable from other machines, and publishes its address if it is in a cluster.
func (d *daemon) OpenPort(ctx context.Context, advertise string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()

	if err := d.openPort(advertise, noServer); err != nil {
		return err
	}
	if d.live.Load() == nil {
		return nil
	}
	return d.publishAddress(ctx)
}

// publishAddress records the address of a server that is the only node of its cluster, and renews the certificate.
func (d *daemon) publishAddress(ctx context.Context) error {
	view, err := d.Read(ctx, staleRead)
	if err != nil {
		return err
	}

	id := d.Status().Identity.ID
	if view.HasOnly(id) && view.Node(id).GetAddress() != d.self.Address {
		responses, err := d.Do(ctx, &logv1.Command{
			RequestId: client.NewRequestID(view.Revision()),
			Principal: "node/" + d.self.Name,
			Op:        &logv1.Command_SetAddress{SetAddress: &logv1.SetAddressOp{NodeId: id, Address: d.self.Address}},
		})
		if err != nil {
			return err
		}
		if refusal := responses[0].Error; refusal != nil {
			return &apierr.Refusal{Detail: refusal}
		}
	}

	return d.renewCertificate(ctx)
}

// hasPortAt reports whether the node already has the port that advertise asks for. An empty advertise accepts any port.
func (d *daemon) hasPortAt(advertise string) bool {
	if d.self.Address == "" {
		return false
	}
	return advertise == "" || advertise == d.self.Address
}

// The arguments of openPort that leave the choice of the address to it.
const (
	noAdvertise = ""
	noServer    = ""
)

// openPort serves a port at advertise, unless the node has one. Without advertise, the address is the one that
// reaches server, or else that of the default route.
func (d *daemon) openPort(advertise, server string) error {
	if d.hasPortAt(advertise) {
		return nil
	}
	if d.self.Address != "" {
		next := "leave --advertise out, or restart the node with another address"
		if d.cfg.Listen == NoPort {
			next = "leave --advertise out, or stop the node and delete " + d.addressFile()
		}
		return failedPrecondition("this node already has the address "+d.self.Address, next)
	}

	originLine := ""
	if advertise == "" {
		detected, err := DetectAddress(server)
		if err != nil {
			return err
		}
		advertise = net.JoinHostPort(detected.IP.String(), client.DefaultPort)
		originLine = detectedMark + " " + detected.Link + "\n"
	}
	if err := refuseFloating(advertise, nil); err != nil {
		return err
	}
	if problem, remedy := d.judgeAddress(advertise); problem != "" {
		return failedPrecondition(problem, remedy)
	}

	port, err := d.listenFor(advertise)
	if err != nil {
		return failedPrecondition(err.Error(), "use another --advertise HOST:PORT")
	}
	if err := durable.WriteFile(d.addressFile(), []byte(advertise+"\n"+originLine), 0o600); err != nil {
		port.Close()
		return fmt.Errorf("record the node's address: %w", err)
	}

	d.setAddress(advertise)
	d.log.Info("opened a port for other machines", "address", advertise)
	d.servePort(port)
	return nil
}

func (d *daemon) servePort(port net.Listener) {
	d.port = port
	go func() {
		if err := d.server.Serve(port); !errors.Is(err, net.ErrClosed) {
			d.reportFatal(err)
		}
	}()
}

func (d *daemon) closePort() {
	if d.port != nil {
		d.port.Close()
	}
	d.port = nil
	d.setAddress("")
}

func (d *daemon) setAddress(address string) {
	d.selfMu.Lock()
	defer d.selfMu.Unlock()
	d.self.Address = address
}

// canMovePort reports whether commands choose the node's port, and no other node depends on it.
func (d *daemon) canMovePort() bool {
	if d.cfg.Listen != NoPort {
		return false
	}
	isMember := d.live.Load() != nil && !d.Status().Removed
	return !isMember || d.isAlone()
}

// borrowPort is openPort for a join, which may also move a port that no other node uses. restore undoes that,
// so that the user can repeat a failed join with another address. The caller must also call restore after an error.
func (d *daemon) borrowPort(advertise, server string) (restore func(), err error) {
	if d.hasPortAt(advertise) || !d.canMovePort() {
		return func() {}, d.openPort(advertise, server)
	}

	oldContent, err := os.ReadFile(d.addressFile())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return func() {}, fmt.Errorf("read the node's address: %w", err)
	}
	hadFile := err == nil
	restore = func() {
		d.closePort()
		if hadFile {
			d.restorePort(oldContent)
		} else {
			_ = os.Remove(d.addressFile()) // clean-up after a failure
		}
	}

	d.closePort()
	return restore, d.openPort(advertise, server)
}

// restorePort writes the earlier content of the address file, and serves that port again. An error ends the daemon.
func (d *daemon) restorePort(content []byte) {
	writeErr := durable.WriteFile(d.addressFile(), content, 0o600)
	port, openErr := d.reopenPort()
	if port != nil {
		d.servePort(port)
	}
	if err := errors.Join(writeErr, openErr); err != nil {
		d.reportFatal(err)
	}
}

// reopenPort opens the port in the address file. The result is nil if there is no such file.
func (d *daemon) reopenPort() (net.Listener, error) {
	content, err := os.ReadFile(d.addressFile())
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the node's address: %w", err)
	}

	d.setAddress(currentAddress(string(content)))
	if _, _, err := net.SplitHostPort(d.self.Address); err != nil {
		return nil, &failure.Failure{
			Code: failure.ExitError,
			What: d.addressFile() + " is damaged",
			Why:  err.Error(),
			Next: "write this node's HOST:PORT into the file; 'blixard node list -o wide' on another node shows it",
		}
	}
	if problem, remedy := d.judgeAddress(d.self.Address); problem != "" {
		return nil, &failure.Failure{Code: failure.ExitError, What: problem, Next: "in " + d.addressFile() + ", " + remedy}
	}

	port, err := d.listenFor(d.self.Address)
	if err != nil {
		return nil, listenError(d.self.Address, err)
	}
	d.port = port
	return port, nil
}

// listenFor listens at an advertised address. For a DNS name or the address of a NAT, it listens on all addresses.
func (d *daemon) listenFor(advertise string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(advertise)
	if err != nil {
		return nil, err
	}
	if net.ParseIP(host) == nil { // a DNS name
		return d.listenAt(":" + port)
	}

	listener, err := d.listenAt(advertise)
	if errors.Is(err, syscall.EADDRNOTAVAIL) { // the address of a NAT
		return d.listenAt(":" + port)
	}
	return listener, err
}

// listenAt opens the port of the node, which also takes the streams for the mirrors of volumes.
func (d *daemon) listenAt(address string) (net.Listener, error) {
	copyStreams := mtls.Protocol{Marker: blockserver.Marker, Accept: localHost{d}.acceptCopyStream}
	listener, err := mtls.Listen(address, d.tls, d.relayTargets, copyStreams)
	if err != nil {
		return nil, err
	}
	return nodePort{listener, d}, nil
}

// relayTargets returns the servers to which a host passes the connections of users.
func (d *daemon) relayTargets() []string {
	if st := d.Status(); !st.Identity.Server {
		return backend.ServerAddresses(st)
	}
	return nil
}

// DetectAddress returns the address that a node of this machine gets if no user chooses one. server is the address of a
// server that the node joins, or empty.
func DetectAddress(server string) (links.NodeAddress, error) {
	all, err := links.ListNodeAddresses()
	if err != nil {
		return links.NodeAddress{}, err
	}
	detected, isFound := all.Detect(server)
	if !isFound {
		return detected, failedPrecondition("this machine has no lasting address that other machines can reach", "set --advertise HOST:PORT")
	}
	return detected, nil
}

// AddressFlaw returns the IP address in HOST:PORT, and why it may not last. A DNS name has no flaw.
func AddressFlaw(address string) (netip.Addr, links.Flaw) {
	ip, _ := netip.ParseAddr(network.HostOf(address)) // invalid for a name
	all, _ := links.ListNodeAddresses()               // without the list, only the address itself is judged
	return ip, all.FlawOf(ip)
}

// judgeAddress returns why no node may have an address, and the remedy. For an acceptable address both are empty,
// and a lesser flaw is logged.
func (d *daemon) judgeAddress(address string) (problem, remedy string) {
	ip, flaw := AddressFlaw(address)
	problem, remedy = flaw.Explain(ip)
	if flaw.IsFatal() {
		return "a node can't advertise this address: " + problem, remedy
	}
	if flaw != links.NoFlaw {
		d.log.Warn("the address of this node may not last", "why", problem, "next", remedy)
	}
	return "", ""
}

// checkAddress refuses a floating address, and a node without a port unless the cluster has no other node.
func (d *daemon) checkAddress(id core.Identity, state *cluster.State) error {
	if d.self.Address == "" {
		isOnlyNode := id.Server && state.HasOnly(id.ID)
		if !isOnlyNode {
			return failure.Usagef("the node %s needs a port for the other nodes: set --listen HOST:PORT", id.Name)
		}
	}
	return refuseFloating(d.self.Address, state)
}

// refuseFloating returns an error if HOST:PORT has a floating address that this machine holds, or that is in the
// state. The state may be nil.
func refuseFloating(advertise string, state *cluster.State) error {
	host := network.HostOf(advertise)
	isInState := state != nil && state.FloatingAddress(host).GetVerified()
	if isInState || links.IsFloating(net.ParseIP(host)) {
		return &apierr.Refusal{Detail: text.FailedPrecondition("", text.FloatingAdvertised, host)}
	}
	return nil
}

// logWait logs each reason for which a server at a new address waits, until the wait or ctx ends.
func (d *daemon) logWait(ctx context.Context, l *nodeLoop) {
	const interval = 4 * time.Second // longer than a move usually takes
	d.log.Info("this server has a new address, and asks the other servers to record it")

	var logged core.Wait
	for ctxtime.Sleep(ctx, interval) {
		wait := l.status.Load().Wait
		if wait == 0 {
			d.log.Info("this server takes part in the cluster at its new address")
			return
		}
		if wait != logged {
			logged = wait
			d.log.Warn(api.DescribeWait(wait))
		}
	}
}
