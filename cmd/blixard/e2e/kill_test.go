package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests kill, stop or lose parts of a node, and check that a VM runs again and never runs
// twice. The VMs run the witness of witness.go.

const (
	// shortWindow is the time until a host may be fenced with shortLease: (L/(1-r) + K)(1+r), for lease L,
	// clock drift r and kill time K, which is 2 s.
	shortWindow = 9533 * time.Millisecond
	// killSlack is how long a VM may still run after its deadline on a busy machine. Delays of 4.4 s
	// were measured.
	killSlack = 10 * time.Second
)

// killedAtShortLease are the flags of a VM that is killed at the end of shortLease. Without its own lease, it would get 15 s.
var killedAtShortLease = []string{"--on-lease-end", "kill", "--lease", shortLeaseTime.String()}

// leaseOf returns the length of a VM's short lease, which is at least 15 s on a host that can't suspend it.
func leaseOf(vm *logv1.VM) time.Duration {
	return time.Duration(vm.GetPlacement().GetLeaseMs()) * time.Millisecond
}

// skipUnlessSuspends skips a test that needs the freezer, which the daemons have only as root.
func skipUnlessSuspends(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only the daemons of root can suspend VMs")
	}
}

// awaitSuspension waits until a witness VM is suspended, and returns the time of its last heartbeat. That must
// precede the end of a lease that was not renewed after renewedBy.
func (c *Cluster) awaitSuspension(i instance, renewedBy time.Duration) time.Duration {
	c.t.Helper()
	i.awaitSuspended(true)
	last := c.awaitEnd(i.shim.Instance.UID, killSlack)
	if last > renewedBy+shortLeaseTime {
		c.t.Errorf("%s has run for %s without a renewal, which is longer than its lease", i.name, last-renewedBy)
	}
	return last
}

// checkEndedAt checks that the first instance of a witness VM has no process, and no heartbeat after end.
func (c *Cluster) checkEndedAt(i instance, end time.Duration) {
	c.t.Helper()
	c.Eventually(20*time.Second, "the end of the old instance of "+i.name, func() error {
		if vmdir.Alive(i.shim.VM) {
			return fmt.Errorf("process %d exists", i.shim.VM.PID)
		}
		return nil
	})
	if last := c.instancesOf(i.shim.Instance.UID)[0].last; last != end {
		c.t.Errorf("the old instance of %s has run again, %s after the end of its lease", i.name, last-end)
	}
}

var isRunning = phaseIs(logv1.Phase_PHASE_RUNNING)

func runsElsewhereThan(lost *Node) func(*logv1.VM, string) bool {
	return func(v *logv1.VM, node string) bool { return node != lost.Name && isRunning(v, node) }
}

// createOnNode creates a witness VM on the i-th node, and waits for its first heartbeat.
func (c *Cluster) createOnNode(i int, name string, more ...string) *logv1.VM {
	c.t.Helper()
	for _, n := range c.nodes {
		if n != c.Node(i) {
			c.Must("node", "cordon", n.Name)
		}
	}
	c.Must(c.createWitness(name, more...)...)
	for _, n := range c.nodes {
		c.Must("node", "uncordon", n.Name)
	}
	vm, node := c.VM(name)
	if node != c.Node(i).Name {
		c.t.Fatalf("%s is on %s", name, node)
	}
	c.awaitBeat(vm.GetUid(), 1)
	return vm
}

// awaitBeat waits for a heartbeat of the n-th instance of a VM.
func (c *Cluster) awaitBeat(uid string, n int) {
	c.t.Helper()
	c.Eventually(30*time.Second, fmt.Sprintf("life %d of %s", n, uid), func() error {
		if all := c.instancesOf(uid); len(all) < n {
			return fmt.Errorf("there are %d", len(all))
		}
		return nil
	})
}

// checkUndisturbed checks that a VM keeps its pid for d without a suspension, and then still writes heartbeats.
func (c *Cluster) checkUndisturbed(n *Node, vm *logv1.VM, pid int, d time.Duration) {
	c.t.Helper()
	c.samePID(n, vm, pid, d)
	c.Eventually(time.Minute, "a heartbeat", func() error {
		if !c.isBeating(vm.GetUid()) || n.PIDOf(vm) != pid {
			return fmt.Errorf("process %d of %s shows no sign of life", pid, vm.GetName())
		}
		return nil
	})
}

