package e2e

import (
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// These variables set the number of lifecycles and the seed of TestNothingIsLeft.
const (
	lifecyclesEnv = "BLIXARD_LIFECYCLES"
	leakSeedEnv   = "BLIXARD_LEAK_SEED"
)

// VMs go through random lifecycles while daemons, shims and hypervisors are killed. After all VMs
// are deleted, no process, link, socket, cgroup, file, address or reservation remains.
func TestNothingIsLeft(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	lives := 8
	if text := os.Getenv(lifecyclesEnv); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			t.Fatalf("%s=%q is no number of lifecycles", lifecyclesEnv, text)
		}
		lives = n
	}
	seed, err := strconv.ParseUint(os.Getenv(leakSeedEnv), 10, 64)
	if err != nil {
		seed = rand.Uint64() % 1_000_000
	}
	t.Logf("%s=%d %s=%d", lifecyclesEnv, lives, leakSeedEnv, seed)
	c := startCluster(t, 3, withNamespaces(t))
	c.Must("cluster", "settings", "update", "--trash-requested", "10s", "--trash-inferred", "10s")
	l := &leaks{Cluster: c, mark: fmt.Sprintf("leak-%d-%d", os.Getpid(), seed), qemu: canRunGuests(t)}
	if l.qemu {
		pushGuest(c)
		c.Must("network", "create", "lan", "10.253.9.0/24", "--bridge", "bb-leak")
	}
	l.checkDetection()
	// Warm up first, so that the baseline includes resources that are created only once.
	l.runLifecycle("warm", rand.New(rand.NewPCG(seed, 0)), false)
	if l.qemu {
		// The first VM on a routed network starts the router of each host.
		c.Must("vm", "create", "routed", "--kernel", "kernel", "--initrd", "guest", "--memory", "128", "--stop-timeout", "500ms", "--network", "default")
		l.runLifecycle("warmer", rand.New(rand.NewPCG(seed, 1)), true)
	}
	l.deleteAll()
	before := l.listResources()

	names := make(chan int)
	done := make(chan struct{})
	var wait sync.WaitGroup
	for range 4 {
		wait.Go(func() {
			for i := range names {
				l.runLifecycle(fmt.Sprintf("vm%d", i), rand.New(rand.NewPCG(seed, uint64(i)+10)), l.qemu && i%5 == 0)
			}
		})
	}
	var killer sync.WaitGroup
	killer.Go(func() { l.killDaemons(rand.New(rand.NewPCG(seed, 2)), done) })
	for i := range lives {
		names <- i
	}
	close(names)
	wait.Wait()
	close(done)
	killer.Wait()
	l.deleteAll()
	t.Logf("%d lifecycles: %v", lives, l.counts)

	// Cleanup is asynchronous.
	var more []string
	for end := time.Now().Add(60 * time.Second); ; time.Sleep(time.Second) {
		if more = l.addedSince(before); len(more) == 0 || time.Now().After(end) {
			break
		}
	}
	for _, m := range more {
		t.Errorf("left behind: %s", m)
	}
	if t.Failed() {
		t.Logf("again: %s=%d %s=%d go test ./cmd/blixard/e2e -run TestNothingIsLeft", lifecyclesEnv, lives, leakSeedEnv, seed)
	}
}

// canRunGuests reports whether this machine can run real guests.
func canRunGuests(t *testing.T) bool {
	skipped := true
	t.Run("with real guests", func(t *testing.T) {
		guestFiles(t)
		skipped = false
	})
	return !skipped
}

// leaks runs random lifecycles of VMs, and lists the resources that remain.
type leaks struct {
	*Cluster
	mark string // in the environment of every program
	qemu bool
	// cgroups are the names of the daemons' cgroup trees.
	cgroups []string

	mu     sync.Mutex
	counts map[string]int
	daemon sync.RWMutex // locked while a daemon is killed or started
}

// checkDetection checks that listResources finds the resources of a running VM. Otherwise, the test
// would pass vacuously.
func (l *leaks) checkDetection() {
	l.t.Helper()
	for _, n := range l.nodes {
		l.cgroups = append(l.cgroups, cgroup.Name(n.Identity()))
	}
	before := l.listResources()
	l.Must("vm", "create", "seen", "--process", "--memory", "32", "--env", "LEAK="+l.mark, "--", "/bin/sh", "-c", "while :; do sleep 0.2; done")
	want := []string{"process 1 of sh -c", "file " + l.HostOf("seen").DataDir, "socket ", "room on"}
	if tree, err := cgroup.Open("", "seen"); err == nil {
		tree.Close()
		want = append(want, "cgroup /sys/fs/cgroup")
	}
	if l.qemu {
		l.Must("vm", "create", "seen2", "--kernel", "kernel", "--initrd", "guest", "--memory", "128", "--network", "lan")
		want = append(want, "process 1 of qemu-system-x86_64", "link blx", "link bb", "addresses: ")
	}
	more := strings.Join(l.addedSince(before), "\n")
	for _, w := range want {
		if !strings.Contains(more, w) {
			l.t.Errorf("a VM lives, and %q is not in what is seen of it:\n%s", w, more)
		}
	}
	l.deleteAll()
}

