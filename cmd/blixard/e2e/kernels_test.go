package e2e

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/testtier"
)

// patchedCluster is a cluster of one node whose kernel and agent a test replaces, as 'apt upgrade' does.
type patchedCluster struct {
	*Cluster
	cache, programs string
}

func startPatchedCluster(t *testing.T) *patchedCluster {
	if installed, _ := filepath.Glob("/lib/modules/*/kernel"); len(installed) > 0 {
		t.Skip("the server would prefer the kernel of this machine")
	}

	// The daemon takes the agent from its own directory. The users of VMs must reach that.
	p := &patchedCluster{cache: t.TempDir(), programs: orPanic(os.MkdirTemp(bin, "patched-"))}
	t.Cleanup(func() { os.RemoveAll(p.programs) })
	for _, name := range []string{"blixard", "blixard-shim", "blixard-disk", "blixard-guest"} {
		if err := errors.Join(os.Chmod(p.programs, 0o755), os.Link(filepath.Join(bin, name), filepath.Join(p.programs, name))); err != nil {
			t.Fatal(err)
		}
	}

	installKernel(t, p.cache, "1")
	p.Cluster = upForImages(t, 1, func(o *options) {
		o.change = func(_ int, n *Node) {
			n.Program = filepath.Join(p.programs, "blixard")
			n.Env = append(n.Env, "BLIXARD_CACHE="+p.cache)
		}
	})
	return p
}

// installKernel installs the test kernel as version 6.BUILD, with that digit as its build number in 'uname -v'.
func installKernel(t testing.TB, cache, build string) {
	guestFiles(t)
	kernel := orPanic(os.ReadFile(filepath.Join(testtier.CacheDir(), "vmlinux")))
	kernel = bytes.ReplaceAll(kernel, []byte("#1 SMP"), []byte("#"+build+" SMP"))
	modules := orPanic(filepath.Glob(testtier.CacheDir() + "/kernel-*/modules"))[0]

	dir := filepath.Join(cache, "kernel-6."+build)
	err := errors.Join(os.Mkdir(dir, 0o700), os.Symlink(modules, dir+"/modules"), os.WriteFile(dir+"/vmlinuz", kernel, 0o600),
		os.WriteFile(cache+"/kernel-version", []byte("6."+build), 0o600))
	if err != nil {
		t.Fatal(err)
	}
}

// installAgent replaces the agent.
func (p *patchedCluster) installAgent(program []byte) {
	path := filepath.Join(p.programs, "blixard-guest")
	if err := errors.Join(os.Remove(path), os.WriteFile(path, program, 0o755)); err != nil {
		p.t.Fatal(err)
	}
}

// upgradeServer installs a kernel, restarts the server, and waits until it has stored that kernel with its agent.
func (p *patchedCluster) upgradeServer(build string) {
	p.t.Helper()
	installKernel(p.t, p.cache, build)
	p.Node(1).Stop()
	p.Node(1).Start().Await()

	api := p.Client().API
	p.Eventually(bootTimeout, "the server has stored its kernel", func() error {
		list, err := api.Image.ListKernels(p.t.Context(), &blixardv1.ListKernelsRequest{})
		if err == nil && list.Kernels[0].Version != "6."+build {
			return errors.New("the current kernel is " + list.Kernels[0].Version)
		}
		return err
	})
}

func (p *patchedCluster) wantBuild(vm, build string) {
	p.t.Helper()
	p.Prints([]string{"#" + build + " SMP"}, "exec", vm, "uname", "-v")
}

func (p *patchedCluster) wantOutdated(names ...string) {
	p.t.Helper()
	if got := strings.Fields(p.Must("kernel", "outdated", "-o", "name")); strings.Join(got, " ") != strings.Join(names, " ") {
		p.t.Errorf("the outdated VMs are %v, want %v", got, names)
	}
}

