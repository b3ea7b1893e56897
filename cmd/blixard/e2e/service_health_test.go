package e2e

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// editFileSystem runs a command of debugfs on a disk that only the test's own guest has had, and returns the output.
func editFileSystem(t *testing.T, path, command string) string {
	t.Helper()
	out, err := exec.Command("/sbin/debugfs", "-w", "-R", command, path).CombinedOutput()
	if err != nil {
		t.Fatalf("debugfs: %v: %s", err, out)
	}
	return string(out)
}

func (c *Cluster) awaitMetric(want float64, name string, labels ...string) {
	c.t.Helper()
	c.Eventually(bootTimeout, fmt.Sprint(name, labels, " is ", want), func() error {
		if got, exists := metricValue(c.Node(1).scrapeMetrics(), name, labels...); !exists || got != want {
			return fmt.Errorf("it is %v, and exists: %t", got, exists)
		}
		return nil
	})
}

func TestUnhealthyVMAndFullDisksReachTheWebhook(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 2)
	hook := c.startWebhook()

	// The server must ask another node for the figures.
	c.Must("volume", "create", "data", "--size", "32", "--node", "n2")
	c.Must("run", "-d", "--name", "db", "--size", "16m", "-v", "data:/data",
		"--health-cmd", "test ! -e /dev/shm/ill", "--health-interval", "5s", "--health-retries", "1", image)
	c.expectOutput(`data +32Mi +[\d.]+ KiB \(1%\)`, "volume", "list")

	c.Must("exec", "db", "sh", "-c", "touch /dev/shm/ill; cat /dev/zero >/data/big; mkdir /many; cd /many; seq 9000 | xargs touch 2>/dev/null; sync")
	c.expectOutput(`data +32Mi +.* \(100%\)`, "volume", "list")
	c.expectOutput(`used: .*100% of inodes`, "volume", "get", "db/writable-layer")
	c.awaitMetric(0, "blixard_volume_available_bytes", "volume", "data")
	c.awaitMetric(0, "blixard_volume_available_inodes", "volume", "db/writable-layer")
	c.awaitMetric(1, "blixard_vm_problem", "vm", "db", "type", "VMUnhealthy")

	hook.await(c, "the volume data is 100% full")
	hook.await(c, "the disk db/writable-layer has used 100% of its inodes")
	c.expectOutput(`VolumeFull +volume/data +firing`, "alert", "list")

	// The advice works, and without a sync the guest writes its counters by itself.
	c.Must("exec", "db", "rm", "/data/big")
	hook.await(c, "Resolved: VolumeFull of volume/data")
	hook.await(c, "the VM db fails its health check")
	t.Log(hook.received())
}

func TestDamagedFileSystemIsFoundAndRepaired(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.commandLimit = 10 * time.Minute
	c.Must("volume", "create", "data", "--size", "32")
	c.Must("run", "-d", "--name", "db", "--size", "32m", "-v", "data:/data", image)
	c.Must("exec", "db", "sh", "-c", "echo kept >/data/kept; echo lost >/data/lost")
	c.Fails(failure.ExitConflict, []string{"blixard vm stop db"}, "volume", "check", "data")
	c.Must("stop", "db")

	// No kernel has seen this damage yet, and the VM would boot with it.
	file := c.Node(1).findVolumeFiles("")[0]
	editFileSystem(t, file, "clri /lost")
	c.enableBackups()
	t.Log(c.Fails(failure.ExitError, []string{"the file system of data in the backup", "is damaged", "'lost'"}, "backup", "verify", "db"))
	c.awaitNoLeftovers()

	c.Must("start", "db")
	c.Run("exec", "db", "cat", "/data/lost")
	c.AwaitOutput("the file system of the volume data is damaged", "alert", "list")
	c.awaitMetric(1, "blixard_volume_damaged", "volume", "data")
	c.AwaitOutput("blixard volume check data", "volume", "list")

	c.Must("stop", "db")
	before := digestOfFile(file)
	t.Log(c.Fails(failure.ExitError, []string{"is damaged", "--repair"}, "volume", "check", "data"))
	if digestOfFile(file) != before {
		t.Error("the check has changed the volume")
	}

	t.Log(c.Fails(0, nil, "volume", "check", "data", "--repair", "--yes"))
	c.awaitMetric(0, "blixard_volume_damaged", "volume", "data")
	c.Must("start", "db")
	c.expectOutput("^kept\n$", "exec", "db", "sh", "-c", "cat /data/kept && touch /data/new")
}

