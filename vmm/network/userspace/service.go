package userspace

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// routeToService reports whether a guest's packet is for a service of its network, and if so handles it.
func (b *Backend) routeToService(view *localView, source *attachedGuest, p packet) bool {
	var service netplan.Service
	var replicas []netip.AddrPort
	b.env.View(func(t *netplan.Table) {
		service, _ = t.ServiceAt(p.to)
		replicas = replicasFor(t, p.from, p.to)
	})
	if service.Network != source.Network {
		return false
	}

	if translated := b.translations.toReplica(&p, replicas); translated {
		b.deliver(view, p)
	} else if !service.Waits && !p.isEchoRequest() {
		b.stack.inject(p.data) // which refuses the connection
	}
	return true
}

// replicasFor returns the replicas that may get a client's new connection to a service.
func replicasFor(t *netplan.Table, client, service netip.Addr) []netip.AddrPort {
	asReplica := t.ReplicaAt(client)
	if asReplica.Service == service && !asReplica.Chosen { // reaches itself: see netplan.Replica
		return []netip.AddrPort{netip.AddrPortFrom(client, 0)}
	}

	replicas := t.Destinations(netplan.FrontendAt(service))
	if len(replicas) == 1 && replicas[0].Addr() == service { // no replica is suitable: see netplan.BackendSlot
		return nil
	}
	return replicas
}

// replicaTimeout is the time after which the client of a published port gets another replica, if the first one has not answered.
const replicaTimeout = 3 * time.Second

// replicaPause is the time between two attempts to find a replica for such a client.
const replicaPause = 100 * time.Millisecond

// dialPublished connects to the VM of a published port, or to a replica of its service.
func (b *Backend) dialPublished(ctx context.Context, client netip.Addr, port publishedPort) (net.Conn, error) {
	if port.target.IsValid() {
		return b.dialGuest(ctx, port.protocol, client, port.target)
	}

	for ctx.Err() == nil {
		conn, tryAgain, err := b.dialReplica(ctx, client, port)
		if !tryAgain {
			return conn, err
		}
		time.Sleep(replicaPause)
	}
	return nil, ctx.Err()
}

// dialReplica makes one attempt to connect to a random replica behind a published port.
func (b *Backend) dialReplica(ctx context.Context, client netip.Addr, port publishedPort) (conn net.Conn, tryAgain bool, err error) {
	replicas, waits := b.destinationsOf(port)
	if len(replicas) == 0 {
		return nil, false, errors.New("the port is no longer published")
	}
	if waits {
		return nil, true, nil
	}

	replica := replicas[rand.N(len(replicas))]
	isChosen := func() bool {
		current, _ := b.destinationsOf(port)
		return slices.Contains(current, replica)
	}

	attempt, cancel := context.WithTimeout(ctx, replicaTimeout)
	conn, err = b.dialGuest(attempt, port.protocol, client, replica)
	timedOut := attempt.Err() != nil
	cancel()
	if err != nil {
		// The client gets another try only if the replica did not respond, or was withdrawn meanwhile.
		tryAgain = timedOut || !isChosen()
		return nil, tryAgain, err
	}

	if port.protocol == netplan.UDP {
		conn = replicaDatagrams{Conn: conn, isChosen: isChosen}
	}
	return conn, false, nil
}

// destinationsOf returns the backends for the published port of a service. waits is set if no replica is suitable, but
// one soon will be. The only backend is then the address of the service: see netplan.BackendSlot.
func (b *Backend) destinationsOf(port publishedPort) (list []netip.AddrPort, waits bool) {
	b.env.View(func(t *netplan.Table) {
		list = t.Destinations(netplan.Frontend{Protocol: port.protocol, At: port.at})
		if len(list) > 0 {
			service, _ := t.ServiceAt(list[0].Addr())
			waits = service.Waits
		}
	})
	return list, waits
}

// replicaDatagrams is a flow that ends when its replica gets no new ones. A client that keeps sending would otherwise stay there.
type replicaDatagrams struct {
	net.Conn
	isChosen func() bool
}

func (c replicaDatagrams) Write(b []byte) (int, error) {
	if !c.isChosen() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}