func (l *leaks) countOperation(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = map[string]int{}
	}
	l.counts[what]++
}

// runLifecycle creates a VM, applies random operations, and deletes it. Operations may be refused.
func (l *leaks) runLifecycle(name string, r *rand.Rand, guest bool) {
	args := []string{"--no-wait", "vm", "create", name, "--process", "--memory", "32", "--env", "LEAK=" + l.mark, "--stop-timeout", "500ms", "--", "/bin/sh", "-c", "while :; do sleep 0.2; done"}
	if guest {
		args = []string{"--no-wait", "vm", "create", name, "--kernel", "kernel", "--initrd", "guest", "--memory", "128", "--network", "lan", "--disk", "name=data,size=16", "--on-host-loss", "replace", "--stop-timeout", "500ms"}
		switch r.IntN(3) {
		case 0: // without a disk
			args = []string{"--no-wait", "vm", "create", name, "--kernel", "kernel", "--initrd", "guest", "--memory", "128", "--network", "lan", "--stop-timeout", "500ms"}
		case 1: // with a volume and a host port
			l.tryCommand("create volume", "--no-wait", "volume", "create", "data-"+name, "--size", "16")
			args = []string{"--no-wait", "vm", "create", name, "--kernel", "kernel", "--initrd", "guest", "--memory", "128", "--volume", "data-" + name, "-p", fmt.Sprintf("127.0.0.1:%d:7", 20000+r.IntN(10000)), "--stop-timeout", "500ms"}
		}
	}
	l.tryCommand("create", args...)
	verbs := []string{"stop", "start", "restart", "pause", "resume", "update", "kill", "kill shim", "migrate", "migrate offline"}
	if guest {
		verbs = append(verbs, "snapshot", "go back", "clone", "snapshot", "migrate", "migrate")
	}
	for range 2 + r.IntN(4) {
		time.Sleep(time.Duration(r.IntN(1500)) * time.Millisecond)
		switch what := verbs[r.IntN(len(verbs))]; what {
		case "update":
			l.tryCommand(what, "--no-wait", "vm", "update", name, "--memory", fmt.Sprint(64+r.IntN(64)), "--now")
		case "kill", "kill shim":
			l.killProcess(name, what)
		case "migrate offline":
			l.tryCommand(what, "--no-wait", "vm", "migrate", "--offline", name)
		case "snapshot":
			l.tryCommand(what, "--no-wait", "snapshot", "create", name, "snap-"+name)
		case "go back":
			l.tryCommand(what, "--no-wait", "snapshot", "restore", "snap-"+name)
		case "clone":
			l.tryCommand(what, "--no-wait", "vm", "clone", "snap-"+name, name+"-clone")
		default:
			l.tryCommand(what, "--no-wait", "vm", what, name)
		}
	}
	time.Sleep(time.Duration(r.IntN(1000)) * time.Millisecond)
	l.tryCommand("delete", "--no-wait", "vm", "delete", "-y", name)
}

