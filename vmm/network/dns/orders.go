package dns

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// Let's Encrypt blocks a name after five failed orders in an hour, and each handshake for a name without a certificate could
// cause one. So Caddy asks before each order, and doesn't repeat one by itself.
//
// Invariant: in any 64 minutes, a name gets at most four regular orders and one spare one from each CA. The spare one needs a
// reason to expect another result. Suppose that a site is deployed at 12:00, and its DNS is switched at 12:20. The orders at
// 12:00 and 12:16 fail. The question at 12:21 finds other addresses, and doesn't wait until 12:32.
const (
	// orderInterval is more than a quarter of an hour, because the CA counts a failure some time after the question.
	orderInterval = 16 * time.Minute
	spareInterval = 4 * orderInterval
	// grantLifetime lets the resolver repeat a query whose reply was lost. Caddy doesn't ask for minutes after a failure.
	grantLifetime = 3 * time.Second

	// The requests of all sites wait while Caddy waits for a reply. So lookups are rare, and a slow one serves the next question.
	lookupInterval = 5 * time.Second
	lookupWait     = 200 * time.Millisecond
)

// order is a question of the ingress. ca and settings are digests.
type order struct{ ca, settings, host string }

// orderLimit decides about the orders for names without a certificate. The zero value is ready, and safe for concurrent use.
type orderLimit struct {
	mu    sync.Mutex
	names map[string]*orderHistory // by CA and host name
}

type orderHistory struct {
	regularAt, spareAt, grantedAt, lookedUpAt time.Time
	// addresses are the result of the last lookup that has succeeded, and empty before.
	addresses string
	settings  string
	// hasChanged is set if addresses or settings have changed since the last order.
	hasChanged bool
}

// grantsOrder reports whether a request asks for a first order that may begin now.
func (s *Server) grantsOrder(ctx context.Context, from netip.Addr, request *dns.Msg) bool {
	var wanted order
	isOrder := false
	s.view(func(t *netplan.Table) {
		if client, isGuest := t.NICAt(from); isGuest {
			wanted, isOrder = zone{table: t, client: client.VM}.firstOrderIn(request)
		}
	})
	if !isOrder {
		return false
	}

	if s.orders.beginLookup(wanted, time.Now()) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			if addresses, ok := s.publicAddresses(ctx, wanted.host); ok {
				s.orders.observe(wanted, addresses)
			}
		}()

		select {
		case <-done:
		case <-time.After(lookupWait):
		}
	}
	return s.orders.grant(wanted, time.Now())
}

// publicAddresses returns a text that changes with the A and AAAA records of a name, and reports whether the lookup has succeeded.
func (s *Server) publicAddresses(ctx context.Context, host string) (string, bool) {
	var addresses []string
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		reply := s.forward(ctx, "udp", new(dns.Msg).SetQuestion(dns.Fqdn(host), kind))
		if reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError {
			return "", false
		}

		for _, record := range reply.Answer {
			if record.Header().Rrtype == kind {
				addresses = append(addresses, dns.Field(record, 1))
			}
		}
	}
	slices.Sort(addresses)
	return "[" + strings.Join(addresses, " ") + "]", true
}

// historyOf requires the lock.
func (l *orderLimit) historyOf(o order) *orderHistory {
	if l.names == nil {
		l.names = map[string]*orderHistory{}
	}

	key := o.ca + " " + o.host
	if l.names[key] == nil {
		l.names[key] = &orderHistory{settings: o.settings}
	}
	return l.names[key]
}

// beginLookup reports whether the addresses of a name are due. It also drops the histories that no longer limit anything.
func (l *orderLimit) beginLookup(o order, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.names, func(_ string, h *orderHistory) bool { return now.Sub(h.lookedUpAt) > spareInterval+lookupInterval })

	history := l.historyOf(o)
	if now.Sub(history.lookedUpAt) < lookupInterval {
		return false
	}
	history.lookedUpAt = now
	return true
}

func (l *orderLimit) observe(o order, addresses string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	history := l.historyOf(o)
	if history.addresses != "" && history.addresses != addresses {
		history.hasChanged = true
	}
	history.addresses = addresses
}

// grant reports whether an order may begin, and if so counts it.
func (l *orderLimit) grant(o order, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	history := l.historyOf(o)
	hasChanged := history.hasChanged || history.settings != o.settings
	switch {
	case now.Sub(history.grantedAt) < grantLifetime:
		return true
	case now.Sub(history.regularAt) >= orderInterval:
		history.regularAt = now
	case hasChanged && now.Sub(history.spareAt) >= spareInterval:
		history.spareAt = now
	default:
		return false
	}

	history.grantedAt = now
	history.settings = o.settings
	history.hasChanged = false
	return true
}
