package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// A node with Config.Listen = NoPort opens a port when it invites a machine or a user, or joins a
// cluster. The file DATA/address then has its address, and later starts open the port again.

func (d *daemon) addressFile() string { return filepath.Join(d.cfg.DataDir, "address") }

// OpenPort is rpc.Backend.
func (d *daemon) OpenPort(ctx context.Context, advertise string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.openPort(advertise, ""); err != nil {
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
	if id := d.Status().Identity.ID; view.Node(id).GetAddress() != d.self.Address {
		resp, err := d.Do(ctx, &logv1.Command{RequestId: client.NewRequestID(view.Revision()), Principal: "node/" + d.self.Name,
			Op: &logv1.Command_SetAddress{SetAddress: &logv1.SetAddressOp{NodeId: id, Address: d.self.Address}}})
		if err != nil {
			return err
		}
		if resp.Error != nil {
			return &apierr.Refusal{Detail: resp.Error}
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
	if advertise == "" {
		ip := machineAddress(server)
		if ip == nil {
			return failedPrecondition("this machine has no address that other machines can reach", "set --advertise HOST:PORT")
		}
		advertise = net.JoinHostPort(ip.String(), DefaultPort)
	}
	port, err := d.listenFor(advertise)
	if err != nil {
		return failedPrecondition(err.Error(), "use another --advertise HOST:PORT")
	}
	if err := writeDurably(d.addressFile(), advertise+"\n"); err != nil {
		port.Close()
		return err
	}
	d.self.Address = advertise
	d.log.Info("opened a port for other machines", "address", advertise)
	go func() {
		if err := d.server.Serve(port); err != nil {
			d.reportFatal(err)
		}
	}()
	return nil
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
	d.self.Address = strings.TrimSpace(string(b))
	port, err := d.listenFor(d.self.Address)
	if err != nil {
		return nil, listenError(d.self.Address, err)
	}
	return []net.Listener{port}, nil
}

// listenFor listens at an advertised address. For a DNS name or the address of a NAT, it listens on all addresses.
func (d *daemon) listenFor(advertise string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(advertise)
	if err != nil {
		return nil, err
	}
	if net.ParseIP(host) != nil {
		if l, err := mtls.Listen(advertise, d.tls, d.relayTargets); !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return l, err
		}
	}
	return mtls.Listen(":"+port, d.tls, d.relayTargets)
}

// relayTargets returns the servers to which a host passes the connections of users.
func (d *daemon) relayTargets() []string {
	if st := d.Status(); !st.Identity.Server {
		return rpc.ServerAddresses(st)
	}
	return nil
}

// machineAddress returns the source address of the route to a server, or of the default route,
// or else any address of this machine. No packet is sent.
func machineAddress(server string) net.IP {
	for _, to := range []string{server, "192.0.2.1:9", "[2001:db8::1]:9"} {
		if conn, err := net.Dial("udp", to); err == nil {
			conn.Close()
			return conn.LocalAddr().(*net.UDPAddr).IP
		}
	}
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if a, ok := a.(*net.IPNet); ok && a.IP.IsGlobalUnicast() {
			return a.IP
		}
	}
	return nil
}

func writeDurably(path, content string) error {
	f, err := os.OpenFile(path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(os.Rename(f.Name(), path), dir.Sync(), dir.Close())
}

// checkAddress refuses a server at a new address, unless the cluster has no other node. A copy of
// a server's disk has the same key, and two voters with one id can lose committed entries.
func (d *daemon) checkAddress(id core.Identity, state *cluster.State) error {
	if !id.Server {
		if d.self.Address == "" {
			return failure.Usagef("the host %s needs a port: set --listen HOST:PORT", id.Name)
		}
		return nil
	}
	address := cmp.Or(state.Node(id.ID).GetAddress(), id.Address)
	if address == d.self.Address || isAlone(state, id.ID) {
		return nil
	}
	return &failure.Failure{Code: failure.ExitError, What: fmt.Sprintf("the data directory %s does not match this node", d.cfg.DataDir),
		Why:  fmt.Sprintf("the other nodes use the address %s for the server %s, and this node uses %s", address, id.Name, cmp.Or(d.self.Address, NoPort)),
		Next: "correct --listen or --advertise; a server whose address changes needs a DNS name in --advertise from the start"}
}

func isAlone(state *cluster.State, id uint64) (alone bool) {
	state.Nodes(func(n *logv1.Node) bool {
		alone = n.Id == id
		return alone
	})
	return alone
}

// IsLoopback reports whether only this machine reaches a HOST:PORT.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
