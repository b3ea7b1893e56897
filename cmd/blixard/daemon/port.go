package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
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
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// A node with Config.Listen = NoPort opens a port when it invites a machine or a user, or joins a
// cluster. The file DATA/address then has its address, and later starts open the port again.

// detectedMark begins the second line of the file, if no user has chosen the address. The server
// whose route has given the address may follow.
const detectedMark = "detected"

// currentAddress returns the address for the content of the file. A detected address is detected
// again if the machine no longer has it, and has a route of the same family. Otherwise the machine
// may still be waiting for DHCP.
func currentAddress(file string) string {
	address, origin, _ := strings.Cut(strings.TrimSpace(file), "\n")
	server, detected := strings.CutPrefix(origin, detectedMark)
	host, port, _ := net.SplitHostPort(address)
	if !detected || net.ParseIP(host) == nil {
		return address
	}
	if l, err := net.ListenPacket("udp", net.JoinHostPort(host, "0")); err == nil {
		l.Close()
	} else if ip := routeAddress(strings.TrimSpace(server)); ip != nil && (ip.To4() == nil) == strings.Contains(host, ":") {
		return net.JoinHostPort(ip.String(), port)
	}
	return address
}

const addressFileName = "address"

func (d *daemon) addressFile() string { return filepath.Join(d.cfg.DataDir, addressFileName) }

// OpenPort makes the daemon reachable from other machines, and publishes its address if it is in a cluster.
func (d *daemon) OpenPort(ctx context.Context, advertise string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.openPort(advertise, ""); err != nil || d.live.Load() == nil {
		return err
	}
	return d.publishAddress(ctx)
}

// publishAddress records the address of a server that is the only node of its cluster.
func (d *daemon) publishAddress(ctx context.Context) error {
	view, err := d.Read(ctx, true)
	if err != nil {
		return err
	}
	if id := d.Status().Identity.ID; view.HasOnly(id) && view.Node(id).GetAddress() != d.self.Address {
		resp, err := d.Do(ctx, &logv1.Command{RequestId: client.NewRequestID(view.Revision()), Principal: "node/" + d.self.Name,
			Op: &logv1.Command_SetAddress{SetAddress: &logv1.SetAddressOp{NodeId: id, Address: d.self.Address}}})
		if err != nil {
			return err
		}
		if resp[0].Error != nil {
			return &apierr.Refusal{Detail: resp[0].Error}
		}
	}
	return d.renewCertificate(ctx)
}

// openPort serves a port, unless the node has one. The default address is the one that reaches a server.
func (d *daemon) openPort(advertise, server string) error {
	if d.self.Address != "" {
		if advertise != "" && advertise != d.self.Address {
			next := "leave --advertise out, or restart the node with another address"
			if d.cfg.Listen == NoPort {
				next = "leave --advertise out, or stop the node and delete " + d.addressFile()
			}
			return failedPrecondition("this node already has the address "+d.self.Address, next)
		}
		return nil
	}
	origin := ""
	if advertise == "" {
		origin = strings.TrimSpace(detectedMark+" "+server) + "\n"
		ip := machineAddress(server)
		if ip == nil {
			return failedPrecondition("this machine has no address that other machines can reach", "set --advertise HOST:PORT")
		}
		advertise = net.JoinHostPort(ip.String(), client.DefaultPort)
	}
	if err := refuseFloating(advertise, nil); err != nil {
		return err
	}
	port, err := d.listenFor(advertise)
	if err != nil {
		return failedPrecondition(err.Error(), "use another --advertise HOST:PORT")
	}
	if err := durable.WriteFile(d.addressFile(), []byte(advertise+"\n"+origin), 0o600); err != nil {
		port.Close()
		return err
	}
	d.self.Address = advertise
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

// canMovePort reports whether commands choose the node's port, and no other node depends on it.
func (d *daemon) canMovePort() bool {
	return d.cfg.Listen == NoPort && (d.live.Load() == nil || d.Status().Removed || d.isAlone())
}

// borrowPort is openPort for a join, which may also move a port that no other node uses. restore undoes that,
// so that the user can repeat a failed join with another address.
func (d *daemon) borrowPort(advertise, server string) (restore func(), err error) {
	isKept := d.self.Address != "" && (advertise == "" || advertise == d.self.Address)
	if isKept || !d.canMovePort() {
		return func() {}, d.openPort(advertise, server)
	}
	closePort := func() {
		if d.port != nil {
			d.port.Close()
		}
		d.port = nil
		d.self.Address = ""
	}
	old, readErr := os.ReadFile(d.addressFile())
	closePort()
	return func() {
		closePort()
		if readErr != nil {
			os.Remove(d.addressFile())
			return
		}
		err := durable.WriteFile(d.addressFile(), old, 0o600)
		ports, openErr := d.reopenPort()
		for _, port := range ports {
			d.servePort(port)
		}
		if err = errors.Join(err, openErr); err != nil {
			d.reportFatal(err)
		}
	}, d.openPort(advertise, server)
}

// reopenPort returns the port that an earlier start has opened, if any.
func (d *daemon) reopenPort() ([]net.Listener, error) {
	b, err := os.ReadFile(d.addressFile())
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	d.self.Address = currentAddress(string(b))
	if _, _, err := net.SplitHostPort(d.self.Address); err != nil {
		return nil, &failure.Failure{Code: failure.ExitError, What: d.addressFile() + " is damaged", Why: err.Error(),
			Next: "write this node's HOST:PORT into the file; 'blixard node list -o wide' on another node shows it"}
	}
	port, err := d.listenFor(d.self.Address)
	if err != nil {
		return nil, listenError(d.self.Address, err)
	}
	d.port = port
	return []net.Listener{port}, nil
}

// listenFor listens at an advertised address. For a DNS name or the address of a NAT, it listens on all addresses.
func (d *daemon) listenFor(advertise string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(advertise)
	if err != nil {
		return nil, err
	}
	if net.ParseIP(host) != nil {
		if l, err := d.listenAt(advertise); !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return l, err
		}
	}
	return d.listenAt(":" + port)
}

