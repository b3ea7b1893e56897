package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// lastTick returns the number of a guest's latest tick. Ticks restart at each boot.
func (c *Cluster) lastTick(name string) (n int) {
	if all := regexp.MustCompile(`tick (\d+)[^\n]*\n`).FindAllStringSubmatch(c.Run("logs", "--no-saved", name).out, -1); len(all) > 0 {
		n, _ = strconv.Atoi(all[len(all)-1][1])
	}
	return n
}

// A real microVM is reverted to a snapshot, survives a restart of its daemon, and is cloned.
// Deleting the snapshot removes its files.
func TestSnapshotRestoreAndClone(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 3)
	create := pushGuest(c)
	c.Must(create("web", "--label", "app=shop", "--cmdline", "blixard.tick=100ms", "--disk", "name=data,size=8")...)
	c.Await("web", bootTimeout, "ticks", func(*logv1.VM, string) bool { return c.lastTick("web") >= 3 })
	out := c.Must("snapshot", "create", "web", "first")
	if !strings.Contains(out, "ready") || !strings.Contains(out, "first") {
		t.Errorf("create says:\n%s", out)
	}
	taken := c.lastTick("web")
	vm, _ := c.VM("web")
	host := c.Named(vm.GetPlacement().GetNode())
	c.Fails(failure.ExitConflict, []string{"first", "exists"}, "snapshot", "create", "web", "first")
	c.Await("web", bootTimeout, "continues", func(*logv1.VM, string) bool { return c.lastTick("web") > taken+30 })

	later := c.lastTick("web")
	out = c.Must("--yes", "snapshot", "restore", "first")
	if !strings.Contains(out, "Running") {
		t.Errorf("restore says:\n%s", out)
	}
	again := fmt.Sprintf("tick %d ", later-5)
	c.Eventually(60*time.Second, "it counts again what it has counted since", func() error {
		if n := strings.Count(c.Run("logs", "--no-saved", "web").out, again); n != 2 {
			return fmt.Errorf("%s is there %d times", again, n)
		}
		return nil
	})
	now, _ := c.VM("web")
	if now.GetUid() != vm.GetUid() || now.GetRestore() != nil || now.GetStatus().GetAttempt() != 2 {
		t.Errorf("%v", now)
	}
	if n := strings.Count(c.Must("logs", "--no-saved", "web"), "up name="); n != 1 {
		t.Errorf("it booted %d times", n)
	}

	// A restarted daemon does not repeat the restore.
	host.Kill()
	host.Start()
	at := c.lastTick("web")
	c.Await("web", bootTimeout, "continues", func(*logv1.VM, string) bool { return c.lastTick("web") > at })

	// A clone boots on the snapshot's host, with its own name and its own disk.
	if out := c.Must("vm", "clone", "first", "clone"); !strings.Contains(out, "Running") {
		t.Errorf("clone says:\n%s", out)
	}
	c.Await("clone", bootTimeout, "boots", func(*logv1.VM, string) bool {
		return strings.Contains(c.Run("logs", "--no-saved", "clone").out, "up name=clone")
	})
	clone, _ := c.VM("clone")
	if labels := clone.GetTags().GetLabels(); labels["app"] != "shop" {
		t.Errorf("the clone has the labels %v", labels)
	}
	if clone.GetPlacement().GetNode() != host.Name || clone.GetUid() == vm.GetUid() {
		t.Errorf("%v", clone)
	}
	// The balloon resizes the clone at once up to its boot size. More memory needs a restart.
	boot := clone.GetSpec().MemoryMiB()
	resize := func(mib uint64, want string) {
		c.Eventually(bootTimeout, "resize prints "+want, func() error { // a guest may stall on a busy machine
			r := c.Run("vm", "update", "clone", "--memory", fmt.Sprint(mib))
			if r.code != 0 || !strings.Contains(r.out, want) {
				return errors.New(r.String())
			}
			return nil
		})
	}
	resize(boot-32, fmt.Sprintf("Memory: %d of the %d MiB that it was started with", boot-32, boot))
	resize(boot+32, fmt.Sprintf("Memory: %d MiB, as at its start; the next start gives the guest %d MiB", boot, boot+32))
	if now, _ := c.VM("clone"); now.GetStatus().GetAttempt() != 1 {
		t.Errorf("%v", now)
	}
	// A clone with memory continues from the snapshot.
	c.Must("vm", "clone", "--with-memory", "first", "twin")
	c.Await("twin", bootTimeout, "continues", func(*logv1.VM, string) bool { return c.lastTick("twin") > taken-5 })
	if n := strings.Count(c.Must("logs", "--no-saved", "twin"), "up name="); n != 0 {
		t.Error("the twin has booted")
	}

	if out := c.Must("snapshot", "list", "web"); !strings.Contains(out, "first") || !strings.Contains(out, host.Name) {
		t.Errorf("list:\n%s", out)
	}
	c.Must("-y", "vm", "delete", "web", "clone", "twin")
	c.Fails(failure.ExitConflict, []string{"web", "is deleted", "vm clone first"}, "--yes", "snapshot", "restore", "first")
	c.Fails(failure.ExitConflict, []string{"still has snapshots", "blixard snapshot delete"}, "--yes", "node", "remove", host.Name)
	c.Must("-y", "snapshot", "delete", "first")
	c.Fails(failure.ExitNotFound, []string{"first"}, "snapshot", "get", "first")
	if left, err := os.ReadDir(filepath.Join(host.DataDir, "host", "snapshots")); err != nil || len(left) != 0 {
		t.Errorf("left %v %v", left, err)
	}
	c.Eventually(20*time.Second, "nothing is accounted", func() error {
		var r struct {
			Status struct {
				Allocated struct {
					Disk json.RawMessage `json:"disk_bytes"`
				}
			}
		}
		out := c.Must("node", "get", host.Name, "-o", "json")
		if err := json.Unmarshal([]byte(out), &r); err != nil || string(r.Status.Allocated.Disk) != "0" {
			return fmt.Errorf("%v: %s", err, tailOf(out, 500))
		}
		return nil
	})
}

func TestSnapshotWithoutFilesFailsItsRevertAndItsClone(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Must(pushGuest(c)("web", "--disk", "name=data,size=8")...)
	c.Must("snapshot", "create", "web", "first")
	for _, dir := range orPanic(filepath.Glob(filepath.Join(c.Node(1).DataDir, "host", "snapshots", "*"))) {
		orPanic(0, os.RemoveAll(dir))
	}

	const cause = "the files of the snapshot are missing"
	t.Log(c.Fails(failure.ExitError, []string{cause, "blixard vm restart web"}, "--yes", "snapshot", "restore", "first"))
	c.expectOutput("Running", "vm", "restart", "web")

	t.Log(c.Fails(failure.ExitError, []string{cause, "blixard vm delete clone"}, "vm", "clone", "first", "clone"))
	c.Must("--yes", "vm", "delete", "clone")
	c.Must("--yes", "snapshot", "delete", "first")
}
