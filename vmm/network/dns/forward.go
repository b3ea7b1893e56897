package dns

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// upstreamTimeout lets a second name server answer before the guest's resolver gives up, after 5 s.
	upstreamTimeout = 2 * time.Second
	// resolvConfMaxAge is how long a change of the host's name servers may go unnoticed.
	resolvConfMaxAge = 2 * time.Second
)

// HostResolvers returns a function that returns the name servers in a file such as /etc/resolv.conf, as
// HOST:PORT. Without any, the result is the host's loopback address, as resolv.conf(5) describes.
func HostResolvers(path string) func() []string {
	var mu sync.Mutex
	var servers []string
	var readAt time.Time
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(readAt) < resolvConfMaxAge {
			return servers
		}

		readAt = time.Now()
		servers = readResolvers(path)
		return servers
	}
}

func readResolvers(path string) (servers []string) {
	config, err := dns.ClientConfigFromFile(path)
	if err != nil || len(config.Servers) == 0 {
		return []string{"127.0.0.1:53"}
	}
	for _, host := range config.Servers {
		servers = append(servers, net.JoinHostPort(host, config.Port))
	}
	return servers
}

// forward asks the host's name servers in order, over the transport that the guest has used. The query is a new
// one with only the question and its flags, so a guest can send the name servers nothing else.
func (s *Server) forward(ctx context.Context, transport string, request *dns.Msg) *dns.Msg {
	query := &dns.Msg{Question: request.Question}
	query.Id = dns.Id()
	query.RecursionDesired = true
	query.CheckingDisabled = request.CheckingDisabled
	query.AuthenticatedData = request.AuthenticatedData
	if options := request.IsEdns0(); options != nil {
		query.SetEdns0(maxUDPSize, options.Do())
	}

	// The guest gets the first useful answer, or else the last one, or else a failure.
	reply := new(dns.Msg).SetRcode(request, dns.RcodeServerFailure)
	client := dns.Client{Net: transport, Timeout: upstreamTimeout, UDPSize: dns.DefaultMsgSize}
	for _, server := range s.upstreams() {
		answer, _, err := client.ExchangeContext(ctx, query, server)
		if err != nil {
			continue
		}

		reply = answer
		reply.Id = request.Id
		tryNext := reply.Rcode == dns.RcodeServerFailure || reply.Rcode == dns.RcodeRefused
		if !tryNext {
			break
		}
	}
	return reply
}