func TestRestartBringsCurrentKernelOrReturns(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Image("debian")
	p := startPatchedCluster(t)

	run := func(name string, flags ...string) {
		args := append([]string{"run", "-d", "--name", name, "-m", "64m", "--init", "--template", "off"}, flags...)
		p.Must(append(args, image, "sleep", "infinity")...)
	}
	run("web", "--restart", "always")
	run("pinned", "--kernel-version", "6.1")
	p.Must("exec", "web", "touch", "/kept")
	p.Must("snapshot", "create", "web", "old")
	p.wantOutdated()

	t.Log("a new kernel and a new agent change no running guest, and no start by the restart policy")
	agent := orPanic(os.ReadFile(filepath.Join(bin, "blixard-guest")))
	p.installAgent(append(agent, "patched"...))
	p.upgradeServer("2")
	p.wantOutdated("pinned", "web")
	p.Must("kill", "-s", "TERM", "web")
	p.Await("web", bootTimeout, "runs again", func(vm *logv1.VM, _ string) bool {
		return vm.Status.Attempt == 2 && vm.Status.Reason == "Running"
	})
	p.wantBuild("web", "1")

	t.Log("the upgrade restarts the VM that is not pinned")
	p.Prints([]string{"Restarted 1 VM"}, "kernel", "upgrade")
	p.wantBuild("web", "2")
	p.Must("exec", "web", "test", "-e", "/kept")
	p.wantOutdated("pinned")

	t.Log("a revert returns to the kernel of the snapshot, and a restart takes the current one again")
	p.Must("snapshot", "restore", "old")
	p.wantBuild("web", "1")
	p.wantOutdated("pinned", "web")
	p.Must("restart", "web")
	p.wantBuild("web", "2")
	p.Must("vm", "update", "pinned", "--kernel-version", "", "--now")
	p.wantBuild("pinned", "2")

	t.Log("a kernel that panics stops the upgrade at its first VM, which returns although its policy is never to restart")
	badAgent := filepath.Join(t.TempDir(), "agent")
	build := exec.Command("go", "build", "-o", badAgent, "./testdata/bad-agent")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	p.installAgent(orPanic(os.ReadFile(badAgent)))
	p.upgradeServer("3")
	p.Fails(failure.ExitError, []string{"upgrade of pinned", "6.3 did not boot", "panicked"}, "kernel", "upgrade", "pinned", "web")
	p.Await("pinned", bootTimeout, "runs again", func(vm *logv1.VM, _ string) bool { return vm.Status.Reason == "Running" })
	p.wantBuild("pinned", "2")
	p.wantOutdated("pinned", "web")
	if alerts := p.Run("alert", "list").out; !strings.Contains(alerts, "KernelFailed") || strings.Contains(alerts, "vm/web") {
		t.Errorf("the alerts are:\n%s", alerts)
	}

	t.Log("a plain restart succeeds with a warning, and a pin of the cluster ends the alerts")
	if r := p.Run("restart", "web"); r.code != 0 || !strings.Contains(r.err, "web is not patched") {
		t.Error(r)
	}
	p.wantBuild("web", "2")
	p.Must("kernel", "use", "6.2")
	p.wantOutdated()
	if alerts := p.Run("alert", "list").out; strings.Contains(alerts, "Kernel") {
		t.Errorf("the alerts are:\n%s", alerts)
	}
}

const patchedProject = `
services:
  web:
    image: IMAGE
    command: [sleep, infinity]
    init: true
    mem_limit: 64m
    healthcheck: {test: 'uname -v | grep -qv "#3 "', interval: 1s, retries: 2, start_period: 20s, timeout: 20s}
    deploy: {replicas: 2}
  app: {image: IMAGE, command: [sleep, infinity], init: true, mem_limit: 64m, container_name: app, restart: always}
  side: {image: IMAGE, command: [sleep, infinity], init: true, mem_limit: 64m, x-blixard: {pod: app}}
`

func TestProjectGetsCurrentKernel(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Image("debian")
	p := startPatchedCluster(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(patchedProject, "IMAGE", image)), 0o600); err != nil {
		t.Fatal(err)
	}
	compose := func(args ...string) []string { return append([]string{"compose", "-p", "shop", "-f", file}, args...) }
	p.Must(compose("up", "-d")...)
	p.Must(compose("stop", "side")...)

	t.Log("a recreation takes the new kernel, and the upgrade of a pod starts no stopped container")
	p.upgradeServer("2")
	p.Must(compose("up", "-d", "--force-recreate", "web")...)
	p.wantBuild("web-1", "2")
	p.wantBuild("web-2", "2")
	p.Prints([]string{"Restarted 1 VM"}, "kernel", "upgrade")
	p.Prints([]string{"#2 SMP"}, compose("exec", "-T", "app", "uname", "-v")...)
	if running := p.Must(compose("ps")...); strings.Contains(running, "side") {
		t.Errorf("the upgrade has started a stopped container:\n%s", running)
	}

	t.Log("a kernel that boots, and breaks the program, reaches only one replica")
	p.upgradeServer("3")
	wayBack := "'blixard kernel use 6.2' and 'blixard vm restart web-1'"
	p.Fails(failure.ExitError, []string{"upgrade of web-1", "unhealthy", wayBack}, "kernel", "upgrade", "web-1", "web-2")
	p.wantBuild("web-2", "2")
	p.Fails(failure.ExitPartial, []string{"web-2"}, "kernel", "upgrade", "web-2")
	p.wantBuild("web-2", "2")
}

