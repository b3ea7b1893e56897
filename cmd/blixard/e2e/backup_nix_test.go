package e2e

import (
	"os"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// deployAndForgetFlake deploys the project shop, and deletes its flake with the client's store. The stopped VM db has a disk
// that begins with "orders", web has no data, and the backups of cache have no system.
func (c *nixCluster) deployAndForgetFlake() {
	c.t.Helper()
	dir := c.projectFlake(`
		blixard = { project = "shop"; vms.cache.backupSystem = false; };
		nixosConfigurations.db = guest { microvm.volumes = [ { image = "data.img"; size = 8; fsType = "raw"; } ]; };
		nixosConfigurations.web = guest { microvm.mem = 96; };
		nixosConfigurations.cache = guest { microvm.mem = 80; };`, sleepingLines...)
	c.Must("deploy", "-y", dir)

	disk := orPanic(os.OpenFile(c.workFile("db", "data.img"), os.O_WRONLY, 0))
	orPanic(disk.WriteString("orders"))
	orPanic(0, disk.Close())
	c.Must("vm", "stop", "-t", "1", "db") // a runner that boots nothing can't be paused for a backup

	orPanic(0, os.RemoveAll(dir))
	c.client.wipeStore()
}

// awaitRestoredSystem waits until a VM runs a system that its host has neither evaluated nor built.
func (c *nixCluster) awaitRestoredSystem(vm, storePath string) {
	c.t.Helper()
	c.Await(vm, 2*bootTimeout, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
	host := c.HostOf(vm)
	if calls := c.takeCalls(host); c.runnerPath(vm) != storePath || !c.machine(host).has(storePath) || !onlyCopies(calls) {
		c.t.Errorf("%s runs %s, want %s; the calls of Nix are %q", vm, c.runnerPath(vm), storePath, calls)
	}
}

func (c *nixCluster) wantOrders(vm string) {
	c.t.Helper()
	v, _ := c.VM(vm)
	if disk := orPanic(os.ReadFile(c.writersFile(v.Volumes[0].Volume))); !strings.HasPrefix(string(disk), "orders") {
		c.t.Errorf("the disk of %s begins with %.10q", vm, disk)
	}
}

func TestBurntClusterReturnsWithoutItsFlake(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 2)
	c.deployAndForgetFlake()
	systems := map[string]string{"db": c.runnerPath("db"), "web": c.runnerPath("web")}
	_, sheet := c.enableBackups()
	c.mustPrint([]string{"the built system of the VM cache"}, "backup", "status")

	c.deleteMachines()
	for _, n := range c.nodes {
		c.machine(n).wipeStore()
		c.takeCalls(n)
	}

	empty := newCluster(t)
	c.addNix(empty.Add())
	empty.Node(1).Start().Await()
	c.attach(empty)
	c.Fails(0, []string{"no backup has the system of cache."}, "cluster", "restore", "-y", sheet)

	c.awaitRestored()
	c.Must("vm", "start", "--no-wait", "db")
	for vm, path := range systems {
		c.awaitRestoredSystem(vm, path)
	}
	c.wantOrders("db")
	c.AwaitOutput("deploy the VM again", "vm", "get", "cache")

	t.Log("the restored systems have roots, and the next backup keeps them")
	c.collectGarbage()
	c.backUp("web")
	c.Must("vm", "restart", "web")
}

func TestRestoredFlakeVMNeedsNoSource(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 2)
	c.deployAndForgetFlake()
	db := c.runnerPath("db")
	web := c.runnerPath("web")
	c.enableBackups()

	c.Must("vm", "delete", "-y", "db", "web")
	for _, n := range c.nodes {
		n.Kill()
		c.machine(n).wipeStore()
		c.takeCalls(n)
		n.Start().Await()
	}
	c.AwaitReady()

	c.Must("backup", "restore", "-y", "vm/web")
	c.awaitRestoredSystem("web", web)

	c.Must("backup", "restore", "-y", "vm/db", "--name", "old-db")
	c.Must("vm", "start", "old-db")
	c.awaitRestoredSystem("old-db", db)
	c.wantOrders("old-db")
}

func TestDrillRunsOnlyFlakeVMsWithoutOwnInterfaces(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	dir := c.projectFlake(`
		blixard = { project = "shop"; vms.web.interfaces = [ { network = "none"; } ]; };
		nixosConfigurations.web = guest { microvm.mem = 96; microvm.interfaces = [ ]; };
		nixosConfigurations.mail = guest { microvm.mem = 80; };`, sleepingLines...)
	c.Must("deploy", "-y", dir)
	system := c.runnerPath("web")
	_, sheet := c.enableBackups()
	orPanic(0, os.RemoveAll(dir))

	production := c.Cluster
	before, _ := production.VM("web")
	spare := newCluster(t)
	spare.Add().Name = "spare" // which has a store of its own
	c.addNix(spare.Node(1))
	spare.Node(1).Start().Await()
	c.attach(spare)

	c.mustPrint([]string{"vm/mail: stays stopped, because its flake declares its own network interfaces", "1 VM came back"},
		"cluster", "restore", "--trial", sheet)
	c.awaitRestoredSystem("web", system)

	after, _ := production.VM("web")
	if after.Status.Phase != logv1.Phase_PHASE_RUNNING || after.Status.Attempt != before.Status.Attempt {
		t.Errorf("the original has changed from {%v} to {%v}", before.Status, after.Status)
	}
}
