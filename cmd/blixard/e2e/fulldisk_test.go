package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

// smallDisk mounts a tmpfs of the given size as a node's data directory.
func smallDisk(t *testing.T, n *Node, mib int) {
	t.Helper()
	if err := os.MkdirAll(n.DataDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", n.DataDir, "tmpfs", 0, fmt.Sprintf("size=%dm", mib)); err != nil {
		t.Skipf("only root can mount a small disk: %v", err)
	}
	t.Cleanup(func() { syscall.Unmount(n.DataDir, syscall.MNT_DETACH) })
}

// fillDisk writes to a file until its disk has no free byte.
func fillDisk(t *testing.T, file string) {
	t.Helper()
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for size := 1 << 20; size > 0; {
		if _, err := f.Write(make([]byte, size)); err != nil {
			size /= 2
		}
	}
}

// On a full disk, the daemon continues with the space that its database has reserved. After that, it
// exits and logs the cause. The VMs keep running, and no acknowledged change is lost.
func TestFullDiskKillsNoVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := newCluster(t)
	n := c.Add()
	smallDisk(t, n, 24)
	n.Start().Await()
	c.Must("cluster", "init", "--lease", "3s", "--renew", "600ms")
	c.AwaitReady()
	vm := c.createOnNode(1, "web")
	pid := n.PIDOf(vm)

	filler := filepath.Join(n.DataDir, "filler")
	fillDisk(t, filler)
	acknowledged := []string{"web"}
	create := func(i int, arg string) result {
		return c.Run("--timeout", "5s", "vm", "create", fmt.Sprintf("vm%d", i), "--process", "--no-wait", "--require", "no=where", "--", "/bin/true", arg)
	}
	for i := range 20 {
		if r := create(i, "x"); r.code != 0 {
			t.Fatalf("the daemon has no reserve: %v", r)
		}
		acknowledged = append(acknowledged, fmt.Sprintf("vm%d", i))
	}
	said := ""
	for i := 20; i < 1000; i++ {
		name := fmt.Sprintf("vm%d", i)
		r := create(i, strings.Repeat("y", 30_000))
		if r.code != 0 {
			said = r.err
			break
		}
		acknowledged = append(acknowledged, name)
	}
	if said == "" {
		t.Fatal("the full disk was never noticed")
	}
	t.Logf("after %d creates: %s", len(acknowledged)-1, said)
	c.Eventually(10*time.Second, "the daemon ends", func() error {
		if n.Alive() {
			return errors.New("it is alive")
		}
		return nil
	})
	log := n.LogTail(1500)
	t.Logf("the daemon's last words:\n%s", log)
	if !strings.Contains(log, "no space left on device") {
		t.Error("it does not say why it ended")
	}
	c.checkUndisturbed(n, vm, pid, 2*time.Second)

	// The disk is still full. The daemon may fail to start, but must do no harm.
	n.Start()
	time.Sleep(2 * time.Second)
	t.Logf("started on the full disk, alive: %t\n%s", n.Alive(), n.LogTail(600))
	n.Kill()
	c.checkUndisturbed(n, vm, pid, time.Second)

	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	n.Start().Await()
	c.AwaitReady()
	c.Await("web", 20*time.Second, "runs", isRunning)
	c.checkUndisturbed(n, vm, pid, 2*time.Second)
	have := map[string]bool{}
	for _, name := range strings.Fields(c.Must("vm", "list", "-o", "name")) {
		have[name] = true
	}
	for _, name := range acknowledged {
		if !have[name] {
			t.Errorf("%s was acknowledged and is lost", name)
		}
	}
	c.Must("vm", "delete", "-y", "web")
}

// On each file system, the reserve lets a user delete a VM, also if the daemon has restarted on the full disk.
func TestVMCanBeDeletedOnFullFileSystem(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	for _, kind := range testtier.FileSystems {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			n := c.Add()
			testtier.MountSmall(t, kind, n.DataDir)
			n.Start().Await()
			c.Must("cluster", "init")
			c.AwaitReady()
			vm := c.createOnNode(1, "web")
			pid := n.PIDOf(vm)

			// Together, these requests are larger than the write-ahead log.
			for i := range 50 {
				testtier.Fill(t, n.DataDir)
				c.Must("vm", "create", fmt.Sprint("vm", i), "--process", "--no-wait", "--require", "no=where", "--", "/bin/true", strings.Repeat("y", 30_000))
			}

			n.Kill()
			testtier.Fill(t, n.DataDir)
			n.Start().Await()
			c.checkUndisturbed(n, vm, pid, time.Second)
			c.Must("vm", "delete", "-y", "web")
		})
	}
}

// The emptiest host has a nearly full disk: no new VM is placed there, and the commands say why.
func TestFullHostGetsNoVMs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, func(o *options) {
		o.change = func(i int, n *Node) {
			if i == 2 {
				smallDisk(t, n, 256)
			}
		}
	})
	n := c.Node(2)
	filler := filepath.Join(n.DataDir, "filler")
	if err := os.WriteFile(filler, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var st syscall.Statfs_t
	if err := syscall.Statfs(n.DataDir, &st); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filler, make([]byte, int64(st.Bavail)*st.Bsize-6<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Eventually(60*time.Second, "the host reports its disk", func() error {
		if out := c.Must("node", "list"); !strings.Contains(out, "DiskFull") {
			return errors.New(out)
		}
		return nil
	})
	if out := c.Must("node", "get", "n2"); !strings.Contains(out, "nearly full") {
		t.Errorf("node get: %s", out)
	}
	for _, name := range []string{"a", "b", "c"} {
		c.Must(createTicker(name)...)
		if _, node := c.VM(name); node != "n1" {
			t.Errorf("%s is on %s", name, node)
		}
	}
	if out := c.Must("vm", "explain", "a"); !strings.Contains(out, "nearly full disk") {
		t.Errorf("vm explain: %s", out)
	}
}
