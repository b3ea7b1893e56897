package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// countingLines returns the lines for a flake whose guest syncs numbers to data.img, and prints them.
func countingLines(t *testing.T) []string {
	lines := bootingLines(t)
	i := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, "append=") })
	lines[i] = strings.TrimSuffix(lines[i], "'") + " " + roamCmdline + "'"
	return append(lines, "disk=64")
}

// flakeWithImage returns the reference of a flake whose VM has the volume data.img, and more options of microvm.nix.
func (c *nixCluster) flakeWithImage(mib int, options string, lines ...string) string {
	const outputs = `nixosConfigurations.roamer = guest { microvm = { volumes = [ { image = "data.img"; size = %d; fsType = "raw"; } ]; %s }; };`
	return c.projectFlake(fmt.Sprintf(outputs, mib, options), lines...) + "#roamer"
}

// workFile returns the path of a file in the working directory of a VM.
func (c *nixCluster) workFile(vm, name string) string {
	v, _ := c.VM(vm)
	return filepath.Join(c.HostOf(vm).DataDir, "host", "vms", v.Uid, "vm", name)
}

// numbersAfter returns the numbers that follow a phrase in the console of a VM.
func (c *nixCluster) numbersAfter(vm, phrase string) (numbers []int) {
	for _, match := range regexp.MustCompile(phrase+` (\d+)\s`).FindAllStringSubmatch(c.Must("logs", "--no-saved", vm), -1) {
		numbers = append(numbers, orPanic(strconv.Atoi(match[1])))
	}
	return numbers
}

// awaitNumber returns the number with an index among those of numbersAfter.
func (c *nixCluster) awaitNumber(vm, phrase string, index int) int {
	c.t.Helper()
	c.Eventually(3*time.Minute, vm+" prints "+phrase, func() error {
		if n := len(c.numbersAfter(vm, phrase)); n <= index {
			return fmt.Errorf("only %d times", n)
		}
		return nil
	})
	return c.numbersAfter(vm, phrase)[index]
}

func (c *nixCluster) checkNothingIsOrphaned() {
	c.t.Helper()
	if orphans := c.Must("disk", "list", "--orphaned", "-o", "name"); orphans != "" {
		c.t.Errorf("orphaned disks: %s", orphans)
	}
}

func TestFlakeVMIsRevertedAndCloned(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Run("with memory", func(t *testing.T) { testFlakeSnapshot(t, true) })
	t.Run("with a store share", func(t *testing.T) { testFlakeSnapshot(t, false) })
}

