package kernel_test

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// BenchmarkPath compares the paths between two guests with a plain bridge. Namespaces stand in for
// the guests, because an emulated one is slower than any of the paths.
func BenchmarkPath(b *testing.B) {
	w := newWorld(b, 2)
	a := w.hosts[0].addGuest("a", "default")
	near := w.hosts[0].addGuest("near", "default", publish("", 80)...)
	far := w.hosts[1].addGuest("far", "default")
	left := w.lan.Add(10)
	right := w.lan.Add(11)
	w.serveEcho(right, "right", ":7")
	w.push()
	w.talk(a, far)
	w.hosts[0].reports("its WireGuard", func(r *logv1.HostNetwork) bool { return r.Detail != "" })
	b.Log(w.hosts[0].report.Load().Detail)
	for _, path := range []struct {
		name string
		from *netnstest.Namespace
		to   string
	}{
		{"bridge", left, at(netnstest.Address(11), 7)},
		{"one-host", a.Namespace, at(near.Address, 7)},
		{"two-hosts", a.Namespace, at(far.Address, 7)},
		{"port-on-its-host", left, at(w.hosts[0].address(), 80)},
		{"port-on-other-host", left, at(w.hosts[1].address(), 80)},
	} {
		conn := w.connect(path.from, path.to)
		b.Run(path.name+"/round-trip", func(b *testing.B) { exchange(b, conn, 1) })
		b.Run(path.name+"/throughput", func(b *testing.B) {
			const size = 16 << 20
			exchange(b, conn, size)
			b.ReportMetric(2*size*8*float64(b.N)/float64(b.Elapsed()), "Gbit/s") // both directions together
		})
	}
}

// exchange sends blocks through an echo server.
func exchange(b *testing.B, conn net.Conn, size int) {
	out := make([]byte, size)
	in := make([]byte, size)
	for b.Loop() {
		go conn.Write(out)
		if _, err := io.ReadFull(conn, in); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkLargeCluster measures what 1,000 hosts with 20,000 VMs cost the router of one host. Each tenth VM publishes
// a port. No peer answers, so the time at rest includes a handshake for each peer every 5 s.
func BenchmarkLargeCluster(b *testing.B) {
	const (
		hosts = 1000
		vms   = 20_000
		local = 20
	)
	w := newWorld(b, 1)
	h := w.hosts[0]
	for i := range local {
		h.addGuest(fmt.Sprint("g", i), "default")
	}
	w.push()
	process, err := procfs.NewProc(h.routerPID())
	w.must(err)
	usage := func() (cpu time.Duration, mib float64) {
		stat, err := process.Stat()
		w.must(err)
		return time.Duration(stat.CPUTime() * float64(time.Second)), float64(stat.ResidentMemory()) / (1 << 20)
	}
	_, smallMiB := usage()

	address := func(prefix string, i int) string { return fmt.Sprintf("%s.%d.%d", prefix, i/250+1, i%250+1) }
	address6 := func(i int) string { return netip.MustParseAddr(fmt.Sprintf("fd0b::1:%x", i)).String() }
	for i := 2; i <= hosts; i++ {
		key := make([]byte, 32)
		rand.Read(key)
		w.table.Peers = append(w.table.Peers, &logv1.Peer{
			NodeId: uint64(i), Address: address("198.18", i) + ":7946", Addresses: []string{address("198.18", i) + "/16"}, PublicKey: key,
			TunnelAddress: address("10.210", 2*vms+i), TunnelAddress6: address6(2*vms + i),
		})
	}
	row := func(i, node int) *logv1.Endpoint {
		e := &logv1.EndpointInterface{Network: "default", Mac: fmt.Sprintf("02:00:00:01:%02x:%02x", i>>8, i&255), Address: address("10.210", i), Address6: address6(i)}
		if i%10 == 0 {
			e.Ports = publish("", uint32(1024+i))[:1]
		}
		return &logv1.Endpoint{Uid: fmt.Sprint("uid", i), Name: fmt.Sprint("vm", i), NodeId: uint64(2 + node%(hosts-1)), Interfaces: []*logv1.EndpointInterface{e}}
	}
	for i := local; i < vms; i++ {
		w.table.Endpoints = append(w.table.Endpoints, row(i, i))
	}
	start := time.Now()
	w.push()
	load := time.Since(start)

	time.Sleep(20 * time.Second)
	cpuBefore, _ := usage()
	const rest = 30 * time.Second
	time.Sleep(rest)
	cpuAfter, mib := usage()
	var moves []time.Duration
	for b.Loop() {
		start := time.Now()
		w.send(&logv1.NetworkTable{Revision: 100, Config: w.table.Config, Endpoints: []*logv1.Endpoint{row(100, len(moves))}})
		moves = append(moves, time.Since(start))
	}
	if r := h.report.Load(); len(r.UnreachablePeers) == 0 {
		b.Fatalf("the router does not probe its peers: %v", r)
	}
	slices.Sort(moves)
	b.ReportMetric(load.Seconds(), "load-s")
	b.ReportMetric(moves[len(moves)/2].Seconds()*1000, "move-ms")
	b.ReportMetric(100*float64(cpuAfter-cpuBefore)/float64(rest), "%CPU-at-rest")
	b.ReportMetric(smallMiB, "MiB-alone")
	b.ReportMetric(mib, "MiB")
}
