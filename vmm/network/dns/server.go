// Package dns is the name server of the guests on routed networks.
//
//	db                             a VM or an alias, in the first network of the guest that has the name
//	db.shop.blixard.internal       the same in one network
//	5.0.210.10.in-addr.arpa        the name of an address; ip6.arpa also works
//	SUBJECT.KIND.blixard.internal  only for the ingress, which asks where a request goes: see ingress.go
//	all other names                forwarded to the host's name servers
//
// The source address of a query identifies the guest, so the caller must drop packets with forged addresses.
// A guest sees only the names of its own networks. A guest whose networks are all internal resolves no other names.
package dns

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/miekg/dns"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// The limits of one guest. A query beyond them is dropped, and a connection is closed.
const (
	maxForwards    = 128 // queries that wait for the host's name servers
	maxConnections = 16
)

// maxUDPSize is the largest message that needs no fragments on any link (https://www.dnsflagday.net/2020/).
const maxUDPSize = 1232

// Server answers the queries of all guests of a host.
type Server struct {
	view                  func(read func(*netplan.Table))
	upstreams             func() []string
	forwards, connections quota
	orders                orderLimit
}

// NewServer returns a server. view must call read with a table that does not change meanwhile. upstreams returns
// the name servers for other names, as HOST:PORT: see HostResolvers.
func NewServer(view func(read func(*netplan.Table)), upstreams func() []string) *Server {
	return &Server{
		view:        view,
		upstreams:   upstreams,
		forwards:    quota{limit: maxForwards},
		connections: quota{limit: maxConnections},
	}
}

// Serve answers queries over UDP and TCP, until ctx ends or a socket fails. Serve closes both sockets, and may be
// called for several pairs at once.
func (s *Server) Serve(parent context.Context, udp net.PacketConn, tcp net.Listener) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)

	udpServer := &dns.Server{PacketConn: udp, UDPSize: maxUDPSize, Handler: s.handler(ctx, "udp")}
	tcpServer := &dns.Server{Listener: limitedListener{Listener: tcp, quota: &s.connections}, Handler: s.handler(ctx, "tcp")}

	// The first server that fails ends the other one too.
	var servers sync.WaitGroup
	servers.Go(func() { cancel(udpServer.ActivateAndServe()) })
	servers.Go(func() { cancel(tcpServer.ActivateAndServe()) })

	<-ctx.Done()
	udp.Close()
	tcp.Close()
	servers.Wait()

	if parent.Err() != nil {
		return nil
	}
	return context.Cause(ctx)
}

// handler answers the queries that arrive over "udp" or "tcp".
func (s *Server) handler(ctx context.Context, transport string) dns.HandlerFunc {
	return func(w dns.ResponseWriter, request *dns.Msg) {
		defer func() { _ = recover() }() // a bug in a parser must not let one guest end the network of its host
		if reply := s.answer(ctx, transport, addressOf(w.RemoteAddr()), request); reply != nil {
			_ = w.WriteMsg(reply) // the guest asks again
		}
	}
}

// answer returns the reply to a request, or nil for none. Only guests get replies.
func (s *Server) answer(ctx context.Context, transport string, from netip.Addr, request *dns.Msg) (reply *dns.Msg) {
	mayOrder := s.grantsOrder(ctx, from, request)
	getsReply := false
	s.view(func(t *netplan.Table) {
		client, isGuest := t.NICAt(from)
		z := zone{table: t, client: client.VM, mayOrder: mayOrder}
		getsReply = isGuest && !z.mustWait(request)
		if getsReply {
			reply = z.answer(request)
		}
	})
	if !getsReply {
		return nil
	}

	if reply == nil { // the zone leaves the name to the host's name servers
		if !s.forwards.acquire(from) {
			return nil
		}
		defer s.forwards.release(from)
		reply = s.forward(ctx, transport, request)
	}

	reply.RecursionAvailable = true
	fitReply(reply, request, transport)
	return reply
}

// fitReply truncates a reply to the size that the guest accepts. An OPT record applies to one hop only
// (RFC 6891, section 6.1.1), so fitReply replaces the record of a forwarded answer.
func fitReply(reply, request *dns.Msg, transport string) {
	reply.Extra = slices.DeleteFunc(reply.Extra, func(r dns.RR) bool { return r.Header().Rrtype == dns.TypeOPT })
	size := dns.MinMsgSize
	if options := request.IsEdns0(); options != nil {
		size = int(min(options.UDPSize(), maxUDPSize))
		reply.SetEdns0(maxUDPSize, options.Do())
	}

	if transport == "tcp" {
		size = dns.MaxMsgSize
	}
	reply.Truncate(size)
}

func addressOf(a net.Addr) netip.Addr {
	parsed, _ := netip.ParseAddrPort(a.String())
	return parsed.Addr().Unmap()
}