func testFlakeSnapshot(t *testing.T, hasMemory bool) {
	const (
		tick  = "tick"
		found = "has counted to"
	)
	c := startNixCluster(t, 1)
	lines := append(countingLines(t), "boot=degraded", "hostkey=yes")
	if !hasMemory {
		const share = "net='-fsdev local,id=fs0,path=%s/store,security_model=none,readonly=on -device virtio-9p-device,fsdev=fs0,mount_tag=store'"
		lines = append(lines, fmt.Sprintf(share, c.nixDir))
	}
	c.Must("--timeout", "300s", "vm", "create", "roamer", "--network", "none", "--flake", c.flakeWithImage(64, "", lines...))
	runner := c.runnerPath("roamer")
	key := orPanic(os.ReadFile(c.workFile("roamer", ".host-key.img")))

	earliest := c.awaitNumber("roamer", tick, 3)
	out := c.Must("snapshot", "create", "roamer", "before")
	if strings.Contains(out, "a revert boots the VM") == hasMemory {
		t.Errorf("the snapshot is described wrongly:\n%s", out)
	}
	latest := len(c.numbersAfter("roamer", tick)) + 2
	checkIsOfSnapshot := func(what string, n int) {
		t.Helper()
		if n < earliest || n > latest {
			t.Errorf("%s %d, and the snapshot was taken between %d and %d", what, n, earliest, latest)
		}
	}
	c.awaitNumber("roamer", tick, latest+10)

	// The revert undoes an update of the system too.
	c.Must("--timeout", "300s", "vm", "update", "roamer", "--flake", c.flakeWithImage(64, "", append(lines, "version=two")...))
	if c.runnerPath("roamer") == runner {
		t.Fatal("the update has not changed the runner")
	}
	c.Must("vm", "stop", "roamer")
	ticks := len(c.numbersAfter("roamer", tick))
	c.Must("--timeout", "300s", "snapshot", "restore", "-y", "before")
	if reverted := c.runnerPath("roamer"); reverted != runner {
		t.Errorf("the VM has the runner %s after the revert, want %s", reverted, runner)
	}
	checkIsOfSnapshot("the guest continues with", c.awaitNumber("roamer", tick, ticks))
	if boots := len(c.numbersAfter("roamer", found)); (boots == 1) != hasMemory {
		t.Errorf("the guest has booted %d times", boots)
	}
	c.AwaitOutput("failed units: grafana.service", "vm", "get", "roamer")

	// The snapshot alone keeps the runner, with which a clone starts.
	c.Must("--timeout", "120s", "vm", "delete", "-y", "roamer")
	c.collectGarbage()
	c.takeCalls(c.Node(1))
	c.Fails(failure.ExitConflict, []string{"SSH host key"}, "vm", "clone", "before", "twin", "--with-memory")
	c.Must("--timeout", "300s", "vm", "clone", "before", "twin")
	checkIsOfSnapshot("the clone's disk has", c.awaitNumber("twin", found, 0))
	if calls := c.takeCalls(c.Node(1)); !onlyCopies(calls) || c.runnerPath("twin") != runner {
		t.Errorf("the clone was built again: %q", calls)
	}
	if slices.Equal(key, orPanic(os.ReadFile(c.workFile("twin", ".host-key.img")))) {
		t.Error("the clone has the host key of the original")
	}

	c.Must("--timeout", "120s", "vm", "delete", "-y", "twin")
	c.Must("snapshot", "delete", "-y", "before")
	c.Eventually(time.Minute, "the runner is collected", func() error {
		c.collectGarbage()
		if c.machine(c.Node(1)).has(runner) {
			return fmt.Errorf("%s exists", runner)
		}
		return nil
	})
	c.checkNothingIsOrphaned()
}

// The guest continues to count on its disk, wherever the image is kept.
func TestImageOfAFlakeSurvivesUpdatesAndMoves(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	lines := countingLines(t)
	c := startNixCluster(t, 2)
	c.Must("--timeout", "300s", "vm", "create", "roamer", "--memory", "192", "--flake", c.writeFlake("one", lines...))
	r := watchRoamer(c.Cluster)
	change := func(command string, args ...string) {
		t.Helper()
		c.Must(append([]string{"--timeout", "300s", "vm", command, "roamer"}, args...)...)
		r.awaitCounting(c.HostOf("roamer").Name)
		r.checkNoLostWrites()
	}

	// The image of a package is in the directory, whose other files only an offline move copies.
	c.Fails(failure.ExitConflict, []string{"keeps data in the VM's directory"}, "snapshot", "create", "roamer")
	if err := os.WriteFile(c.workFile("roamer", "notes"), []byte("kept"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitError, []string{`would not copy the file "notes"`}, "--timeout", "300s", "vm", "migrate", "roamer")
	change("migrate", "--offline")

	// With the flake's configuration, the image becomes a volume, and stays one.
	change("update", "--now", "--flake", c.flakeWithImage(64, "", lines...))
	c.Fails(failure.ExitConflict, []string{"the image data.img is a disk of the VM"}, "vm", "rollback", "roamer", "--now")

	// A relative share brings the directory back, and the image grows.
	change("update", "--now", "--flake", c.flakeWithImage(96, `shares = [ { source = "mail"; } ];`, lines...))
	if size := orPanic(os.Stat(c.workFile("roamer", "data.img"))).Size(); size != 96<<20 {
		t.Errorf("the image has %d bytes", size)
	}
	change("migrate", "--offline")
	if notes, err := os.ReadFile(c.workFile("roamer", "notes")); string(notes) != "kept" {
		t.Errorf("the other file of the directory has %q: %v", notes, err)
	}

	change("rollback", "--now")
	change("migrate")
	c.checkNothingIsOrphaned()
}
