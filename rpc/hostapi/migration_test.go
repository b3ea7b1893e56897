package hostapi_test

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestTransferCarriesDataBothWays(t *testing.T) {
	ca := rpctest.NewAuthority(t)
	for what, tls := range map[string]func(string) *mtls.TLS{"without TLS": rpctest.NoTLS, "with TLS": ca.NodeCert} {
		t.Run(what, func(t *testing.T) {
			target := rpctest.NewEchoMigrations()
			n := &rpctest.Node{Migrations: target}
			source := &rpctest.Node{}
			rpctest.StartCluster(t, tls, source, n)
			c := source.Server.Hosts
			to := hostapi.Transfer{Node: n.ID, Address: n.Address, UID: "1-7", Migration: 44, Shape: "smp=2\nmemory=\"1\" %&"}
			disk := to
			disk.Disk = "d1"
			if s, err := c.OpenTransfer(t.Context(), disk); err != nil {
				t.Fatal(err)
			} else if got := <-target.Admitted; got.Disk != "d1" || got.UID != to.UID {
				t.Errorf("%+v", got)
			} else {
				s.Close()
				<-target.Ended
			}
			s, err := c.OpenTransfer(t.Context(), to)
			if err != nil {
				t.Fatal(err)
			}
			if got := <-target.Admitted; got.UID != to.UID || got.Migration != 44 || got.Shape != to.Shape || got.Node != source.ID {
				t.Errorf("%+v", got)
			}
			// Closing one direction leaves the other open.
			load := bytes.Repeat([]byte("guest "), 1<<20)
			sent := make(chan error, 1)
			go func() {
				_, err := s.Write(load)
				sent <- errors.Join(err, s.CloseWrite())
			}()
			back, err := io.ReadAll(s)
			if err = errors.Join(err, <-sent, <-target.Ended); err != nil || !bytes.Equal(back, bytes.ToUpper(load)) {
				t.Errorf("%d bytes came back: %v", len(back), err)
			}
			s.Close()
			// The receiver ends when the sender closes the stream, or its own node stops.
			for _, cut := range []func(hostapi.Stream){
				func(s hostapi.Stream) { s.Close() },
				func(hostapi.Stream) { n.Server.Shutdown(t.Context()) },
			} {
				if s, err = c.OpenTransfer(t.Context(), to); err != nil {
					t.Fatal(err)
				}
				if _, err := s.Write([]byte("half of a guest")); err != nil {
					t.Error(err)
				}
				cut(s)
				select {
				case <-target.Ended:
				case <-time.After(30 * time.Second):
					t.Error("the other end has not seen it")
				}
				s.Close()
			}
		})
	}
}

func TestTransferReportsRefusals(t *testing.T) {
	ca := rpctest.NewAuthority(t)
	target := rpctest.NewEchoMigrations()
	target.Refuse = errors.New("the machines differ")
	n := &rpctest.Node{Migrations: target}
	none := &rpctest.Node{}
	rpctest.StartCluster(t, ca.NodeCert, n, none)
	to := hostapi.Transfer{Node: n.ID, Address: n.Address, UID: "1-7", Migration: 44}
	for what, change := range map[string]struct {
		tls  *mtls.TLS
		id   core.Identity
		to   func(*hostapi.Transfer)
		want string
	}{
		"the host refuses": {none.TLS, core.Identity{ClusterID: "test", ID: 9}, func(*hostapi.Transfer) {}, "the machines differ (409"},
		"a user":           {ca.UserCert("alice"), core.Identity{ClusterID: "test", ID: 9}, func(*hostapi.Transfer) {}, "401"},
		"another cluster":  {none.TLS, core.Identity{ClusterID: "other", ID: 9}, func(*hostapi.Transfer) {}, "421"},
		"another node":     {none.TLS, core.Identity{ClusterID: "test", ID: 9}, func(p *hostapi.Transfer) { p.Node = 77 }, "421"},
		"not a member":     {ca.NodeCert("n2"), core.Identity{ClusterID: "test", ID: none.ID}, func(*hostapi.Transfer) {}, "401"},
		"no host": {none.TLS, core.Identity{ClusterID: "test", ID: 9}, func(p *hostapi.Transfer) {
			p.Node = none.ID
			p.Address = none.Address
		}, "does not run VMs"},
		"a closed port":     {none.TLS, core.Identity{ClusterID: "test", ID: 9}, func(p *hostapi.Transfer) { p.Address = "127.0.0.1:1" }, "can't reach the host"},
		"an absurd machine": {none.TLS, core.Identity{ClusterID: "test", ID: 9}, func(p *hostapi.Transfer) { p.Shape = strings.Repeat("x", 16<<10+1) }, "400"},
	} {
		t.Run(what, func(t *testing.T) {
			to := to
			change.to(&to)
			store := backend.Store{Node: claimant{id: change.id, server: to.Address}}
			c := hostapi.NewClient(store, gate.New(store, change.tls, slog.Default()), change.tls, hostapi.Host{})
			s, err := c.OpenTransfer(t.Context(), to)
			if err == nil {
				s.Close()
			}
			if err == nil || !strings.Contains(err.Error(), change.want) {
				t.Errorf("%v", err)
			}
		})
	}
}

// claimant is a node with any identity. The node takes its target for a server, and so requests no ticket.
type claimant struct {
	backend.Node
	id     core.Identity
	server string
}

func (c claimant) Status() core.Status {
	return core.Status{Identity: c.id, Servers: []*logv1.Node{{Address: c.server}}}
}

func TestOpenVolume(t *testing.T) {
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)
	r, err := server.Server.Hosts.OpenVolume(t.Context(), host.Address, "1-7", 44, "1-8")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); string(got) != "1-7 44 1-8" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}