// tryCommand repeats a command until it succeeds or is refused.
func (l *leaks) tryCommand(what string, args ...string) {
	end := time.Now().Add(90 * time.Second)
	for {
		r := l.Run(args...)
		switch r.code {
		case 0:
			l.countOperation(what)
			return
		case failure.ExitConflict, failure.ExitNotFound, failure.ExitUsage: // not valid in the current state
			l.countOperation(what + " refused")
			return
		}
		if time.Now().After(end) {
			l.t.Errorf("%s: %v", strings.Join(args, " "), r)
			return
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// killProcess kills the process of a VM or its shim, on any node.
func (l *leaks) killProcess(name, what string) {
	l.daemon.RLock()
	defer l.daemon.RUnlock()
	r, err := l.Client().API.VM.GetVM(testContext(l.t), &blixardv1.GetVMRequest{Name: name, Stale: true})
	if err != nil {
		return
	}
	for _, n := range l.nodes {
		s, ok := n.RunningVMs()[r.GetUid()]
		if !ok {
			continue
		}
		pid := s.VM.PID
		if what == "kill shim" {
			pid, _ = vmdir.Parent(pid) // the parent of an ended process is 0
		}
		if pid > 1 && syscall.Kill(pid, syscall.SIGKILL) == nil {
			l.countOperation(what)
		}
	}
}

// killDaemons kills random daemons, one at a time, until done is closed. Each is restarted at once
// or after its lease has expired.
func (l *leaks) killDaemons(r *rand.Rand, done chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-time.After(time.Duration(2000+r.IntN(4000)) * time.Millisecond):
		}
		n := l.nodes[r.IntN(len(l.nodes))]
		l.daemon.Lock()
		n.Kill()
		l.countOperation("kill daemon")
		l.daemon.Unlock()
		if r.IntN(3) == 0 {
			time.Sleep(6 * time.Second)
			l.countOperation("kill daemon for long")
		}
		l.daemon.Lock()
		n.Start()
		l.daemon.Unlock()
	}
}

// deleteAll deletes all snapshots, VMs and volumes, and waits until they are gone.
func (l *leaks) deleteAll() {
	l.t.Helper()
	for _, n := range l.nodes {
		n.Await()
	}
	l.AwaitReady()
	// Snapshots are deleted before their VMs, and volumes after them.
	for _, kind := range []string{"snapshot", "vm", "volume"} {
		l.Eventually(2*time.Minute, "no "+kind+" is left", func() error {
			r := l.Run(kind, "list", "-o", "name")
			if r.code != 0 {
				return fmt.Errorf("%v", r)
			}
			names := strings.Fields(r.out)
			if len(names) == 0 {
				return nil
			}
			gone := l.Run(append([]string{"--no-wait", kind, "delete", "-y"}, names...)...)
			time.Sleep(500 * time.Millisecond)
			return fmt.Errorf("%v; there is still %s", gone, l.Run(kind, "list", "-o", "wide").out)
		})
	}
}

// listResources returns a description of each resource that the cluster uses on this machine.
func (l *leaks) listResources() map[string]bool {
	all := map[string]bool{}
	add := func(format string, args ...any) { all[fmt.Sprintf(format, args...)] = true }
	for _, p := range l.listProcesses() {
		add("process %s", p)
	}
	for i, n := range l.nodes {
		out, err := exec.Command("ip", "-n", l.network.namespaceOf(i+1), "-o", "link").CombinedOutput()
		if err != nil {
			l.t.Fatalf("list the links of %s: %v: %s", n.Name, err, out)
		}
		for line := range strings.Lines(string(out)) {
			add("link %s on %s", strings.TrimSuffix(strings.Fields(line)[1], ":"), n.Name)
		}
		for _, dir := range []string{n.RunDir, n.DataDir} {
			filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
				if err == nil && !transientFiles.MatchString(path) {
					add("%s %s", map[bool]string{true: "socket", false: "file"}[d.Type()&fs.ModeSocket != 0], path)
				}
				return nil
			})
		}
	}
	filepath.WalkDir("/sys/fs/cgroup", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && slices.ContainsFunc(l.cgroups, func(own string) bool { return strings.Contains(path, "/"+own+"/") }) {
			add("cgroup %s", path)
		}
		return nil
	})
	r, err := l.Client().API.Node.ListNodes(testContext(l.t), &blixardv1.ListNodesRequest{})
	if err != nil {
		l.t.Fatal(err)
	}
	for _, n := range r.GetNodes() {
		if a := n.GetStatus().GetAllocated(); a.GetVcpus() != 0 || a.GetMemoryBytes() != 0 || a.GetDiskBytes() != 0 || n.GetStatus().GetVmCount() != 0 {
			add("room on %s: %v, %d instances", n.GetName(), a, n.GetStatus().GetVmCount())
		}
	}
	if l.qemu {
		if out := l.Must("network", "get", "lan"); !strings.Contains(out, "0 of 253") {
			add("addresses: %s", strings.Fields(out))
		}
	}
	return all
}

// transientFiles matches files that change independently of VMs: leases, artifacts and temporary
// files.
var transientFiles = regexp.MustCompile(`/leases/|/artifacts/|\.tmp$`)

// listProcesses counts the processes of this cluster, by program and first argument.
func (l *leaks) listProcesses() []string {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	found := map[string]int{}
	for _, dir := range dirs {
		if filepath.Base(dir) == strconv.Itoa(os.Getpid()) {
			continue
		}
		cmdline, _ := os.ReadFile(dir + "/cmdline")
		environ, _ := os.ReadFile(dir + "/environ")
		cwd, _ := os.Readlink(dir + "/cwd")
		text := string(cmdline) + string(environ) + cwd
		own := strings.Contains(text, l.mark)
		for _, n := range l.nodes {
			own = own || strings.Contains(text, n.RunDir) || strings.Contains(text, n.DataDir)
		}
		if words := strings.Split(string(cmdline), "\x00"); own && len(words) > 1 {
			found[filepath.Base(words[0])+" "+words[1]]++
		}
	}
	var list []string
	for _, what := range slices.Sorted(maps.Keys(found)) {
		list = append(list, fmt.Sprintf("%d of %s", found[what], what))
	}
	return list
}

// addedSince returns the current resources that are not in before.
func (l *leaks) addedSince(before map[string]bool) (more []string) {
	now := l.listResources()
	for _, what := range slices.Sorted(maps.Keys(now)) {
		if !before[what] {
			more = append(more, what)
		}
	}
	return more
}
