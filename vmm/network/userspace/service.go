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
		if r := t.ReplicaAt(p.from); r.Service == p.to && !r.Chosen {
			replicas = []netip.AddrPort{netip.AddrPortFrom(p.from, 0)}
		} else if replicas = t.Destinations(netplan.FrontAt(p.to)); len(replicas) == 1 && replicas[0].Addr() == p.to {
			replicas = nil
		}
	})
	switch {
	case service.Network != source.Network:
		return false
	case b.translations.toReplica(&p, replicas):
		b.deliver(view, p)
	case !service.Waits && !p.isEchoRequest():
		b.stack.inject(p.data) // which refuses the connection
	}
	return true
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
			if list = t.Destinations(netplan.Front{Protocol: port.protocol, At: port.at}); len(list) > 0 {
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
		} else if waits {
			continue
		}
		to := list[rand.N(len(list))]
		attempt, cancel := context.WithTimeout(ctx, replicaTimeout)
		c, err := b.dialGuest(attempt, port.protocol, to)
		timedOut := attempt.Err() != nil
		cancel()
		isChosen := func() bool { now, _ := destinations(); return slices.Contains(now, to) }
		if err == nil && port.protocol == netplan.UDP {
			return replicaDatagrams{c, isChosen}, nil
		} else if err == nil || !timedOut && isChosen() {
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