// samePID checks that a VM keeps its pid for d. A VM without a lease keeps it too, so it must never have been suspended.
func (c *Cluster) samePID(n *Node, vm *logv1.VM, pid int, d time.Duration) {
	c.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		state := n.RunningVMs()[vm.GetUid()]
		if state.VM.PID != pid {
			c.t.Fatalf("%s was process %d and is %d", vm.GetName(), pid, state.VM.PID)
		}
		if state.Suspension != (shim.Suspension{}) {
			c.t.Fatalf("%s was suspended: %+v", vm.GetName(), state.Suspension)
		}
	}
}

// otherIndex returns the number of a node other than n.
func (c *Cluster) otherIndex(n *Node) int {
	return slices.IndexFunc(c.nodes, func(o *Node) bool { return o != n }) + 1
}

// The daemon of a VM's host is killed and started again: the VM is undisturbed,
// is adopted, and its lease is renewed before it ends.
func TestDaemonRestartRenewsLease(t *testing.T) {
	t.Parallel()
	const lease = 15 * time.Second // a busy machine has needed 7.5 s to start the daemon
	c := startCluster(t, 3, func(o *options) {
		o.settings = &logv1.Settings{LeaseMs: uint32(lease.Milliseconds()), RenewMs: 1000}
	})
	hosts := []*Node{c.Node(c.otherIndex(c.Leader())), c.Leader()}
	vms := map[*Node]*logv1.VM{}
	pids := map[*Node]int{}
	for _, host := range hosts {
		vms[host] = c.createOnNode(c.indexOf(host), "on-"+host.Name)
		pids[host] = host.PIDOf(vms[host])
		host.Kill()
		begin := time.Now()
		host.Start().Await()
		t.Logf("the daemon answers %s after its start", time.Since(begin))
		c.AwaitReady()
	}

	// A shim counts its suspensions, so one wait serves both hosts.
	time.Sleep(lease + 4*time.Second)
	for _, host := range hosts {
		vm := vms[host]
		name := vm.GetName()
		c.checkUndisturbed(host, vm, pids[host], time.Second)
		c.Await(name, time.Minute, "runs", isRunning)
		if v, _ := c.VM(name); v.GetStatus().GetAttempt() != 1 || len(c.instancesOf(vm.GetUid())) != 1 {
			t.Errorf("the VM was restarted: %v", v.GetStatus())
		}
	}
}

