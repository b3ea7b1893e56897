package e2e

import (
	"crypto/sha256"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/testtier"
)

func digestOfFile(path string) [sha256.Size]byte { return sha256.Sum256(orPanic(os.ReadFile(path))) }

func zeroBeginning(path string) { overwrite(path, 0, string(make([]byte, 128<<10))) }

// A disk whose beginning has become zeros is damaged, not new. The commands in the error bring the data back.
func TestDamagedFileSystemIsRepairedFromItsCopy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 2)
	c.Must("volume", "create", "data", "--size", "32")
	c.Must("run", "-d", "--name", "db", "--size", "32m", "--copies", "2", "--on-host-loss", "wait", "--restart", "always", "-v", "data:/data", image)
	c.Must("exec", "db", "sh", "-c", "echo volume >/data/file; echo layer >/file; sync")
	writer := c.HostOf("db")
	mirror := c.Node(1)
	if mirror == writer {
		mirror = c.Node(2)
	}

	for _, disk := range []struct {
		volume, ownDisk string
		isAttended      bool // 'start' stops the VM after its failure, and 'vm start' lets the host try again
	}{
		{volume: "data", isAttended: true},
		{volume: "db/writable-layer", ownDisk: "writable-layer"},
	} {
		c.Await("db", bootTimeout, "has an in-sync mirror", func(vm *logv1.VM, _ string) bool { return len(vm.GetCopyNodes()) == 1 })
		c.Must("stop", "db")
		damaged := writer.findVolumeFiles(disk.ownDisk)[0]
		intact := mirror.findVolumeFiles(disk.ownDisk)[0]
		zeroBeginning(damaged)
		damagedBefore := digestOfFile(damaged)
		intactBefore := digestOfFile(intact)

		verify := "blixard volume verify " + disk.volume
		repair := "blixard volume repair " + disk.volume + " --from HOST"
		if disk.isAttended {
			c.Fails(1, []string{verify, repair}, "start", "db")
		} else {
			c.Must("--no-wait", "vm", "start", "db")
			c.AwaitOutput(repair, "vm", "get", "db")
			c.AwaitOutput("the disk is damaged", "events")
		}
		if digestOfFile(damaged) != damagedBefore || digestOfFile(intact) != intactBefore {
			t.Fatalf("the start has written to %s", disk.volume)
		}

		c.Fails(1, []string{"differ"}, "volume", "verify", disk.volume)
		c.Must("--yes", "volume", "repair", disk.volume, "--from", mirror.Name)
		if disk.isAttended {
			c.Must("start", "db")
		}
		c.AwaitOutput("volume\nlayer\n", "exec", "db", "cat", "/data/file", "/file")
	}
}

func TestGuestGrowsButNeverFormatsVolume(t *testing.T) {
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.Must("volume", "create", "data", "--size", "1GiB")
	c.Must("run", "--rm", "-v", "data:/data", image, "touch", "/data/file")
	file := c.Node(1).findVolumeFiles("")[0]
	superblock := orPanic(runTool("dumpe2fs", "-h", file))
	journalMiB := 0
	if match := regexp.MustCompile(`(?i)journal size: +(\d+)M`).FindStringSubmatch(superblock); match != nil {
		journalMiB = orPanic(strconv.Atoi(match[1]))
	}
	if journalMiB < 32 {
		t.Errorf("the journal is too small for 1 GiB:\n%s", superblock)
	}

	c.Must("volume", "update", "data", "--size", "3GiB")
	c.expectOutput(`Size\s+(2\.9|3\.0)G`, "run", "--rm", "-v", "data:/data", image, "df", "-h", "--output=size", "/data/file")

	zeroBeginning(file)
	advice := []string{"next:    if the disk has copies, run 'blixard volume verify data", "blixard backup restore data"}
	c.Fails(abi.ExitFailed, advice, "run", "--rm", "-v", "data:/data:ro", image, "true")
	c.Fails(1, advice, "volume", "export", "data", t.TempDir()+"/data.tar")
}

func TestJournalIsReplayedOnlyIfTheMountWillSucceed(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.Must("volume", "create", "data", "--size", "4GiB")
	c.Must("run", "-d", "--name", "db", "--memory", "160m", "--size", "32m", "-v", "data:/data", image)
	c.Must("exec", "db", "sh", "-c", "echo volume >/data/file; echo layer >/file; sync")
	c.Must("stop", "-t", "1", "db")
	volume := c.Node(1).findVolumeFiles("")[0]
	layer := c.Node(1).findVolumeFiles("writable-layer")[0]
	debugfs := func(file, commands string) {
		script := t.TempDir() + "/commands"
		putFile(t, script, commands)
		orPanic(runTool("debugfs", "-w", "-f", script, file))
	}

	// Both disks are intact. The 47 MiB in the volume's journal are for free blocks, and exceed the memory of a trial.
	debugfs(layer, "feature needs_recovery\n")
	debugfs(volume, "journal_open\njournal_write -b 100000-112000 /dev/zero\njournal_close\n")
	if !strings.Contains(orPanic(runTool("dumpe2fs", "-h", volume)), "needs_recovery") {
		t.Fatal("debugfs has not filled the journal")
	}
	c.Must("start", "db")
	c.expectOutput("volume\nlayer\n", "exec", "db", "cat", "/data/file", "/file")
	c.Must("stop", "-t", "1", "db")

	debugfs(layer, "zap_block -f / 0\nfeature needs_recovery\n")
	before := digestOfFile(layer)
	result := c.Run("start", "db")
	if digestOfFile(layer) != before {
		t.Error("the start has written to the damaged disk")
	}
	if !strings.Contains(result.err, "next:    if the disk has copies") {
		t.Errorf("the start lacks its remedy: %v", result)
	}
}
