package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitBoots waits until a guest has reported n boots under a name.
func (c *nixCluster) awaitBoots(vm, name string, n int) {
	c.t.Helper()
	c.Eventually(120*time.Second, fmt.Sprintf("start %d of %s", n, name), func() error {
		if r := c.Run("logs", "--no-saved", vm); strings.Count(r.out, "blixard-guest: up name="+name+" ") < n {
			return fmt.Errorf("it says %s", tailOf(r.String(), 500))
		}
		return nil
	})
}

func runsGeneration(generation uint32) func(*logv1.VM, string) bool {
	return func(v *logv1.VM, _ string) bool {
		return v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && v.GetStatus().GetSpecGeneration() == generation
	}
}

func TestFlakeVMRestartsWithoutRebuild(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	downs := filepath.Join(t.TempDir(), "downs") // tap-down appends to this file
	boot := append(bootingLines(t), "downs="+downs)
	c := startNixCluster(t, 1)
	n := c.Node(1)
	store := c.machine(n)
	c.Must("--timeout", "180s", "vm", "create", "web", "--memory", "192", "--flake", c.writeFlake("one", boot...))
	c.Await("web", 10*time.Second, "runs", runsGeneration(1))
	c.awaitBoots("web", "web-one", 1)
	// A guest that booted without a timer is reset, and ignores the power button until then.
	c.Eventually(bootTimeout, "its clock goes", func() error {
		if said := c.Must("logs", "web"); !strings.Contains(said, "tick 1 name=web-one") {
			return errors.New("no tick is on its console")
		}
		return nil
	})
	console := c.Must("logs", "web")
	for _, line := range []string{"tap-up as " + fmt.Sprint(os.Getuid()) + ", without a notify socket\n", "runner version one, stdin pipe\n"} {
		if !strings.Contains(console, line) {
			t.Errorf("%q is not on the console\n%s", line, console)
		}
	}
	if said := c.Must("logs", "--build", "web"); !strings.Contains(said, "building version one") {
		t.Errorf("the build's log: %s", said)
	} else {
		t.Log(said)
	}
	one := c.runnerPath("web")
	if v, _ := c.VM("web"); v.GetRunner().GetHypervisor() != blixardv1.Hypervisor_HYPERVISOR_QEMU || v.GetRunner().GetClosureBytes() == 0 {
		t.Errorf("the runner: %v", v.GetRunner())
	}
	if calls := c.takeCalls(n); anyEvaluates(calls) || !anyBuilds(calls) {
		t.Errorf("built with %q", calls)
	}

	// The VM stops by its power button, and starts again without Nix.
	c.Must("vm", "stop", "web")
	if console := c.Must("logs", "web"); !strings.Contains(console, "power button, shutting down") {
		t.Errorf("it was not asked to power off\n%s", console)
	}
	vm, _ := c.VM("web")
	if down, _ := os.ReadFile(downs); string(down) != "of version one\n" {
		t.Errorf("taken down: %q", down)
	}
	c.collectGarbage()
	c.Must("--timeout", "120s", "vm", "start", "web")
	c.awaitBoots("web", "web-one", 2)

	// An update is built while the VM runs, and takes effect at the next start.
	before := n.PIDOf(vm)
	c.Must("--timeout", "180s", "vm", "update", "web", "--flake", c.writeFlake("two", boot...))
	c.Await("web", 10*time.Second, "still runs the first", runsGeneration(1))
	if n.PIDOf(vm) != before {
		t.Error("the update disturbed what runs")
	}
	c.collectGarbage()
	two := c.runnerPath("web")
	if one == two || !store.has(one) || !store.has(two) {
		t.Errorf("%s is booted and %s current: there are %v and %v", one, two, store.has(one), store.has(two))
	}
	c.takeCalls(n)
	c.Must("--timeout", "180s", "vm", "restart", "web")
	c.Await("web", 10*time.Second, "runs the second", runsGeneration(2))
	c.awaitBoots("web", "web-two", 1)

	// A rollback needs no build.
	c.collectGarbage()
	c.Must("--timeout", "180s", "vm", "rollback", "web", "--now")
	c.Await("web", 120*time.Second, "runs the first again", runsGeneration(3))
	c.awaitBoots("web", "web-one", 3)
	if got := c.runnerPath("web"); got != one {
		t.Errorf("rolled back to %s, not %s", got, one)
	}

	// A restarted daemon adopts the VM and its builds, so a restart of the VM needs no Nix.
	vm, _ = c.VM("web")
	before = n.PIDOf(vm)
	n.Kill()
	n.Start().Await()
	c.Await("web", 60*time.Second, "runs", runsGeneration(3))
	if n.PIDOf(vm) != before {
		t.Error("the VM was disturbed")
	}
	c.collectGarbage()
	c.Must("--timeout", "120s", "vm", "restart", "web")
	if calls := c.takeCalls(n); len(calls) != 0 {
		t.Errorf("what was built before started Nix: %q", calls)
	}

	// Deleting the VM releases its GC roots.
	c.Must("--timeout", "120s", "vm", "delete", "-y", "web")
	c.Eventually(time.Minute, "the systems are collected", func() error {
		c.collectGarbage()
		if left := rootedRunners(n); store.has(one) || store.has(two) || len(left) != 0 {
			return fmt.Errorf("left: %v, %v, %v", store.has(one), store.has(two), left)
		}
		return nil
	})
}

