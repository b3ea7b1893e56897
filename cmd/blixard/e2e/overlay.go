package e2e

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// overlay is a cluster whose nodes are machines of a LAN, each in a network namespace. The test uses
// their Unix sockets, so the machine's own network takes no part.
//
//	client 192.0.2.100 ── switch ─┬─ n1 192.0.2.1
//	                              ├─ n2 192.0.2.2
//	                              └─ n3 192.0.2.3
type overlay struct {
	*Cluster
	lan      netnstest.LAN
	client   *netnstest.Namespace
	machines map[*Node]*netnstest.Namespace
	create   func(name string, more ...string) []string
}

const overlayClient = 100

var floatingAddresses = []string{netnstest.Address(50), netnstest.Address6(50)}

// newOverlay returns a node for each network mode. The nodes have not started yet.
func newOverlay(t testing.TB, modes ...string) *overlay {
	t.Helper()
	guestFiles(t)
	o := &overlay{lan: netnstest.NewLAN(t), machines: map[*Node]*netnstest.Namespace{}}
	o.client = o.lan.Add(overlayClient)
	var machines []*netnstest.Namespace
	for i := range modes {
		machines = append(machines, o.lan.Add(i+1))
	}
	o.Cluster = newCluster(t)
	for i, mode := range modes {
		n := o.Add("--network-mode", mode, "--label", fmt.Sprintf("name=n%d", i+1))
		n.Address = netnstest.Address(i+1) + ":7946"
		n.Wrapper = enterNamespace(machines[i])
		o.machines[n] = machines[i]
	}
	return o
}

func enterNamespace(n *netnstest.Namespace) []string {
	return []string{"nsenter", "--net=" + n.Path(), "--"}
}

func (o *overlay) start(settings *logv1.Settings) {
	o.t.Helper()
	for _, n := range o.nodes {
		n.Start()
	}
	if err := o.Node(1).Await().Init(testContext(o.t), resource.Settings(settings)); err != nil {
		o.t.Fatal(err)
	}
	for _, n := range o.nodes[1:] {
		n.Join(o.Node(1))
	}
	o.AwaitReady()
}

// startForImages starts the nodes with space for writable layers, and imports some of testImages.
func (o *overlay) startForImages(settings *logv1.Settings, images ...string) {
	o.t.Helper()
	o.env = append(o.env, "BLIXARD_TIMEOUT="+bootTimeout.String())
	for _, n := range o.nodes {
		n.Flags = append(n.Flags, "--disk", "102400")
	}
	o.start(settings)
	for _, name := range images {
		o.importImage(name)
	}
}