func TestBackupAfterACrashPassesTheFileSystemCheck(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.commandLimit = 10 * time.Minute
	hook := c.startWebhook()
	c.Must("volume", "create", "data", "--size", "32")
	c.Must("run", "-d", "--name", "db", "--size", "32m", "-v", "data:/data", image)

	// The guest grows the file system, which then has a second block of group descriptors.
	c.Must("volume", "update", "data", "--size", "9GiB")
	c.Must("restart", "db")
	c.Must("exec", "db", "sync")
	c.expectOutput(`data +9216Mi +.* \([12]%\)`, "volume", "list")

	// At the power cut, the journals have changes, and a deleted file is open.
	c.Run("exec", "db", "sh", "-c", "cd /data; exec 3>open; seq 9999 >&3; sync; rm open; mkdir a /b; seq 999 | tee a/file >/b/file; "+
		"sync a/file /b/file; echo o >/proc/sysrq-trigger; sleep 60")
	c.Must("stop", "db")
	header := orPanic(exec.Command("/sbin/dumpe2fs", "-h", c.Node(1).findVolumeFiles("")[0]).Output())
	if !regexp.MustCompile(`(?s)needs_recovery.*Journal start: +[1-9]`).Match(header) {
		t.Fatalf("the journal is empty:\n%s", header)
	}

	c.enableBackups()
	t.Log(c.Fails(0, []string{"of data has no errors", "of db/writable-layer has no errors", "db has run"}, "backup", "verify", "db"))
	c.awaitNoLeftovers()
	if got := hook.received(); strings.Count(got, "\n") > 1 {
		t.Errorf("the webhook has got:\n%s", got)
	}
}

// The runner's guest has no agent, and never mounts the disk.
func TestDiskOfARunnerIsWatchedAndRepaired(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	c.commandLimit = 10 * time.Minute
	flake := c.projectFlake(`nixosConfigurations.mail = guest { microvm.volumes = [ { image = "var.img"; size = 200; fsType = "ext4"; } ]; };`, bootingLines(t)...)
	c.Must("vm", "create", "mail", "--flake", flake)
	c.awaitBoots("mail", "mail-one", 1)
	c.expectOutput(`used: .*%`, "volume", "get", "mail/var.img")

	c.Must("vm", "stop", "mail")
	file := c.Node(1).findVolumeFiles("var.img")[0]
	editFileSystem(t, file, "mkdir kept")
	editFileSystem(t, file, "mkdir lost")
	editFileSystem(t, file, "clri lost")
	editFileSystem(t, file, "ssv state 3")
	c.AwaitOutput("the file system of the disk mail/var.img is damaged", "alert", "list")

	c.enableBackups()
	t.Log(c.Fails(failure.ExitError, []string{"mail/var.img in the backup", "is damaged"}, "backup", "verify", "mail"))

	// The repaired copy would lack what the guest writes.
	refused := make(chan result, 1)
	go func() { refused <- c.Run("volume", "check", "mail/var.img", "--repair", "--yes") }()
	c.AwaitOutput("check", "volume", "list", "-q")
	c.Must("vm", "start", "mail")
	if got := <-refused; got.code == 0 || !strings.Contains(got.err, "mail was started or changed") {
		t.Fatalf("the repair of a VM that was started: %v", got)
	}
	c.Must("vm", "stop", "mail")

	// Only the backup of the superblock is left.
	if out, err := exec.Command("dd", "if=/dev/zero", "of="+file, "bs=2048", "count=1", "conv=notrunc").CombinedOutput(); err != nil {
		t.Fatalf("dd: %v: %s", err, out)
	}
	t.Log(c.Fails(0, nil, "volume", "check", "mail/var.img", "--repair", "--yes"))
	c.awaitMetric(0, "blixard_volume_damaged", "volume", "mail/var.img")
	c.expectOutput("^$", "volume", "list", "-q")
	c.expectOutput(`mail +var.img`, "disk", "list", "--orphaned")

	isOrphan := func(path string) bool { return path == file }
	repaired := slices.DeleteFunc(c.Node(1).findVolumeFiles("var.img"), isOrphan)
	if names := editFileSystem(t, repaired[0], "ls"); !strings.Contains(names, "kept") {
		t.Errorf("the repaired disk has %s", names)
	}
	c.Must("vm", "start", "mail")
}