// A VM ends with its shim, and its restart policy restarts it on the same host.
func TestKilledShimRestartsVM(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	vm := c.createOnNode(1, "web")
	n := c.Node(1)
	pid := n.PIDOf(vm)
	killed := sinceBoot()
	if err := syscall.Kill(n.RunningVMs()[vm.GetUid()].Shim.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.awaitBeat(vm.GetUid(), 2)
	all := c.instancesOf(vm.GetUid())
	t.Logf("the VM's last sign of life came %s after the kill of its shim, the next %s later", all[0].last-killed, all[1].first-all[0].last)
	if all[0].last-killed > killSlack {
		t.Error("that is late")
	}
	c.Await("web", 20*time.Second, "runs", isRunning)
	v, node := c.VM("web")
	if node != "n1" || v.GetStatus().GetAttempt() != 2 || n.PIDOf(v) == pid {
		t.Errorf("it is on %s: %v", node, v.GetStatus())
	}
}

func TestKilledVMRestartsWithBackoff(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	vm := c.createOnNode(1, "web")
	never := c.createOnNode(1, "never", "--restart", "never")
	n := c.Node(1)
	kill := func(vm *logv1.VM) {
		t.Helper()
		if err := syscall.Kill(n.PIDOf(vm), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	kill(never)
	for i := range 3 {
		kill(vm)
		c.awaitBeat(vm.GetUid(), i+2)
	}
	all := c.instancesOf(vm.GetUid())
	for i := range 3 {
		gap := all[i+1].first - all[i].last
		want := time.Second << i
		t.Logf("failure %d: back after %s", i+1, gap)
		if gap < want*9/10 || gap > want*11/10+killSlack {
			t.Errorf("failure %d: the backoff was %s, want %s", i+1, gap, want)
		}
	}
	c.Await("web", 20*time.Second, "runs", isRunning)
	v, node := c.VM("web")
	if node != "n1" || v.GetStatus().GetAttempt() != 4 || v.GetStatus().GetFailures() != 3 {
		t.Errorf("it is on %s: %v", node, v.GetStatus())
	}
	c.Await("never", time.Minute, "has failed", phaseIs(logv1.Phase_PHASE_FAILED))
	if out := c.Must("vm", "get", "never"); !strings.Contains(out, "137") && !strings.Contains(strings.ToLower(out), "kill") {
		t.Errorf("get says nothing of the kill:\n%s", out)
	}
	if len(c.instancesOf(never.GetUid())) != 1 {
		t.Error("it was started again")
	}
	c.Must("vm", "start", "never")
	c.awaitBeat(never.GetUid(), 2)
}

// The VM of a lost host moves, but not before the fence window has passed.
func TestLoseHostWaitsForWindow(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	loseHost(t, c, c.Node(c.otherIndex(c.Leader())), shortLeaseTime, shortWindow)
}

// If the lost host was the leader, the new leader counts the window from its election.
func TestLoseLeaderWaitsForWindow(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	loseHost(t, c, c.Leader(), shortLeaseTime, shortWindow)
}

func TestLoseHostWaitsForDefaultWindow(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, func(o *options) { o.settings = nil })
	loseHost(t, c, c.Node(c.otherIndex(c.Leader())), 4*time.Second, 5988*time.Millisecond)
}

func TestLoseHostWaitsForCautiousWindow(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, func(o *options) { o.settings = &logv1.Settings{LeaseMs: 15_000} })
	loseHost(t, c, c.Node(c.otherIndex(c.Leader())), 15*time.Second, 23833*time.Millisecond)
}

func loseHost(t *testing.T, c *Cluster, host *Node, lease, window time.Duration) {
	vm := c.createOnNode(c.indexOf(host), "web")
	host.Lose()
	begin := time.Now()
	c.Await("web", window+60*time.Second, "runs elsewhere", runsElsewhereThan(host))
	t.Logf("it runs elsewhere after %s; the window is %s", time.Since(begin), window)
	c.awaitBeat(vm.GetUid(), 2)
	all := c.instancesOf(vm.GetUid())
	// The last grant came at most a renewal before the loss.
	if gap := all[1].first - all[0].last; gap < window-lease/5-200*time.Millisecond {
		t.Errorf("it moved %s after its last sign of life: before the window of %s has surely passed", gap, window)
	}
	if v, _ := c.VM("web"); v.GetUid() != vm.GetUid() {
		t.Errorf("its uid was %s and is %s", vm.GetUid(), v.GetUid())
	}
	host.Start().Await()
	c.AwaitReady()
	if left := host.RunningVMs(); len(left) != 0 {
		t.Errorf("the host that came back runs %v", left)
	}
	c.Eventually(20*time.Second, "the host that came back has cleaned up", func() error { return checkNoVMFiles(host) })
	if len(c.instancesOf(vm.GetUid())) != 2 {
		t.Errorf("it lived %v", c.instancesOf(vm.GetUid()))
	}
}

// checkNoVMFiles returns an error if a node still has directories of VMs.
func checkNoVMFiles(n *Node) error {
	state, _ := filepath.Glob(filepath.Join(n.DataDir, "host", "vms", "*"))
	garbage, _ := filepath.Glob(filepath.Join(n.DataDir, "host", "garbage", "*"))
	if left := slices.Concat(n.VMDirs(), state, garbage); len(left) > 0 {
		return fmt.Errorf("%v is left", left)
	}
	return nil
}

// The daemon is killed and the shim is stopped, so nothing suspends the VM, and only the kernel's timer can end it.
func TestKernelTimerAloneKillsVM(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	host := c.Node(c.otherIndex(c.Leader()))
	vm := c.createOnNode(c.indexOf(host), "web")
	old := c.instancesOn(host, "web")[0]
	testtier.StopProcess(t, old.shim.Shim.PID)
	host.Kill()
	killed := sinceBoot()
	lease := leaseOf(vm)
	end := c.awaitEnd(vm.GetUid(), lease+killSlack)
	t.Logf("its last sign of life came %s after the kill of the daemon, with a lease of %s", end-killed, lease)
	if end > killed+lease+killSlack {
		t.Errorf("it lived %s after the kill of the daemon", end-killed)
	}
	c.checkEndedAt(old, end)
	c.Await("web", 60*time.Second, "runs elsewhere", runsElsewhereThan(host))
	host.Start().Await()
	c.AwaitReady()
	c.Eventually(20*time.Second, "the host that came back has cleaned up", func() error { return checkNoVMFiles(host) })
	if left := host.RunningVMs(); len(left) != 0 {
		t.Errorf("the host that came back runs %v", left)
	}
}

// A stopped shim cannot extend its deadline, even though its daemon runs. The VM ends and is
// restarted.
func TestStoppedShimEndsAtDeadline(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	vm := c.createOnNode(1, "web")
	stopped := sinceBoot()
	testtier.StopProcess(t, c.Node(1).RunningVMs()[vm.GetUid()].Shim.PID)
	c.awaitBeat(vm.GetUid(), 2)
	all := c.instancesOf(vm.GetUid())
	t.Logf("it ended %s after the stop of its shim, and lived again %s later", all[0].last-stopped, all[1].first-all[0].last)
	if all[0].last > stopped+leaseOf(vm)+killSlack {
		t.Error("that is late")
	}
	c.Await("web", 20*time.Second, "runs", isRunning)
}

// The daemon is killed at a random moment of a start. Exactly one instance runs afterwards, and no
// process is orphaned.
func TestKillDuringStartLeavesOneInstance(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	n := c.Node(c.otherIndex(c.Leader()))
	for _, o := range c.nodes {
		if o != n {
			c.Must("node", "cordon", o.Name)
		}
	}
	before := len(c.clusterProcesses())
	for i := range 8 {
		name := fmt.Sprintf("web%d", i)
		// The delay ranges from before the request to after the start.
		delay := time.Duration(20+rand.IntN(100)) * time.Millisecond
		create := c.Command(testContext(t), c.createWitness(name, "--no-wait")...)
		asked := make(chan result, 1)
		go func() { asked <- runAndCapture(t, create, "") }()
		time.Sleep(delay)
		n.Kill()
		var files []string
		for _, d := range n.VMDirs() {
			f, _ := filepath.Glob(d + "/*")
			files = append(files, f...)
		}
		alive := len(c.clusterProcesses()) - before + 1 // before includes the killed daemon
		if r := <-asked; r.code != 0 {
			t.Fatalf("create: %v", r)
		}
		n.Start().Await()
		c.Await(name, 60*time.Second, "runs", isRunning)
		vm, _ := c.VM(name)
		c.awaitBeat(vm.GetUid(), 1)
		host := c.HostOf(name)
		if all := host.RunningVMs(); len(all) != 1 {
			t.Errorf("round %d: %d run", i, len(all))
		}
		t.Logf("round %d: killed after %s (%d files, %d processes), attempt %d runs", i, delay, len(files), alive, vm.GetStatus().GetAttempt())
		c.Must("vm", "delete", name)
		c.AwaitReady()
		c.Eventually(time.Minute, "nothing is left", func() error {
			if after := c.clusterProcesses(); len(after) != before {
				return fmt.Errorf("%d processes before, now %q", before, after)
			}
			return checkNoVMFiles(n)
		})
	}
}

// A daemon is stopped for longer than its fence window, and then continues. Its VM is suspended, starts elsewhere,
// and is killed without running again.
func TestStoppedDaemonLosesItsVM(t *testing.T) {
	skipUnlessSuspends(t)
	t.Parallel()
	for _, leads := range []bool{false, true} {
		t.Run(fmt.Sprintf("leads=%t", leads), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, shortLease)
			host := c.Leader()
			if !leads {
				host = c.Node(c.otherIndex(host))
			}
			vm := c.createOnNode(c.indexOf(host), "web")
			old := c.instancesOn(host, "web")[0]

			host.Signal(syscall.SIGSTOP)
			stopped := sinceBoot()
			end := c.awaitSuspension(old, stopped)
			t.Logf("its last sign of life came %s after its daemon was stopped", end-stopped)
			c.Eventually(60*time.Second, "it runs elsewhere", func() error {
				if len(c.instancesOf(vm.GetUid())) < 2 {
					return errors.New("not yet")
				}
				return nil
			})
			t.Logf("it lives elsewhere %s after its suspension", c.instancesOf(vm.GetUid())[1].first-end)

			host.Signal(syscall.SIGCONT)
			c.AwaitReady()
			c.Await("web", 20*time.Second, "runs elsewhere", runsElsewhereThan(host))
			c.checkEndedAt(old, end)
			c.Eventually(20*time.Second, "the host that came back has cleaned up", func() error { return checkNoVMFiles(host) })
			if len(c.instancesOf(vm.GetUid())) != 2 {
				t.Errorf("it lived %v", c.instancesOf(vm.GetUid()))
			}
		})
	}
}