// listenAt opens the port of the node, which also takes the streams for the mirrors of volumes.
func (d *daemon) listenAt(address string) (net.Listener, error) {
	l, err := mtls.Listen(address, d.tls, d.relayTargets, mtls.Protocol{Marker: blockserver.Marker, Accept: func(c *net.TCPConn) {
		if h, err := (localHost{d}).runner(); err == nil {
			h.AcceptCopyStream(c)
		}
	}})
	if err != nil {
		return nil, err
	}
	return nodePort{l, d}, nil
}

// relayTargets returns the servers to which a host passes the connections of users.
func (d *daemon) relayTargets() []string {
	if st := d.Status(); !st.Identity.Server {
		return backend.ServerAddresses(st)
	}
	return nil
}

// routeAddress returns the source address of the route to a server, or of the default route, or nil.
// No packet is sent.
func routeAddress(server string) net.IP {
	for _, to := range []string{server, "192.0.2.1:9", "[2001:db8::1]:9"} {
		if conn, err := net.Dial("udp", to); err == nil {
			conn.Close()
			if ip := conn.LocalAddr().(*net.UDPAddr).IP; !links.IsFloating(ip) {
				return ip
			}
		}
	}
	return nil
}

// machineAddress returns routeAddress, or else any address of this machine.
func machineAddress(server string) net.IP {
	if ip := routeAddress(server); ip != nil {
		return ip
	}
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if a, ok := a.(*net.IPNet); ok && a.IP.IsGlobalUnicast() && !links.IsFloating(a.IP) {
			return a.IP
		}
	}
	return nil
}

// checkAddress refuses a floating address, and a node without a port unless the cluster has no other node.
func (d *daemon) checkAddress(id core.Identity, state *cluster.State) error {
	if d.self.Address == "" && !(id.Server && state.HasOnly(id.ID)) {
		return failure.Usagef("the node %s needs a port for the other nodes: set --listen HOST:PORT", id.Name)
	}
	return refuseFloating(d.self.Address, state)
}

// refuseFloating returns an error if HOST:PORT has a floating address that this machine holds, or that is in the
// state. The state may be nil.
func refuseFloating(advertise string, state *cluster.State) error {
	host := network.HostOf(advertise)
	if links.IsFloating(net.ParseIP(host)) || state != nil && state.FloatingAddress(host).GetVerified() {
		return &apierr.Refusal{Detail: text.FailedPrecondition("", text.FloatingAdvertised, host)}
	}
	return nil
}

// logWait logs each reason for which a server at a new address waits, until the wait or ctx ends.
func (d *daemon) logWait(ctx context.Context, l *loop) {
	d.log.Info("this server has a new address, and asks the other servers to record it")
	var logged core.Wait
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(4 * time.Second): // longer than a move usually takes
		}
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

// explainOutdated adds the next step to core.ErrOutdated, and returns other errors unchanged.
func (d *daemon) explainOutdated(err error) error {
	if !errors.Is(err, core.ErrOutdated) {
		return err
	}
	name := d.Status().Identity.Name
	return &failure.Failure{Code: failure.ExitError, What: fmt.Sprintf("the data directory %s is an outdated clone of the server %s", d.cfg.DataDir, name),
		Why: core.ErrOutdated.Error(),
		Next: fmt.Sprintf("use the newer data directory; if it is gone, run 'blixard cluster remove --lost %s', delete %s, and join as a new node",
			name, filepath.Join(d.cfg.DataDir, DatabaseFile))}
}