// The new agent responds, and the program is unhealthy afterwards. A file that the restart removes stands in for the agent's bug.
func TestUserReturnsFromAgentThatBreaksProgram(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Image("debian")
	p := startPatchedCluster(t)
	p.Must("run", "-d", "--name", "job", "-m", "64m", "--init", "--template", "off",
		"--health-cmd", "test ! -e /broken || test -e /dev/shm/old", "--health-interval", "1s", "--health-retries", "2", "--health-timeout", "20s",
		image, "sleep", "infinity")
	p.Must("exec", "job", "touch", "/dev/shm/old", "/broken")
	initrd := func() string {
		return orPanic(p.Client().API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "job"})).EffectiveSpec.GetBoot().Initrd.Digest
	}
	before := initrd()

	p.installAgent(append(orPanic(os.ReadFile(filepath.Join(bin, "blixard-guest"))), "patched"...))
	p.Node(1).Stop()
	p.Node(1).Start().Await()
	p.Eventually(bootTimeout, "the server has stored its agent", func() error {
		if list := p.Run("kernel", "list"); !strings.Contains(list.out, "+agent-") {
			return errors.New(list.out)
		}
		return nil
	})

	t.Log("the upgrade does not repeat a program that may be a job")
	p.Fails(failure.ExitPartial, []string{"may be running a job", "'blixard kernel upgrade job'"}, "kernel", "upgrade")
	p.Must("exec", "job", "test", "-e", "/dev/shm/old")

	t.Log("the commands in the error bring the previous agent back")
	failed := p.Run("kernel", "upgrade", "job")
	version := regexp.MustCompile(`'blixard kernel use (\S+)' and 'blixard vm restart job'`).FindStringSubmatch(failed.err)
	if version == nil || initrd() == before {
		t.Fatal(failed)
	}
	p.Must("kernel", "use", version[1])
	p.Must("vm", "restart", "job")
	p.wantOutdated()
	if now := initrd(); now != before {
		t.Errorf("the VM has the initrd %s, want %s", now, before)
	}
}

func TestBackupIsRestoredWithItsKernel(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Image("debian")
	p := startPatchedCluster(t)
	p.env = append(p.env, "BLIXARD_TIMEOUT=10m")
	p.Must("run", "-d", "--name", "db", "-m", "64m", "--init", "--template", "off", "--restart", "always", "-v", "data:/data", image, "sleep", "infinity")
	p.Must("exec", "db", "sh", "-c", "echo good >/data/orders; sync")
	p.enableBackups()
	saved := p.newestBackup("db").Id

	p.upgradeServer("2")
	p.Must("restart", "db")
	p.wantBuild("db", "2")
	p.Must("exec", "db", "sh", "-c", "echo broken >/data/orders")

	p.Must("backup", "restore", "db", "--at", saved)
	p.wantBuild("db", "1")
	p.Prints([]string{"good"}, "exec", "db", "cat", "/data/orders")
	p.wantOutdated("db")
}

// These are the steps of docs/guides/maintenance.md, with an import in place of the pull.
func TestIngressGetsNewImageOfCaddy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := newOverlay(t, "root")
	o.startForImages(tolerantLease())
	o.Must("image", "load", "-i", testImage{base: "caddy"}.writeLayout(t), "--name", "my-caddy")
	o.Must("ingress", "enable", "--yes", "--ca", "internal", "--image", "my-caddy")

	patched := testImage{base: "caddy", programs: map[string]string{"patched": ""}}
	o.Must("image", "load", "-i", patched.writeLayout(t), "--name", "my-caddy")
	o.Must("ingress", "enable", "--yes")
	o.Must("exec", bootspec.IngressName, "sh", "-c", "test -e /patched")
}