// The daemon is stopped past its lease. A VM with on_lease_end kill ends, and restarts there or elsewhere.
func TestVMRestartsAfterShortDaemonStop(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	host := c.Node(c.otherIndex(c.Leader()))
	vm := c.createOnNode(c.indexOf(host), "web", killedAtShortLease...)
	old := c.instancesOn(host, "web")[0]

	host.Signal(syscall.SIGSTOP)
	time.Sleep(shortLeaseTime) // a VM that merely stalls must not count as ended
	end := c.awaitEnd(vm.GetUid(), shortLeaseTime+killSlack)
	c.checkEndedAt(old, end)

	host.Signal(syscall.SIGCONT)
	c.awaitBeat(vm.GetUid(), 2)
	t.Logf("it lives again %s after its end", c.instancesOf(vm.GetUid())[1].first-end)
	c.AwaitReady()
	c.Await("web", 20*time.Second, "runs", isRunning)
}

// The daemon is stopped past its fence window, but no other host takes VMs. So nothing waits for a fence, and
// the suspended VM continues.
func TestVMWithoutOtherHostContinuesAfterDaemonStop(t *testing.T) {
	skipUnlessSuspends(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	host := c.Node(c.otherIndex(c.Leader()))
	vm := c.createOnNode(c.indexOf(host), "web")
	for _, n := range c.withoutNode(host).nodes {
		c.Must("node", "cordon", n.Name)
	}
	web := c.instancesOn(host, "web")[0]
	epoch := c.epochOf(host)

	host.Signal(syscall.SIGSTOP)
	stopped := sinceBoot()
	end := c.awaitSuspension(web, stopped)
	time.Sleep(stopped + shortWindow + 2*time.Second - sinceBoot())
	if all := c.instancesOf(vm.GetUid()); len(all) != 1 || all[0].last != end {
		t.Errorf("without a lease it lived %v", all)
	}

	host.Signal(syscall.SIGCONT)
	c.checkContinues(web)
	if now := c.epochOf(host); now != epoch {
		t.Errorf("its epoch was %d and is %d", epoch, now)
	}
}

// checkContinues checks that a suspended witness VM runs again as the same instance, and that an event reports it.
func (c *Cluster) checkContinues(i instance) {
	c.t.Helper()
	uid := i.shim.Instance.UID
	i.awaitSuspended(false)
	c.Eventually(time.Minute, "a heartbeat of "+i.name, func() error {
		if !c.isBeating(uid) {
			return errors.New("there is none")
		}
		return nil
	})

	c.AwaitOutput("VMContinued", "events", "--vm", i.name)
	c.Await(i.name, time.Minute, "runs", isRunning)
	if vm, _ := c.VM(i.name); vm.GetStatus().GetAttempt() != 1 || len(c.instancesOf(uid)) != 1 {
		c.t.Errorf("%s was restarted: %v", i.name, vm.GetStatus())
	}
}