// Killing the daemon ends its build, and the next daemon builds again.
func TestKilledBuildLeavesNoProcess(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	n := c.Node(1)
	gate := filepath.Join(c.dir, "gate")
	c.Must("vm", "create", "web", "--no-wait", "--memory", "64", "--flake", c.writeFlake("one", append(sleepingLines, "gate="+gate)...))
	log := func() string { return c.Run("logs", "--build", "web").out }
	c.Eventually(60*time.Second, "the build is under way", func() error {
		if said := log(); !strings.Contains(said, "building version one") {
			return fmt.Errorf("it says %s", said)
		}
		return nil
	})
	n.Kill()
	c.Eventually(30*time.Second, "nothing of the build lives", func() error {
		if left := c.builderProcesses(); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	n.Start().Await()
	c.Eventually(60*time.Second, "the next build is under way", func() error {
		if len(c.builderProcesses()) == 0 {
			return fmt.Errorf("it says %s", log())
		}
		return nil
	})
	if err := os.WriteFile(gate, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Await("web", bootTimeout, "runs", runsGeneration(1))
	// Stopping or deleting a VM also ends its build.
	c.Must("vm", "create", "other", "--no-wait", "--memory", "64", "--flake", c.writeFlake("two", append(sleepingLines, "gate="+gate+".never")...))
	c.Eventually(60*time.Second, "a build is under way", func() error {
		if len(c.builderProcesses()) == 0 {
			return fmt.Errorf("none is")
		}
		return nil
	})
	c.Must("--timeout", "60s", "vm", "stop", "other")
	c.Eventually(30*time.Second, "the build has ended", func() error {
		if left := c.builderProcesses(); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	c.Must("vm", "start", "--no-wait", "other")
	c.Eventually(60*time.Second, "it is built again", func() error {
		if len(c.builderProcesses()) == 0 {
			return errors.New("it is not")
		}
		return nil
	})
	c.Must("--timeout", "60s", "vm", "delete", "-y", "other", "web")
	if left := c.builderProcesses(); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
	if left := rootedRunners(n); len(left) != 0 {
		t.Errorf("roots are left: %v", left)
	}
}

// builderProcesses returns the command lines of the builds in the test's store.
func (c *nixCluster) builderProcesses() (list []string) {
	files, _ := filepath.Glob("/proc/[0-9]*/environ")
	for _, f := range files {
		b, _ := os.ReadFile(f)
		if strings.Contains(string(b), "NIX_BUILD_TOP="+c.world) {
			cmdline, _ := os.ReadFile(filepath.Dir(f) + "/cmdline")
			list = append(list, strings.ReplaceAll(string(cmdline), "\x00", " "))
		}
	}
	return list
}

func TestFlakeVMFailsOverWithoutRebuild(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := bootingLines(t)
	c := startNixCluster(t, 3, shortLease)
	c.Must("--timeout", "180s", "vm", "create", "web", "--memory", "192", "--on-host-loss", "replace", "--flake", c.writeFlake("one", boot...))
	c.awaitBoots("web", "web-one", 1)
	c.AwaitOutput("Prepared on", "vm", "get", "web")
	lost := c.HostOf("web")
	one := c.runnerPath("web")
	for _, n := range c.nodes {
		c.takeCalls(n)
	}
	lost.Lose()
	c.Await("web", 120*time.Second, "runs elsewhere", func(v *logv1.VM, node string) bool {
		return node != lost.Name && runsGeneration(1)(v, node)
	})
	c.awaitBoots("web", "web-one", 1)
	for _, n := range c.nodes {
		if calls := c.takeCalls(n); n != lost && !onlyCopies(calls) {
			t.Errorf("%s has run %q", n.Name, calls)
		}
	}
	if got := c.runnerPath("web"); got != one {
		t.Errorf("it runs %s, not %s", got, one)
	}
	// The lost host releases its GC roots when it returns, because the two others have the system.
	c.AwaitOutput("Prepared on", "vm", "get", "web")
	lost.Start().Await()
	c.Eventually(90*time.Second, "the roots of the lost host are released", func() error {
		if left := rootedRunners(lost); len(left) > 0 {
			return fmt.Errorf("%v", left)
		}
		return nil
	})
	c.collectGarbage()
	if !c.machine(c.HostOf("web")).has(one) {
		t.Error("what runs was collected")
	}
}

// Recovering ten VMs starts no evaluation.
func TestTenFlakeVMsRecover(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 3, shortLease)
	host := c.Node(c.otherIndex(c.Leader()))
	for _, n := range c.nodes {
		if n != host {
			c.Must("node", "cordon", n.Name)
		}
	}
	const vms = 10
	ref := c.writeFlake("one", sleepingLines...)
	for i := range vms {
		c.Must("vm", "create", fmt.Sprint("vm", i), "--no-wait", "--on-host-loss", "replace", "--memory", "64", "--flake", ref)
	}
	all := func(is func(*logv1.VM, string) bool) error {
		r, err := c.Client().API.VM.ListVMs(testContext(t), &blixardv1.ListVMsRequest{})
		if err != nil {
			return err
		}
		for _, listed := range r.Vms {
			if v, node := c.VM(listed.Name); !is(v, node) {
				return fmt.Errorf("%s is %s on %q: %s", v.Name, recordPhase(v), node, v.GetStatus().GetMessage())
			}
		}
		if len(r.Vms) != vms {
			return fmt.Errorf("%d VMs", len(r.Vms))
		}
		return nil
	}
	c.Eventually(180*time.Second, "all run", func() error { return all(runsGeneration(1)) })
	for _, n := range c.nodes {
		if n != host {
			c.Must("node", "uncordon", n.Name)
		}
	}
	for i := range vms {
		c.AwaitOutput("Prepared on", "vm", "get", fmt.Sprint("vm", i))
	}
	for _, n := range c.nodes {
		c.takeCalls(n)
	}
	host.Lose()
	lost := time.Now()
	c.Eventually(180*time.Second, "all run elsewhere", func() error {
		return all(func(v *logv1.VM, node string) bool { return node != host.Name && runsGeneration(1)(v, node) })
	})
	count := 0
	for _, n := range c.nodes {
		calls := c.takeCalls(n)
		count += len(calls)
		if !onlyCopies(calls) {
			t.Errorf("%s has run %q", n.Name, calls)
		}
	}
	t.Logf("%d VMs ran elsewhere after %s, with %d calls of Nix", vms, time.Since(lost).Round(100*time.Millisecond), count)
}

// A build is copied: in advance to the prebuild hosts, and on demand to any other.
func TestFlakeVMIsCopied(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 3, shortLease)
	c.Must("--timeout", "120s", "vm", "create", "web", "--memory", "64", "--on-host-loss", "replace", "--prebuild", "1", "--flake", c.writeFlake("one", sleepingLines...))
	host := c.HostOf("web")
	one := c.runnerPath("web")
	var holder, third *Node
	c.Eventually(60*time.Second, "another host holds it ready", func() error {
		v, _ := c.VM("web")
		if len(v.PreparedNodes) != 1 {
			return fmt.Errorf("%v do", v.PreparedNodes)
		}
		for i, n := range c.nodes {
			if strings.HasSuffix(n.Identity(), fmt.Sprintf(" %d", v.PreparedNodes[0])) {
				holder = n
				third = c.nodes[3-i-slices.Index(c.nodes, host)]
			}
		}
		if holder == nil || !fileExists(c.pathOnHost(holder, one)) {
			return errors.New("it has not said so, or has not got it")
		}
		return nil
	})
	if calls := c.takeCalls(holder); !onlyCopies(calls) || !slices.Contains(calls, "nix-store --import") {
		t.Errorf("%s has run %q", holder.Name, calls)
	}
	if fileExists(c.pathOnHost(third, one)) {
		t.Fatal("the third has it too")
	}
	if said := c.Must("--server", third.Address, "logs", "--build", "web"); !strings.Contains(said, "building version one") {
		t.Errorf("the build's log, asked of another node: %s", said)
	}
	// The VM's host is lost and the prebuild host is cordoned, so the third host copies the build from
	// there.
	c.Must("node", "cordon", holder.Name)
	host.Lose()
	c.Await("web", bootTimeout, "runs on the third", func(v *logv1.VM, node string) bool {
		return node == third.Name && runsGeneration(1)(v, node)
	})
	if calls := c.takeCalls(third); !onlyCopies(calls) || !slices.Contains(calls, "nix-store --import") {
		t.Errorf("%s has run %q", third.Name, calls)
	}
	if c.runnerPath("web") != one || !fileExists(c.pathOnHost(third, one)) {
		t.Errorf("it runs %s, not %s", c.runnerPath("web"), one)
	}
	c.Must("--timeout", "60s", "vm", "delete", "-y", "web")
	c.Eventually(60*time.Second, "nothing is held", func() error {
		for _, n := range []*Node{holder, third} {
			if left := rootedRunners(n); len(left) > 0 {
				return fmt.Errorf("%s holds %v", n.Name, left)
			}
		}
		return nil
	})
}

// virtiofsd starts before its VM and ends with it. A directory that the host does not allow is
// rejected with an explanation.
func TestFlakeVMShareRunsVirtiofsd(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := append(bootingLines(t), virtiofsdLine(t))
	folders := t.TempDir()
	allowed := filepath.Join(folders, "allowed", "data")
	other := filepath.Join(folders, "other")
	config := filepath.Join(folders, "blixard.toml")
	err := errors.Join(os.MkdirAll(allowed, 0o755), os.MkdirAll(other, 0o755),
		os.WriteFile(config, []byte(fmt.Sprintf("allow_paths = [%q]\n[nix]\njobs = 1\ntimeout = \"2m\"\n", filepath.Dir(allowed))), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	c := startNixCluster(t, 1, withFlags("--config", config))
	n := c.Node(1)
	sharing := func(folder string) string {
		return c.writeFlake("one", append(boot, "share="+folder)...)
	}
	c.Fails(failure.ExitError, []string{"the share data is " + other, "this host allows " + filepath.Dir(allowed)},
		"--timeout", "60s", "vm", "create", "bad", "--memory", "192", "--flake", sharing(other))
	c.Must("vm", "delete", "-y", "bad")
	c.Must("--timeout", "120s", "vm", "create", "web", "--memory", "192", "--flake", sharing(allowed))
	c.awaitBoots("web", "web-one", 1)
	serving := func() (list []string) {
		for _, p := range c.clusterProcesses() {
			if strings.Contains(p, debianVirtiofsd) {
				list = append(list, p)
			}
		}
		return list
	}
	if len(serving()) == 0 {
		t.Error("nobody serves the share")
	}
	if vm, _ := c.VM("web"); !fileExists(filepath.Join(n.DataDir, "host", "vms", vm.Uid, "vm", "data.sock")) {
		t.Error("its socket is not in the VM's folder")
	}
	c.Must("vm", "stop", "web")
	if left := serving(); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
	if console := c.Must("logs", "--no-saved", "web"); !strings.Contains(console, "power button, shutting down") {
		t.Errorf("it was not asked to power off\n%s", console)
	}
}

func TestForbiddenShareIsRejectedBeforeBuild(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	spec := filepath.Join(t.TempDir(), "spec.yaml")
	if err := os.WriteFile(spec, []byte("name: web\nhypervisor: qemu\nnixos: {}\nshares: [{tag: etc, source: /etc, mount_point: /mnt}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitConflict, []string{"/etc", "--allow-path"}, "--timeout", "60s", "vm", "create", "-f", spec)
	if calls := c.takeCalls(c.Node(1)); !onlyCopies(calls) {
		t.Errorf("it was built: %q", calls)
	}
}
