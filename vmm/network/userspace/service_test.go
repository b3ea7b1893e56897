package userspace

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// addReplica returns a healthy replica in the network shop. At port 8, the replica sends its name of one letter, and then echoes.
func (r *rig) addReplica(name string, node uint64, port uint32) *guest {
	g := r.addGuest(name, "shop", node)
	i := g.row.Interfaces[0]
	i.ServiceAddress = "10.211.0.100"
	i.ServiceAddress6 = r.address6(211, 100)
	i.Ports = []*blixardv1.PortForward{{Address: "127.0.0.1", HostPort: port, GuestPort: 8}}
	g.row.Service = "web"
	g.row.Replica = logv1.ReplicaState_REPLICA_STATE_SERVING
	for _, a := range []netip.Addr{g.address, g.address6} {
		_, streams, err := g.listen(netip.AddrPortFrom(a, 8))
		r.must(err)
		r.Cleanup(func() { streams.Close() })
		go acceptAll(streams, func(c net.Conn) {
			_, _ = c.Write([]byte(cmp.Or(g.row.Container, name)))
			_, _ = io.Copy(c, c)
			c.Close()
		})
	}
	return g
}

type connector func(context.Context) (net.Conn, error)

// greet returns a new connection, and the name of its replica.
func (connect connector) greet(timeout time.Duration) (net.Conn, string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, err := connect(ctx)
	name := make([]byte, 1)
	if err == nil {
		_ = c.SetDeadline(time.Now().Add(timeout))
		_, err = c.Read(name)
	}
	return c, string(name), err
}

// leadsTo checks that new connections reach each of some replicas, and no other. The connections stay open.
func (r *rig) leadsTo(connectors []connector, want ...string) (open []net.Conn) {
	r.Helper()
	r.update(1, 2)
	for index, connect := range connectors {
		seen := map[string]bool{}
		for i := 0; i < 10 || (len(seen) < len(want) && i < 500); i++ {
			c, name, err := connect.greet(time.Minute)
			r.must(err)
			r.Cleanup(func() { c.Close() })
			seen[name] = true
			open = append(open, c)
		}
		if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, want) {
			r.Fatalf("way %d leads to %v, want %v", index, got, want)
		}
	}
	return open
}

func TestServiceLeadsToHealthyReplicas(t *testing.T) {
	r := newRig(t)
	port := freePort(t)
	a := r.addReplica("a", 1, port)
	b := r.addReplica("b", 2, port)
	client := r.addGuest("client", "shop", 1)
	stranger := r.addGuest("stranger", "default", 1)
	addresses := []netip.Addr{netip.MustParseAddr("10.211.0.100"), netip.MustParseAddr(r.address6(211, 100))}
	from := func(g *guest) (list []connector) {
		for _, to := range addresses {
			list = append(list, func(ctx context.Context) (net.Conn, error) {
				return g.connect(ctx, netplan.TCP, netip.AddrPortFrom(to, 8))
			})
		}
		return list
	}
	clients := append(from(client), func(context.Context) (net.Conn, error) { return net.Dial("tcp", fmt.Sprint("127.0.0.1:", port)) })
	fail := func(connectors []connector, waits bool) {
		t.Helper()
		r.update(1, 2)
		for index, connect := range connectors {
			_, _, err := connect.greet(map[bool]time.Duration{true: 100 * time.Millisecond, false: time.Minute}[waits])
			if err == nil || strings.Contains(err.Error(), " time") != waits {
				t.Errorf("way %d ends with %v", index, err)
			}
		}
	}
	open := r.leadsTo(slices.Concat(clients, from(a)), "a", "b")
	for _, to := range addresses {
		r.must(echo(client.connect(t.Context(), netplan.UDP, netip.AddrPortFrom(to, 7))))
	}
	fail(from(stranger), false)

	b.row.Replica = logv1.ReplicaState_REPLICA_STATE_DOWN
	b.row.PortsReleased = true
	r.leadsTo(clients, "a")
	r.leadsTo(from(b), "b")
	h := r.hosts[1]
	flows, _ := h.Flows(nil)
	h.translations.expire(h.state.Table, &localView{}) // as on the target of a move
	r.must(h.ReplaceFlows(nil, flows))
	r.check(1)
	for _, c := range open {
		r.must(echo(c, nil))
	}
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	fail(clients, true)
	b.row.Service = ""
	b.row.Interfaces[0].ServiceAddress = ""
	b.row.Interfaces[0].ServiceAddress6 = ""
	r.leadsTo(from(client), "a")
	fail(clients[2:], true)
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_STARTING
	fail(clients, true)
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_DOWN
	fail(clients, false)
}

func TestContainerReachesReplicasInItsOwnPod(t *testing.T) {
	r := newRig(t)
	port := freePort(t)
	r.addReplica("pod/a", 1, port)
	r.addReplica("pod/b", 1, port)
	client := r.addGuest("pod/client", "shop", 1)

	throughService := func(ctx context.Context) (net.Conn, error) {
		return client.connect(ctx, netplan.TCP, netip.MustParseAddrPort("10.211.0.100:8"))
	}
	throughPort := func(context.Context) (net.Conn, error) { return net.Dial("tcp", fmt.Sprint("127.0.0.1:", port)) }
	r.leadsTo([]connector{throughService, throughPort}, "a", "b")
}
