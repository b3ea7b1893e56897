package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// testNetwork is a bridge with one network namespace for each node. The test itself is also on the
// bridge, and is never cut off:
//
//	test 10.x.y.254 ── bridge ─┬─ n1 10.x.y.1
//	                           ├─ n2 10.x.y.2
//	                           └─ n3 10.x.y.3
//
// A cut is one-way. The sender's packets go to an unused hardware address, so they are lost without
// an error.
type testNetwork struct {
	t      testing.TB
	name   string // the bridge, and the prefix of all other names
	subnet string // 10.x.y
}

// withNamespaces makes the cluster's nodes listen in namespaces of their own.
func withNamespaces(t *testing.T) func(*options) {
	if os.Geteuid() != 0 {
		t.Skip("only root can make network namespaces")
	}
	for _, tool := range []string{"ip", "nsenter"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("there is no %s: it is in iproute2 and util-linux", tool)
		}
	}
	id := rand.IntN(250 * 250)
	n := &testNetwork{t: t, name: fmt.Sprintf("bx%04x", id), subnet: fmt.Sprintf("10.%d.%d", 1+id/250, id%250)}
	if out, err := exec.Command("ip", "link", "add", n.name, "type", "bridge").CombinedOutput(); err != nil {
		t.Skipf("no bridge can be made here: %v: %s", err, out)
	}
	t.Cleanup(func() { n.runIP("link del " + n.name) })
	n.runIP("addr add " + n.subnet + ".254/24 dev " + n.name)
	n.runIP("link set " + n.name + " up")
	return func(o *options) { o.network = n }
}

func (n *testNetwork) runIP(args string) {
	n.t.Helper()
	if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
		n.t.Fatalf("ip %s: %v: %s", args, err, out)
	}
}

func (n *testNetwork) namespaceOf(i int) string { return fmt.Sprintf("%s-%d", n.name, i) }
func (n *testNetwork) addressOf(i int) string   { return fmt.Sprintf("%s.%d", n.subnet, i) }

// addNamespace creates the namespace of the i-th node, and returns a command that execs a program in it.
func (n *testNetwork) addNamespace(i int) (wrapper []string) {
	n.t.Helper()
	ns := n.namespaceOf(i)
	port := fmt.Sprintf("%sp%d", n.name, i)
	n.runIP("netns add " + ns)
	n.t.Cleanup(func() { n.runIP("netns del " + ns) })
	n.runIP("link add " + port + " type veth peer name eth0 netns " + ns)
	n.runIP("link set " + port + " master " + n.name + " up")
	n.runIP("-n " + ns + " addr add " + n.addressOf(i) + "/24 dev eth0")
	n.runIP("-n " + ns + " link set eth0 up")
	n.runIP("-n " + ns + " link set lo up")
	return []string{"nsenter", "--net=/var/run/netns/" + ns, "--"}
}

// Cut drops all packets from one node to another.
func (n *testNetwork) Cut(from, to int) {
	n.t.Helper()
	n.runIP(fmt.Sprintf("-n %s neigh replace %s lladdr 02:00:00:00:00:%02x dev eth0 nud permanent", n.namespaceOf(from), n.addressOf(to), to))
}

// Heal undoes Cut.
func (n *testNetwork) Heal(from, to int) {
	n.t.Helper()
	n.runIP(fmt.Sprintf("-n %s neigh del %s dev eth0", n.namespaceOf(from), n.addressOf(to)))
}

// canConnect reports whether one node can open a TCP connection to another, which needs both
// directions.
func (n *testNetwork) canConnect(from, to int) bool {
	return exec.Command("nsenter", "--net=/var/run/netns/"+n.namespaceOf(from), "timeout", "1",
		"bash", "-c", "echo > /dev/tcp/"+n.addressOf(to)+"/7946").Run() == nil
}

// Isolate cuts the incoming or outgoing traffic of the i-th node, or both.
func (c *Cluster) Isolate(i int, in, out bool) (heal func()) {
	c.t.Helper()
	each := func(f func(from, to int)) {
		for j := range c.nodes {
			if j+1 == i {
				continue
			}
			if out {
				f(i, j+1)
			}
			if in {
				f(j+1, i)
			}
		}
	}
	each(c.network.Cut)
	return func() { c.t.Helper(); each(c.network.Heal) }
}

// withoutNode returns a view of the cluster whose clients never contact n.
func (c *Cluster) withoutNode(n *Node) *Cluster {
	view := *c
	view.nodes = nil
	for _, o := range c.nodes {
		if o != n {
			view.nodes = append(view.nodes, o)
		}
	}
	return &view
}
