package dns

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The guests have loopback addresses, so that a test can send from them.
const (
	web      = "127.1.0.2" // in shop
	both     = "127.1.0.4" // in shop and vault
	safe     = "127.2.0.2" // in vault, which is internal
	stranger = "127.9.0.1"
)

func testTable() *netplan.Table {
	on := func(network string, n, host int, aliases ...string) *logv1.EndpointInterface {
		return &logv1.EndpointInterface{
			Network: network, Mac: fmt.Sprint(n, host), Address: fmt.Sprintf("127.%d.0.%d", n, host), Address6: fmt.Sprintf("fd00:%d::%d", n, host), Aliases: aliases,
		}
	}
	vm := func(name string, interfaces ...*logv1.EndpointInterface) *logv1.Endpoint {
		return &logv1.Endpoint{Uid: name, Name: name, NodeId: 1, Stopped: name == "old", Interfaces: interfaces}
	}
	replica := func(name string, host int) *logv1.Endpoint {
		e := vm(name, on("shop", 1, host, "backend", "db"))
		e.Service = "shop/api"
		e.Project = "shop"
		e.Interfaces[0].ServiceAddress = "127.1.0.200"
		e.Interfaces[0].ServiceAddress6 = "fd00:1::200"
		return e
	}
	staging := replica("staging-db", 24)
	staging.Service = "staging/db"
	staging.Project = "staging"
	staging.Interfaces[0].ServiceAddress = "127.1.0.201"
	staging.Interfaces[0].Aliases = nil
	pod := func(name, project string, host int) *logv1.Endpoint {
		e := vm(name)
		for i, container := range []string{"cron", "cache"} {
			row := vm(container+"."+name, on("shop", 1, host+i))
			row.Uid = name
			row.Container = container
			row.Service = path.Join(project, "jobs")
			row.Project = project
			e.Containers = append(e.Containers, row)
		}
		return e
	}
	bank := vm("bank", on("shop", 1, 50), on("vault", 2, 50, "ledger"))
	bank.Project = "bank"
	impostor := vm("impostor", on("shop", 1, 51, "ledger", "pay.example.org"))

	t := netplan.NewTable(1)
	t.Apply(&logv1.NetworkTable{
		Networks: []*logv1.ClusterNetwork{
			{Name: "shop", Spec: &logv1.NetworkSpec{Cidr: "127.1.0.0/24", Cidr6: "fd00:1::/64", Gateway: "127.1.0.1", Ipv6: true}},
			{Name: "vault", Spec: &logv1.NetworkSpec{Cidr: "127.2.0.0/24", Cidr6: "fd00:2::/64", Gateway: "127.2.0.1", Internal: true}},
		},
		Endpoints: []*logv1.Endpoint{
			vm("web", on("shop", 1, 2, "www")), vm("db", on("shop", 1, 3, "My_db.1", "safe.vault.blixard.internal")), vm("both", on("shop", 1, 4, "www"), on("vault", 2, 4)),
			vm("old", on("shop", 1, 5, "www")), vm("safe", on("vault", 2, 2)), replica("api", 21), replica("api-2", 22), vm("thief", on("shop", 1, 23, "api")),
			staging, pod("pod", "shop", 30), pod("clone", "", 40), bank, impostor,
		},
	})
	return t
}

// listen returns sockets for UDP and TCP with one address.
func listen(t *testing.T) (net.PacketConn, net.Listener) {
	for {
		tcp, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { tcp.Close() })
		if udp, err := net.ListenPacket("udp", tcp.Addr().String()); err == nil {
			t.Cleanup(func() { udp.Close() })
			return udp, tcp
		}
	}
}

// startServer returns a server and its address. The first upstream is down. The second has one address for each
// name, and 100 for those that begin with "big".
func startServer(t *testing.T) (*Server, string) {
	upstream := dns.HandlerFunc(func(w dns.ResponseWriter, request *dns.Msg) {
		reply := new(dns.Msg).SetReply(request)
		name := request.Question[0].Name
		for i := 0; i == 0 || (i < 100 && strings.HasPrefix(name, "big")); i++ {
			reply.Answer = append(reply.Answer, &dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IP{192, 0, 2, byte(i)}})
		}
		if w.LocalAddr().Network() == "udp" {
			reply.Truncate(dns.MinMsgSize)
		}
		_ = w.WriteMsg(reply)
	})
	udp, tcp := listen(t)
	go dns.ActivateAndServe(nil, udp, upstream) // ends with its socket
	go dns.ActivateAndServe(tcp, nil, upstream) // ends with its socket
	table := testTable()
	upstreams := []string{"127.0.0.1:1", tcp.Addr().String()}
	s := NewServer(func(read func(*netplan.Table)) { read(table) }, func() []string { return upstreams })
	udp, tcp = listen(t)
	ended := make(chan error)
	go func() { ended <- s.Serve(t.Context(), udp, tcp) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return s, tcp.Addr().String()
}

func dialerAt(transport, from string) *net.Dialer {
	if transport == "tcp" {
		return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	}
	return &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(from)}}
}

func ask(t *testing.T, server, transport, from, name string, kind uint16) *dns.Msg {
	t.Helper()
	client := dns.Client{Net: transport, Dialer: dialerAt(transport, from), Timeout: time.Minute}
	reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), kind), server)
	if err != nil {
		t.Fatalf("%s from %s over %s: %v", name, from, transport, err)
	}
	return reply
}

