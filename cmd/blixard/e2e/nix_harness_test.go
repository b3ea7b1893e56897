package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// In the tests with this harness, a real Nix builds runners that boot real microVMs: see testdata/runner-flake.

func startNixCluster(t *testing.T, n int, change ...func(*options)) *nixCluster {
	t.Helper()
	c := newNixCluster(t)
	c.startHosts(t, n, change...)
	return c
}

func (c *nixCluster) startHosts(t *testing.T, n int, change ...func(*options)) {
	t.Helper()
	withNix := func(o *options) { o.change = func(_ int, n *Node) { c.addNix(n) } }
	c.attach(startCluster(t, n, append([]func(*options){withNix}, change...)...))
}

// withFlags adds flags to those of each node.
func withFlags(more ...string) func(*options) {
	return func(o *options) {
		flags := o.flags
		o.flags = func(i int) []string { return append(flags(i), more...) }
	}
}

// sleepingLines are the lines for a flake whose runner boots nothing.
var sleepingLines = []string{"boots=no"}

const debianVirtiofsd = "/usr/lib/qemu/virtiofsd"

// virtiofsdLine returns the line for a flake whose runner serves its virtiofs shares.
func virtiofsdLine(t *testing.T) string {
	if os.Geteuid() != 0 || !fileExists(debianVirtiofsd) {
		t.Skipf("the test needs root and %s, which Debian 12's QEMU has", debianVirtiofsd)
	}

	// The program locks a file in /run that is named after its socket, whose relative name is the same in other tests.
	wrapper := filepath.Join(t.TempDir(), "virtiofsd")
	putFile(t, wrapper, "#!/bin/sh\nexec unshare --mount sh -ec 'mount -t tmpfs none /run; exec \"$0\" \"$@\"' "+debianVirtiofsd+" \"$@\"\n")
	return "virtiofsd=" + wrapper
}

// path returns where the test finds a store path of the machine, or a file in its ownDir.
func (m *nixMachine) path(path string) string {
	if rest, isOfNix := strings.CutPrefix(path, m.cluster.nixDir); isOfNix {
		return filepath.Join(m.dir, "nix", rest)
	}
	rest, isOwn := strings.CutPrefix(path, m.cluster.onMachine())
	if !isOwn {
		m.t.Fatalf("%q is neither in the store nor in the directory of a machine", path)
	}
	return filepath.Join(m.dir, rest)
}

func (m *nixMachine) has(storePath string) bool { return fileExists(m.path(storePath)) }

// storePaths returns the names of all paths in the store.
func (m *nixMachine) storePaths() (names []string) {
	for _, entry := range orPanic(os.ReadDir(filepath.Join(m.dir, "nix", "store"))) {
		if !strings.HasPrefix(entry.Name(), ".") {
			names = append(names, entry.Name())
		}
	}
	return names
}

// collectGarbage runs Nix's garbage collector. It gets a /proc of its own, because it would also keep each path that
// a process has open, even one of another machine.
func (m *nixMachine) collectGarbage() {
	m.t.Helper()
	m.run("unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "nix-store", "--gc")
}

// wipeStore deletes the store, with its database and the caches of Nix and of the client.
func (m *nixMachine) wipeStore() {
	makeWritable(m.dir)
	for _, dir := range []string{"nix", "home"} {
		orPanic(0, hostfs.EmptyDir(filepath.Join(m.dir, dir))) // a daemon may have mounted the directory
	}
	orPanic(0, os.Mkdir(filepath.Join(m.dir, "nix", "store"), 0o755))
}

// takeCalls returns the calls of Nix since the last takeCalls.
func (m *nixMachine) takeCalls() (list []string) {
	file := filepath.Join(m.dir, "calls")
	text, _ := os.ReadFile(file) // missing without a call
	os.Remove(file)
	for line := range strings.Lines(string(text)) {
		list = append(list, strings.TrimSpace(line))
	}
	return list
}

func (c *nixCluster) takeCalls(n *Node) []string { return c.machine(n).takeCalls() }

func (c *nixCluster) pathOnHost(n *Node, path string) string { return c.machine(n).path(path) }

// collectGarbage collects the garbage of all hosts and of the client.
func (c *nixCluster) collectGarbage() {
	c.t.Helper()
	c.client.collectGarbage()
	for _, n := range c.nodes {
		c.machine(n).collectGarbage()
	}
}

var (
	evaluatingCall = regexp.MustCompile(`^nix-instantiate |^nix .*\b(eval|flake \w+|path-info --derivation) `)
	buildingCall   = regexp.MustCompile(`\.drv[!^]out\b`)
)

func anyEvaluates(calls []string) bool { return slices.ContainsFunc(calls, evaluatingCall.MatchString) }

func anyBuilds(calls []string) bool { return slices.ContainsFunc(calls, buildingCall.MatchString) }

// onlyCopies reports whether the calls neither evaluate nor build, but at most add roots, copy and query.
func onlyCopies(calls []string) bool { return !anyEvaluates(calls) && !anyBuilds(calls) }

// rootedRunners returns the runners for which the daemon of a node has a GC root. It omits derivations, which stay for a day.
func rootedRunners(n *Node) (paths []string) {
	for _, link := range orPanic(filepath.Glob(filepath.Join(n.DataDir, "nix", "roots", "*", "root"))) {
		if path, err := os.Readlink(link); err == nil && !strings.HasSuffix(path, ".drv") {
			paths = append(paths, path)
		}
	}
	return paths
}

// runnerPath returns the store path of the build for a VM's current spec.
func (c *nixCluster) runnerPath(vm string) string {
	c.t.Helper()
	v, _ := c.VM(vm)
	path := v.GetRunner().GetStorePath()
	if filepath.Dir(path) != c.nixDir+"/store" {
		c.t.Fatalf("VM %s has the runner %q", vm, path)
	}
	return path
}

// hostWithout waits until a standby has the system of a VM, and returns a host that lacks a store path.
func (c *nixCluster) hostWithout(vm, storePath string) *Node {
	c.t.Helper()
	c.AwaitOutput("Prepared on", "vm", "get", vm)
	i := slices.IndexFunc(c.nodes, func(n *Node) bool { return !c.machine(n).has(storePath) })
	if i < 0 {
		c.t.Fatalf("all hosts have %s", storePath)
	}
	return c.nodes[i]
}

// readImage returns a file of the ext4 file system in an image of a VM, which must have one copy.
func (c *nixCluster) readImage(vm, image, path string) string {
	c.t.Helper()
	skipWithoutTools(c.t, "debugfs")
	return string(orPanic(exec.Command("debugfs", "-R", "cat "+path, c.workFile(vm, image)).Output()))
}
