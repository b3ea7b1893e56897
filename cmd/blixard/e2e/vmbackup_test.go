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
	"github.com/blixard/blixard/vmm/testtier"
)

// A backup of a running VM recreates it on another cluster, with the content of its own disks and of its raw and
// qcow2 volumes.
func TestVMBackupRestoresDisks(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	c.Must("volume", "create", "data", "--size", "16")
	c.Must("volume", "create", "images", "--size", "16", "--format", "qcow2")
	c.Must(create("web", "--volume", "data", "--volume", "images", "--disk", "name=own,size=8", "--cmdline", "blixard.note=data,images,own")...)
	c.awaitTick("web", 1)
	vm, _ := c.VM("web")
	file := filepath.Join(t.TempDir(), "web.backup")
	for _, args := range [][]string{{"vm", "backup", "web", "-"}, {"vm", "restore", "-"}} {
		cmd := c.Command(testContext(t), args...)
		cmd.Path = "/bin/sh"
		cmd.Args = append([]string{"sh", "-c", `exec "$@" <&2 >&2`, "sh"}, cmd.Args...)
		if r := onTerminal(t, cmd); r.code != failure.ExitUsage || !strings.Contains(r.String(), "a terminal") {
			t.Errorf("%v: %s", args, tailOf(r.String(), 300))
		}
	}
	piped := c.Run("--timeout", "120s", "vm", "backup", "web", "-")
	if piped.code != 0 || !strings.Contains(piped.err, "3 disks") || !strings.Contains(piped.err, "as after a power failure: the agent does not support") {
		t.Fatal(piped.code, piped.err)
	}
	putFile(t, file, piped.out)
	c.awaitTick("web", c.tickCount("web")+1)
	if events := c.Must("events"); strings.Contains(strings.ToLower(events), "pause") {
		t.Errorf("the VM was paused:\n%s", events)
	}
	c.Fails(failure.ExitConflict, []string{"the VM uses volumes", "vm backup web"}, "vm", "backup", "--memory", "web", file+".none")

	other := startCluster(t, 1)
	damaged := []byte(piped.out)
	damaged[len(damaged)-1] ^= 1
	if r := other.RunInput(string(damaged), "vm", "restore", "-"); r.code == 0 || !strings.Contains(r.err, "the checksum does not match") {
		t.Fatal(r)
	}
	for _, kind := range []string{"vm", "volume", "image"} {
		if out := other.Must(kind, "list", "-o", "name"); out != "" {
			t.Errorf("a damaged backup has created the %s %s", kind, out)
		}
	}
	if r := other.RunInput(piped.out, "--timeout", "120s", "vm", "restore", "-", "--name", "copy"); r.code != 0 {
		t.Fatal(r)
	}
	for disk, bytes := range map[string]int{"data": 16 << 20, "images": 16 << 20, "own": 8 << 20} {
		words := fmt.Sprintf("disk %s of %d holds %q", disk, bytes, "uid="+vm.GetUid()+" attempt=1")
		other.Eventually(bootTimeout, words, func() error {
			if r := other.Run("logs", "copy"); !strings.Contains(r.out, words) {
				return fmt.Errorf("%s", tailOf(r.String(), 400))
			}
			return nil
		})
	}
	if r := other.Run("vm", "restore", file, "--name", "copy"); r.code == 0 || !strings.Contains(r.String(), "exists") {
		t.Fatal(r)
	}
	if r := other.Must("volume", "list", "-o", "name"); strings.TrimSpace(r) != "copy-own\ndata\nimages" {
		t.Fatal(r)
	}
}

// A backup with memory resumes on another cluster without a boot, and the guest gets its new
// identity. The temporary snapshots are removed.
func TestVMBackupWithMemoryResumes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	c.Must(create("web", "--disk", "name=own,size=8", "--cmdline", "blixard.note=own blixard.tick=100ms")...)
	c.Await("web", bootTimeout, "ticks", func(*logv1.VM, string) bool { return c.lastTick("web") >= 3 })
	vm, _ := c.VM("web")
	file := filepath.Join(t.TempDir(), "web.backup")
	if out := c.Must("--timeout", "120s", "vm", "backup", "--memory", "web", file); !strings.Contains(out, "with its memory and 1 disk.") || !strings.Contains(out, "only be restored with its memory by QEMU ") {
		t.Fatal(out)
	}
	taken := c.lastTick("web")
	c.Await("web", bootTimeout, "continues", func(*logv1.VM, string) bool { return c.lastTick("web") > taken+5 })
	unsaved := func(c *Cluster) {
		t.Helper()
		c.Eventually(30*time.Second, "nothing of a snapshot is left", func() error {
			left, _ := filepath.Glob(filepath.Join(c.nodes[0].DataDir, "host", "snapshots", "*"))
			if out := c.Must("snapshot", "list", "-o", "name"); strings.TrimSpace(out) != "" || len(left) > 0 {
				return fmt.Errorf("%s %v", c.Must("snapshot", "list"), left)
			}
			return nil
		})
	}
	unsaved(c)

	// Flip a bit in the memory, which is at the end of the file.
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)-len(b)/8] ^= 1
	if err := os.WriteFile(file+".bad", b, 0o600); err != nil {
		t.Fatal(err)
	}
	other := startCluster(t, 1)
	if r := other.Run("vm", "restore", file+".bad"); r.code == 0 || !strings.Contains(r.String(), "not a complete VM backup") {
		t.Fatal(r)
	}
	unsaved(other)
	// --no-memory boots from the disks, which become volumes.
	other.Must("--timeout", "120s", "vm", "restore", "--no-memory", file, "--name", "booted")
	other.Must("--timeout", "120s", "vm", "restore", file, "--name", "copy")
	other.Await("copy", bootTimeout, "continues", func(*logv1.VM, string) bool {
		return other.lastTick("copy") > 3 && strings.Contains(other.Run("logs", "copy").out, "restored name=copy")
	})
	if out := other.Must("logs", "copy"); strings.Contains(out, "up name=") {
		t.Errorf("it has booted:\n%s", tailOf(out, 600))
	}
	words := fmt.Sprintf("disk own of %d holds %q", 8<<20, "uid="+vm.GetUid()+" attempt=1")
	other.Eventually(bootTimeout, words, func() error {
		if r := other.Run("logs", "booted"); !strings.Contains(r.out, words) {
			return fmt.Errorf("%s", tailOf(r.String(), 400))
		}
		return nil
	})
	unsaved(other)
}