func TestNames(t *testing.T) {
	_, server := startServer(t)
	reverse := func(address string) string { name, _ := dns.ReverseAddr(address); return name }
	for _, c := range []struct {
		from, name string
		kind       uint16
		want       string
	}{
		{web, "db", dns.TypeA, "127.1.0.3"},
		{web, "DB.Shop.blixard.internal", dns.TypeAAAA, "fd00:1::3"},
		{web, "api", dns.TypeA, "127.1.0.200"},
		{web, "backend", dns.TypeAAAA, "fd00:1::200"},
		{web, "api-2", dns.TypeA, "127.1.0.22"},
		{"127.1.0.24", "db", dns.TypeA, "127.1.0.201"},
		{"127.1.0.40", "cache", dns.TypeA, "127.1.0.41"}, // in its pod
		{"127.1.0.21", "cache", dns.TypeA, "127.1.0.31"}, // in its project
		{web, "cache.shop.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{"127.1.0.50", "ledger", dns.TypeA, "127.2.0.50"}, // a VM outside of projects takes no name from a project
		{"127.1.0.50", "ledger.shop.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{"127.1.0.50", "pay.example.org", dns.TypeA, "192.0.2.0"},
		{"127.1.0.50", "impostor", dns.TypeA, "127.1.0.51"},
		{web, "cache.clone", dns.TypeA, "192.0.2.0"}, // an editor could call the container github, and the pod com
		{web, "cache.clone.shop.blixard.internal", dns.TypeA, "127.1.0.41"},
		{"127.1.0.40", "cache.clone", dns.TypeA, "127.1.0.41"},
		{web, "cache.pod", dns.TypeA, "127.1.0.31"},
		{web, "my_DB.1", dns.TypeA, "127.1.0.3"},
		{both, "safe.vault.blixard.internal", dns.TypeA, "127.2.0.2"}, // not the alias of db
		{web, "db", dns.TypeMX, "NOERROR"},
		{web, "shop.blixard.internal", dns.TypeA, "NOERROR"},
		{web, "www", dns.TypeA, "127.1.0.2 127.1.0.4"},
		{web, "old", dns.TypeA, "127.1.0.5"},
		{web, reverse("127.1.0.3"), dns.TypePTR, "db.shop.blixard.internal."},
		{web, reverse("fd00:1::3"), dns.TypePTR, "db.shop.blixard.internal."},
		{web, "missing.shop.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{web, "example.org", dns.TypeA, "192.0.2.0"},
		{web, "example.org", dns.TypeAXFR, "REFUSED"},

		{web, "safe", dns.TypeA, "192.0.2.0"}, // as any other unknown name
		{web, "safe.vault.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{web, "both.vault.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{web, "vault.blixard.internal", dns.TypeA, "NXDOMAIN"},
		{web, reverse("127.2.0.2"), dns.TypePTR, "NXDOMAIN"},
		{both, "safe", dns.TypeA, "127.2.0.2"},
		{safe, "both", dns.TypeA, "127.2.0.4"},
		{safe, "both", dns.TypeAAAA, "NOERROR"}, // its network does not ask for IPv6
		{safe, "unknown", dns.TypeA, "NXDOMAIN"},
		{safe, "example.org", dns.TypeA, "REFUSED"},
		{safe, reverse("192.0.2.1"), dns.TypePTR, "REFUSED"},
	} {
		for _, transport := range []string{"udp", "tcp"} {
			reply := ask(t, server, transport, c.from, c.name, c.kind)
			var values []string
			for _, r := range reply.Answer {
				values = append(values, dns.Field(r, 1))
			}
			if got := cmp.Or(strings.Join(values, " "), dns.RcodeToString[reply.Rcode]); got != c.want {
				t.Errorf("%s %s from %s over %s: got %s, want %s", dns.TypeToString[c.kind], c.name, c.from, transport, got, c.want)
			}
		}
	}
}

func TestLargeAnswerNeedsTCP(t *testing.T) {
	_, server := startServer(t)
	if reply := ask(t, server, "udp", web, "big.example.org", dns.TypeA); !reply.Truncated {
		t.Errorf("over UDP: got %v", reply)
	}
	if reply := ask(t, server, "tcp", web, "big.example.org", dns.TypeA); reply.Truncated || len(reply.Answer) != 100 {
		t.Errorf("over TCP: got %v", reply)
	}
}

func TestOnlyGuestsGetReplies(t *testing.T) {
	s, _ := startServer(t)
	if reply := s.answer(t.Context(), "udp", netip.MustParseAddr(stranger), new(dns.Msg).SetQuestion("example.org.", dns.TypeA)); reply != nil {
		t.Errorf("got %v", reply)
	}
}

func TestLimitsAffectOneGuest(t *testing.T) {
	s, server := startServer(t)
	for s.forwards.acquire(netip.MustParseAddr(web)) {
		s.connections.acquire(netip.MustParseAddr(web))
	}
	if reply := s.answer(t.Context(), "udp", netip.MustParseAddr(web), new(dns.Msg).SetQuestion("example.org.", dns.TypeA)); reply != nil {
		t.Errorf("a query beyond the limit: got %v", reply)
	}
	c, err := dialerAt("tcp", web).Dial("tcp", server)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = (&dns.Conn{Conn: c}).WriteMsg(new(dns.Msg).SetQuestion("db.", dns.TypeA)) // may fail already
	if b, _ := io.ReadAll(c); len(b) > 0 {
		t.Errorf("a connection beyond the limit: got %x", b)
	}
	for range 2 * maxForwards { // which are released
		if reply := ask(t, server, "udp", both, "example.org", dns.TypeA); len(reply.Answer) != 1 {
			t.Fatalf("another guest: got %v", reply)
		}
	}
}

func TestHostResolvers(t *testing.T) {
	for text, want := range map[string][]string{
		"nameserver 127.0.0.53\nnameserver fe80::1%eth0\n": {"127.0.0.53:53", "[fe80::1%eth0]:53"},
		"search example.org\n":                             {"127.0.0.1:53"},
	} {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := HostResolvers(path)(); !slices.Equal(got, want) {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	}
}
