package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

const declaresScratch = `scratchVolumes = [ "scratch.img" ];`

// scratchFlake returns a flake whose VM roamer has two raw volumes, and deletes the first one in its preStart.
func (c *nixCluster) scratchFlake(options string, lines ...string) string {
	return c.projectFlake(`blixard.vms.roamer = { `+options+` }; nixosConfigurations.roamer = guest { microvm = {
		preStart = "rm -f scratch.img";
		volumes = [ { image = "scratch.img"; size = 16; fsType = "raw"; mountPoint = ""; } { image = "data.img"; size = 64; fsType = "raw"; } ];
	}; };`, lines...)
}

func skipUnlessNixCopies(t *testing.T) {
	if os.Geteuid() != 0 || !fileExists(fusedisk.Device) {
		t.Skip("the test needs root and FUSE")
	}
}

func TestPreStartThatDeletesAnImagePreventsCopies(t *testing.T) {
	skipUnlessNixCopies(t)
	t.Parallel()
	c := startNixCluster(t, 3)
	flake := func(options string) string { return c.scratchFlake(options, sleepingLines...) }
	advice := []string{"microvm.preStart deletes or replaces scratch.img", `scratchVolumes = [ "scratch.img" ]`}

	c.Fails(failure.ExitUsage, advice, "deploy", "-y", flake("copies = 2;"))
	c.mustPrint([]string{"roamer survives the loss of a host", "it gets an empty scratch.img"}, "deploy", "--dry-run", flake("copies = 2;"+declaresScratch))

	// No default gives the VM copies, with which it would not start.
	c.mustPrint([]string{"roamer keeps its data on one host, because its microvm.preStart deletes"}, "deploy", "--dry-run", flake(""))
	c.Must("cluster", "settings", "update", "--default-copies", "2")
	c.mustPrint([]string{"roamer would not survive", "which prevents copies"}, "deploy", "-y", flake(""))
	c.Fails(failure.ExitUsage, advice, "vm", "update", "roamer", "--copies", "2")

	// The image is a disk by now.
	c.Fails(failure.ExitConflict, []string{"scratch.img is an existing disk"}, "deploy", "-y", flake(declaresScratch))
	c.Fails(failure.ExitConflict, []string{"scratch.img is an existing disk"}, "vm", "update", "roamer", "--scratch-volume", "scratch.img")
}

func TestTakeOverLeavesAScratchVolumeBehind(t *testing.T) {
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	original := strings.Repeat("larger than its volume", 1<<20)
	c.put("microvms/roamer/scratch.img", original)
	c.put("microvms/roamer/data.img", "mail")

	c.Must("deploy", "-y", c.scratchFlake(declaresScratch, sleepingLines...), "--take-over", "n1:"+c.root+"/microvms")
	if data := orPanic(os.ReadFile(c.workFile("roamer", "data.img"))); !strings.HasPrefix(string(data), "mail") {
		t.Errorf("the disk begins with %.20q", data)
	}
	if string(orPanic(os.ReadFile(c.root+"/microvms/roamer/scratch.img"))) != original {
		t.Error("the original has changed")
	}
	if orphans := c.Must("disk", "list", "--orphaned", "-o", "name"); strings.TrimSpace(orphans) != "" {
		t.Errorf("the image was copied: %s", orphans)
	}
}

// The guest syncs numbers to data.img, which has copies. The test writes to its scratch volume, without the guest's cache.
func TestScratchVolumeLastsAsLongAsTheMemoryOfItsGuest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessNixCopies(t)
	t.Parallel()
	c := startNixCluster(t, 3, restartLease)
	c.Must("--timeout", "300s", "deploy", "-y", c.scratchFlake("copies = 2;"+declaresScratch, countingLines(t)...))
	r := watchRoamer(c.Cluster)
	first := c.HostOf("roamer")
	second := r.awaitCopy()

	const offset = "1048576"
	device := ""
	for _, name := range strings.Fields(c.Must("exec", "roamer", "ls", "/sys/block")) {
		if strings.HasPrefix(c.Run("exec", "roamer", "cat", "/sys/block/"+name+"/serial").out, "vol") {
			device = "/dev/" + name
		}
	}
	write := func(text string) { c.Must("exec", "roamer", "put", device, text, offset) }
	wantAfter := func(event, want string) {
		t.Helper()
		c.Eventually(2*time.Minute, "the guest responds after "+event, func() error {
			if result := c.Run("exec", "roamer", "true"); result.code != 0 {
				return fmt.Errorf("%s", result)
			}
			return nil
		})
		if got := strings.TrimSpace(c.Must("exec", "roamer", "get", device, offset)); got != want {
			t.Fatalf("after %s, the scratch volume has %q, want %q", event, got, want)
		}
	}

	write("before the restart")
	c.Must("--timeout", "300s", "vm", "restart", "roamer")
	wantAfter("a restart", "")

	write("kept")
	first.Stop()
	first.Start().Await()
	wantAfter("a restart of the daemon", "kept")

	r.awaitCopy()
	if m := r.migrateTo(second.Name); m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
		t.Fatalf("the move: %v", m)
	}
	wantAfter("a live move", "kept")
	c.Eventually(30*time.Second, "the old instance has ended", func() error { return checkNoVMFiles(first) })

	r.awaitCopy()
	c.mustPrint([]string{"restarts"}, "cluster", "rehearse", "--lose", second.Name, "-o", "wide")
	second.Lose()
	r.awaitCounting(first.Name)
	wantAfter("a failover", "")
	r.checkNoLostWrites()
	second.Start().Await()

	write("saved")
	c.Must("--timeout", "300s", "snapshot", "create", "roamer", "before")
	write("later")
	c.Must("--timeout", "300s", "snapshot", "restore", "-y", "before")
	wantAfter("a revert", "saved")

	c.Must("backup", "enable", backuptest.Directory(t).Location, "--sheet", filepath.Join(t.TempDir(), "sheet"))
	c.Must("--timeout", "300s", "backup", "create", "roamer")
	c.Must("--timeout", "300s", "backup", "restore", "-y", "roamer")
	wantAfter("a restore", "")

	r.awaitCopy()
	host := c.HostOf("roamer")
	c.Must("--timeout", "300s", "node", "drain", host.Name)
	if c.HostOf("roamer") == host {
		t.Errorf("the VM has stayed on %s", host.Name)
	}
	if kept := c.Must("disk", "list", "--orphaned") + c.Must("disk", "list", "--trash"); strings.Contains(kept, "scratch.img") {
		t.Errorf("a host keeps a scratch volume:\n%s", kept)
	}

	// Once the image is a disk, nothing returns to the spec that has declared it scratch.
	c.Must("--timeout", "300s", "vm", "update", "roamer", "--scratch-volume", "", "--copies", "1", "--now")
	c.Fails(failure.ExitConflict, []string{"scratch.img is an existing disk"}, "vm", "rollback", "roamer")
	c.Fails(failure.ExitConflict, []string{"the backup has scratch.img as a scratch volume"}, "backup", "restore", "-y", "roamer")
}
