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
	if r := t.ReplicaAt(client); r.Service == service && !r.Chosen { // reaches itself: see netplan.Replica
		return []netip.AddrPort{netip.AddrPortFrom(client, 0)}
	}
	replicas := t.Destinations(netplan.FrontAt(service))
	if len(replicas) == 1 && replicas[0].Addr() == service { // no replica is suitable: see netplan.Choice
		return nil
	}
	return replicas
}

// replicaTimeout is the time after which the client of a published port gets another replica, if the first one has not answered.
const replicaTimeout = 3 * time.Second

// dialPublished connects to the VM of a published port, or to a replica of its service.
func (b *Backend) dialPublished(ctx context.Context, port publishedPort) (net.Conn, error) {
	if port.target.IsValid() {
		return b.dialGuest(ctx, port.protocol, port.target)
	}

	destinations := func() (list []netip.AddrPort, waits bool) {
		b.env.View(func(t *netplan.Table) {
			list = t.Destinations(netplan.Front{Protocol: port.protocol, At: port.at})
			if len(list) > 0 {
				s, _ := t.ServiceAt(list[0].Addr())
				waits = s.Waits
			}
		})
		return list, waits
	}

	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		list, waits := destinations()
		if len(list) == 0 {
			return nil, errors.New("the port is no longer published")
		}
		if waits {
			continue
		}

		to := list[rand.N(len(list))]
		attempt, cancel := context.WithTimeout(ctx, replicaTimeout)
		c, err := b.dialGuest(attempt, port.protocol, to)
		timedOut := attempt.Err() != nil
		cancel()

		isChosen := func() bool {
			current, _ := destinations()
			return slices.Contains(current, to)
		}
		if err == nil && port.protocol == netplan.UDP {
			return replicaDatagrams{c, isChosen}, nil
		}
		if err == nil {
			return c, nil
		}
		// The client gets another try only if the replica did not respond, or was withdrawn meanwhile.
		if !timedOut && isChosen() {
			return c, err
		}
	}
	return nil, ctx.Err()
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
