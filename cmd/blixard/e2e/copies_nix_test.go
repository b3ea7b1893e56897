package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// The guest of a runner syncs numbered blocks to the file data.img. The guest moves live, and then loses its host.
// The second volume shows that the runner's mkfs has run once, and has reached the other host.
func TestCopiesOfAFlakeSurviveTheirHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if _, err := exec.LookPath("e2fsck"); err != nil || os.Geteuid() != 0 || !fileExists(fusedisk.Device) {
		t.Skip("the test needs root, FUSE and e2fsprogs")
	}
	for _, isNew := range []bool{true, false} {
		t.Run(map[bool]string{true: "new", false: "existing"}[isNew], func(t *testing.T) {
			t.Parallel()
			testCopiesOfAFlake(t, isNew)
		})
	}
}

func testCopiesOfAFlake(t *testing.T, isNew bool) {
	boot := countingLines(t)
	c := startNixCluster(t, 3, restartLease)
	flake := func(options, shares string) string {
		return c.projectFlake(`blixard.vms.roamer = { `+options+` }; nixosConfigurations.roamer = guest { microvm = { shares = [ `+shares+` ];
			volumes = [ { image = "data.img"; size = 64; fsType = "raw"; } { image = "fs.img"; size = 16; fsType = "ext4"; } ]; }; };`, boot...)
	}
	var r *roamer
	if isNew {
		c.Fails(failure.ExitUsage, []string{`the VM keeps data in "mail", which can't have copies`}, "deploy", "-y", flake("copies = 2;", `{ source = "mail"; }`))
		c.mustPrint([]string{"roamer new 1 vCPU, 192 MiB RAM, data on 2 hosts start on"}, "--timeout", "300s", "deploy", "-y", flake("copies = 2;", `{ source = builtins.storeDir; }`))
		r = watchRoamer(c.Cluster)
	} else {
		c.Must("--timeout", "300s", "deploy", "-y", flake("copies = 1;", ""))
		r = watchRoamer(c.Cluster)
		r.awaitCounting(c.HostOf("roamer").Name)
		c.mustPrint([]string{"roamer changed copies", "restart"}, "--timeout", "300s", "deploy", "-y", flake("copies = 2;", ""))
		c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", flake("", ""))
	}
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	runner := c.runnerPath("roamer")
	r.awaitCounting(writer.Name)
	c.Eventually(60*time.Second, "the mirror has fetched the build", func() error {
		_, err := os.Stat(c.pathOnHost(mirror, runner))
		return err
	})

	if m := r.migrateTo(mirror.Name); m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
		t.Fatalf("the move: %v", m)
	}
	writer, mirror = mirror, writer
	r.awaitCounting(writer.Name)
	c.Eventually(30*time.Second, "the old instance has ended", func() error { return checkNoVMFiles(mirror) })
	if back := r.awaitCopy(); back != mirror {
		t.Fatalf("the copy is on %s, and not on %s", back.Name, mirror.Name)
	}

	c.takeCalls(mirror)
	writer.Lose()
	r.awaitCounting(mirror.Name)
	r.checkNoLostWrites()
	if calls := c.takeCalls(mirror); !onlyCopies(calls) {
		t.Errorf("%s has run %q", mirror.Name, calls)
	}
	writer.Start().Await()
	r.checkClosedAndEqual(mirror, r.awaitCopy())
	out, err := exec.Command("e2fsck", "-fn", filepath.Join(copyDirs(mirror)[1], blockserver.DiskFile)).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "fs.img: ") {
		t.Errorf("e2fsck: %v\n%s", err, out)
	}

	// With one copy, the runner opens the file itself again.
	c.Must("vm", "update", "roamer", "--copies", "1")
	c.Eventually(60*time.Second, "the other copies are gone", func() error {
		if left := copyDirs(writer); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	c.Must("--timeout", "300s", "vm", "start", "roamer")
	r.awaitCounting(mirror.Name)
	r.checkNoLostWrites()
	if servers := blockServers(mirror); len(servers) > 0 {
		t.Errorf("the block servers %v still run", servers)
	}

	c.Must("vm", "delete", "-y", "roamer")
	c.Eventually(60*time.Second, "the copies are gone, and nothing is orphaned", func() error {
		left := slices.Concat(rootedRunners(writer), rootedRunners(mirror), copyDirs(writer), copyDirs(mirror), strings.Fields(c.Must("disk", "list", "--orphaned", "-o", "name")))
		if len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
}

// The cluster's own rehearsal decides whether a new VM gets copies by default, and a refusal never stops the deploy.
func TestPlanOfAFlakeHasCopiesByDefault(t *testing.T) {
	if os.Geteuid() != 0 || !fileExists(fusedisk.Device) {
		t.Skip("the test needs root and FUSE")
	}
	t.Parallel()
	c := startNixCluster(t, 3)
	const volume = `{ image = "data.img"; size = 16; fsType = "raw"; }`
	flake := c.projectFlake(guestLine("plain", "", `volumes = [ `+volume+` ];`)+
		guestLine("scripted", "", `volumes = [ `+volume+` ]; preStart = "touch key";`)+
		guestLine("given", "", `volumes = [ `+volume+` { image = "given.img"; size = 16; autoCreate = false; } ];`), sleepingLines...)

	c.mustPrint([]string{
		"plain survives the loss of a host: it restarts elsewhere, because its data are on 2 hosts",
		"scripted keeps its data on one host, because it may write other files in microvm.preStart",
		"given is tied to its host by the use of given.img",
	}, "deploy", "--dry-run", flake)

	// Only the cluster's forecast shows that a mirror would find no host.
	for _, node := range []string{"n2", "n3"} {
		c.Must("node", "cordon", node)
	}
	c.mustPrint([]string{"plain keeps its data on one host, because no other host can take a copy"}, "deploy", "--dry-run", "--only", "plain", flake)
}
