package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

// Data on volumes survive a grow, a killed daemon and the deletion of their VM.
// Volumes are deleted only on request.
func TestVolumesOutliveVMs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	if err := os.Chmod(c.dir, 0o700); err != nil { // like /root
		t.Fatal(err)
	}
	create := pushGuest(c)
	c.Must("volume", "create", "data", "--size", "32")
	c.Must("volume", "create", "images", "--size", "64")
	if out := c.Must("volume", "list"); strings.Count(out, "waiting") != 2 {
		t.Fatal(out)
	}
	note := func(vm, words string) {
		t.Helper()
		c.Eventually(bootTimeout, words, func() error {
			if r := c.Run("logs", "--no-saved", vm); !strings.Contains(r.out, words) {
				return fmt.Errorf("%s", tailOf(r.String(), 400))
			}
			return nil
		})
	}
	c.Must(create("first", "--volume", "data", "--volume", "images", "--cmdline", "blixard.note=data,images")...)
	vm, _ := c.VM("first")
	note("first", `disk data of 33554432 holds ""`)
	note("first", `disk images of 67108864 holds ""`)
	note("first", "disk images has a note now")
	c.checkHypervisors("blixard.note=")
	host := c.Named(vm.GetPlacement().GetNode())

	for _, refusal := range []struct{ words, args string }{
		{"the VM first uses the volume data", "volume delete -y data"},
		{"the VM first uses the volume data", "vm create other --kernel kernel --initrd guest --volume data:ro"},
		{"still has VMs (1)", "node remove " + host.Name},
	} {
		if r := c.Run(strings.Fields(refusal.args)...); r.code == 0 || !strings.Contains(r.String(), refusal.words) {
			t.Errorf("%s: %s", refusal.args, r)
		}
	}
	if r := c.Must("vm", "explain", "first"); !strings.Contains(r, "which has its volume data") || strings.Count(r, "is not "+host.Name+", which has the VM's volume data") != 2 {
		t.Error(r)
	}
	c.Must("volume", "update", "data", "--size", "48")
	c.Must("volume", "update", "images", "--size", "96")
	if r := c.Must("volume", "get", "data"); !strings.Contains(r, "first") {
		t.Error(r)
	}
	host.Kill()
	host.Start().Await()
	c.AwaitReady()

	r := c.Must("--timeout", "120s", "vm", "delete", "-y", "first")
	if !strings.Contains(r, "Kept: volume data, volume images") {
		t.Error(r)
	}
	c.Eventually(30*time.Second, "both are free, and as large as they should be", func() error {
		if r := c.Must("volume", "list"); strings.Count(r, "ready") != 2 || strings.Contains(r, "first") {
			return fmt.Errorf("%s", r)
		}
		return nil
	})
	c.Must(create("second", "--volume", "data:ro", "--volume", "images", "--cmdline", `blixard.note=data,images password="a b"`)...)
	c.checkHypervisors("password=")
	note("second", fmt.Sprintf("disk data of %d holds %q", 48<<20, "uid="+vm.GetUid()+" attempt=1"))
	note("second", "disk data is read-only")
	note("second", fmt.Sprintf("disk images of %d holds %q", 96<<20, "uid="+vm.GetUid()+" attempt=1"))
	note("second", "disk images has a note now")
	if second, _ := c.VM("second"); second.GetPlacement().GetNode() != host.Name {
		t.Error("placed away from its volumes", second.GetPlacement())
	}

	// An orphaned volume is kept and listed.
	stray := filepath.Join(host.DataDir, "host", "volumes", "9-9")
	if err := os.MkdirAll(stray, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(stray, "volume.json"), []byte(`{"version":1,"uid":"9-9","name":"old","format":1}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(stray, "disk"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	host.Kill()
	host.Start().Await()
	c.AwaitReady()
	c.Eventually(30*time.Second, "the orphan is shown", func() error {
		if r := c.Must("volume", "list"); !strings.Contains(r, "9-9, named old") {
			return fmt.Errorf("%s", r)
		}
		return nil
	})

	r = c.Must("--timeout", "120s", "vm", "delete", "-y", "--volumes", "second")
	if !strings.Contains(r, "Deleted: volume images\n") {
		t.Error(r)
	}
	if left := strings.TrimSpace(c.Must("volume", "list", "-o", "name")); left != "data" {
		t.Errorf("only the volume that it has read should be left: %s", left)
	}
	c.Must("volume", "delete", "-y", "data")
	c.Eventually(30*time.Second, "both volumes are gone", func() error {
		left, _ := filepath.Glob(filepath.Join(host.DataDir, "host", "volumes", "*"))
		if r := c.Must("volume", "list", "-o", "name"); strings.TrimSpace(r) != "" || len(left) != 1 {
			return fmt.Errorf("%s, %q", r, left)
		}
		return nil
	})

	c.Must("volume", "create", "fixed", "--size", "16", "--node", host.Name)
	if r := c.Run("node", "remove", host.Name); r.code == 0 || !strings.Contains(r.String(), "still has volumes (1)") {
		t.Error(r)
	}
	if r := c.Run("volume", "create", "huge", "--size", "60000000", "--node", host.Name); r.code == 0 || !strings.Contains(r.String(), "MiB of free disk space, and 6000000 MiB are needed") {
		t.Error(r)
	}
	c.Must("volume", "delete", "-y", "fixed")
}

// checkHypervisors fails if QEMU runs as root, or if any process of the cluster shows a kernel argument.
func (c *Cluster) checkHypervisors(argument string) {
	c.t.Helper()
	found := false
	for _, line := range c.clusterProcesses() {
		if strings.Contains(line, argument) {
			c.t.Errorf("ps shows a kernel argument: %s", line)
		}
		if f := strings.Fields(line); strings.Contains(f[1], "qemu-system") {
			found = true
			if status, err := os.ReadFile("/proc/" + f[0] + "/status"); err != nil || strings.Contains(string(status), "id:\t0\t0") || !strings.Contains(string(status), "CapEff:\t0000000000000000") {
				c.t.Errorf("QEMU has rights of root (%v):\n%s", err, status)
			}
		}
	}
	if !found {
		c.t.Error("QEMU does not run")
	}
}
