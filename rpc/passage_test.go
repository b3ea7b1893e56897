package rpc

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// echoArrivals is a fake Arrivals that echoes its input in upper case, and records how each transfer ends.
type echoArrivals struct {
	refuse error
	got    chan peer.Passage
	ended  chan error
}

func newFakeArrivals() *echoArrivals {
	return &echoArrivals{got: make(chan peer.Passage, 10), ended: make(chan error, 10)}
}

func (i *echoArrivals) Admit(_ context.Context, p peer.Passage) (func(context.Context, peer.Stream) error, error) {
	i.got <- p
	if i.refuse != nil {
		return nil, i.refuse
	}
	return func(ctx context.Context, from peer.Stream) error {
		defer from.Close()
		defer context.AfterFunc(ctx, func() { from.Close() })()
		all, err := io.ReadAll(from)
		if err == nil {
			_, err = from.Write(bytes.ToUpper(all))
		}
		i.ended <- err
		return err
	}, nil
}

func TestPassageCarriesDataBothWays(t *testing.T) {
	ca := newAuthority(t)
	for what, tls := range map[string]func(string) *mtls.TLS{"without TLS": noTLS, "with TLS": ca.nodeCert} {
		t.Run(what, func(t *testing.T) {
			inn := newFakeArrivals()
			n := &node{arrivals: inn}
			source := &node{}
			startCluster(t, tls, source, n)
			p := peer.NewPeers(peer.PeersConfig{TLS: source.tls, Deliver: func(core.Input) {}})
			defer p.Close()
			p.Identify(core.Identity{ClusterID: "test", ID: 9})
			to := peer.Passage{Node: n.id, Address: n.address, UID: "1-7", Migration: 44, Shape: "smp=2\nmemory=\"1\" %&"}
			disk := to
			disk.Disk = "d1"
			if s, err := p.Passage(t.Context(), disk, withoutTicket); err != nil {
				t.Fatal(err)
			} else if got := <-inn.got; got.Disk != "d1" || got.UID != to.UID {
				t.Errorf("%+v", got)
			} else {
				s.Close()
				<-inn.ended
			}
			s, err := p.Passage(t.Context(), to, withoutTicket)
			if err != nil {
				t.Fatal(err)
			}
			if got := <-inn.got; got.UID != to.UID || got.Migration != 44 || got.Shape != to.Shape || got.Node != source.id {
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
			if err = errors.Join(err, <-sent, <-inn.ended); err != nil || !bytes.Equal(back, bytes.ToUpper(load)) {
				t.Errorf("%d bytes came back: %v", len(back), err)
			}
			s.Close()
			// The receiver ends when the sender closes the stream, or its own node stops.
			for _, cut := range []func(peer.Stream){
				func(s peer.Stream) { s.Close() },
				func(peer.Stream) { n.server.stop() },
			} {
				if s, err = p.Passage(t.Context(), to, withoutTicket); err != nil {
					t.Fatal(err)
				}
				if _, err := s.Write([]byte("half of a guest")); err != nil {
					t.Error(err)
				}
				cut(s)
				select {
				case <-inn.ended:
				case <-time.After(30 * time.Second):
					t.Error("the other end has not seen it")
				}
				s.Close()
			}
		})
	}
}

func TestPassageReportsRefusals(t *testing.T) {
	ca := newAuthority(t)
	inn := newFakeArrivals()
	inn.refuse = errors.New("the machines differ")
	n, none := &node{arrivals: inn}, &node{}
	startCluster(t, ca.nodeCert, n, none)
	to := peer.Passage{Node: n.id, Address: n.address, UID: "1-7", Migration: 44}
	for what, change := range map[string]struct {
		tls  *mtls.TLS
		id   core.Identity
		to   func(*peer.Passage)
		want string
	}{
		"its host refuses":  {none.tls, core.Identity{ClusterID: "test", ID: 9}, func(*peer.Passage) {}, "the machines differ (409"},
		"a user":            {ca.userCert("alice"), core.Identity{ClusterID: "test", ID: 9}, func(*peer.Passage) {}, "401"},
		"another cluster":   {none.tls, core.Identity{ClusterID: "other", ID: 9}, func(*peer.Passage) {}, "421"},
		"another node":      {none.tls, core.Identity{ClusterID: "test", ID: 9}, func(p *peer.Passage) { p.Node = 77 }, "421"},
		"not a member":      {ca.nodeCert("n2"), core.Identity{ClusterID: "test", ID: none.id}, func(*peer.Passage) {}, "401"},
		"no host":           {none.tls, core.Identity{ClusterID: "test", ID: 9}, func(p *peer.Passage) { p.Node, p.Address = none.id, none.address }, "503"},
		"nobody is there":   {none.tls, core.Identity{ClusterID: "test", ID: 9}, func(p *peer.Passage) { p.Address = "127.0.0.1:1" }, "can't reach the host"},
		"an absurd machine": {none.tls, core.Identity{ClusterID: "test", ID: 9}, func(p *peer.Passage) { p.Shape = strings.Repeat("x", peer.MaxShape+1) }, "400"},
	} {
		t.Run(what, func(t *testing.T) {
			p := peer.NewPeers(peer.PeersConfig{TLS: change.tls, Deliver: func(core.Input) {}})
			defer p.Close()
			p.Identify(change.id)
			to := to
			change.to(&to)
			s, err := p.Passage(t.Context(), to, withoutTicket)
			if err == nil {
				s.Close()
			}
			if err == nil || !strings.Contains(err.Error(), change.want) {
				t.Errorf("%v", err)
			}
		})
	}
}
