package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/testtier"
)

// leaveFree uses all free space except some bytes, and returns a function that releases it. The disk is never
// fuller than that, because a guest that writes meanwhile would be paused, or lose its mirror.
func (d loopDisk) leaveFree(bytes int64) (release func()) {
	filler := orPanic(os.CreateTemp(d.Dir, "filler"))
	defer filler.Close()

	var fs unix.Statfs_t
	orPanic(0, unix.Statfs(d.Dir, &fs))
	orPanic(0, unix.Fallocate(int(filler.Fd()), 0, 0, int64(fs.Bavail)*fs.Bsize-bytes))
	return func() { orPanic(0, os.Remove(filler.Name())) }
}

// stallRig is three hosts with disks of their own, and the VM db, which keeps writing.
type stallRig struct {
	*Cluster
	disks map[*Node]loopDisk
	// No fault hits the third host, so the test sends its requests there. mirror is nil for a VM without copies.
	writer, mirror, third *Node
}

// What the disk of a host holds, as a path below its data directory.
const (
	wholeDataDir = "."
	onlyVMs      = "host" // two servers with hung databases would leave no quorum
)

func startStallRig(t *testing.T, copyCount int, onDisk string) *stallRig {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))

	r := &stallRig{disks: map[*Node]loopDisk{}}
	dir := t.TempDir()
	t.Cleanup(func() { // after the nodes have ended
		for _, disk := range r.disks {
			disk.Unmount()
		}
	})
	r.Cluster = upForImages(t, 3, func(o *options) {
		o.change = func(_ int, n *Node) {
			n.DataDir = filepath.Join(dir, n.Name)
			n.must(os.MkdirAll(n.DataDir, 0o700))
			r.disks[n] = newLoopDisk(t, filepath.Join(n.DataDir, onDisk), 8<<30)
		}
	})
	r.third = r.Node(1)

	// The grace time is longer than the test, because a guest whose disk stalls can't shut down.
	r.Must("volume", "create", "--size", "1g", "--copies", fmt.Sprint(copyCount), "data")
	r.Must("run", "-d", "--name", "db", "--restart", "always", "--stop-timeout", "10m", "--copies", fmt.Sprint(copyCount), "-v", "data:/data", image,
		"sh", "-c", appendUntilError)
	r.Must("exec", "db", "sh", "-c", "echo friday >/data/day && sync")

	status := r.awaitStatus("all copies", func(s *blixardv1.VMStatus) bool { return len(s.CopyNodes) == copyCount-1 })
	r.writer = r.Named(status.Node)
	if copyCount > 1 {
		r.mirror = r.Named(status.CopyNodes[0])
	}
	r.third = r.nodes[slices.IndexFunc(r.nodes, func(n *Node) bool { return n != r.writer && n != r.mirror })]
	r.env = append(r.env, "BLIXARD_SERVER="+r.third.server())

	t.Cleanup(func() {
		if t.Failed() {
			t.Log(r.Run("--timeout", "10s", "events"))
			for node, disk := range r.disks {
				var fs unix.Statfs_t
				err := unix.Statfs(disk.Dir, &fs)
				t.Logf("%s has %d MiB free (%v)", node.Name, int64(fs.Bavail)*fs.Bsize>>20, err)
			}
		}
	})
	return r
}

func (r *stallRig) awaitStatus(what string, is func(*blixardv1.VMStatus) bool) (status *blixardv1.VMStatus) {
	r.t.Helper()
	c := client.Dial([]string{r.third.server()}, r.tls)
	defer c.Close()

	r.Eventually(stallTimeout, what, func() error {
		vm, err := c.API.VM.GetVM(testContext(r.t), &blixardv1.GetVMRequest{Name: "db"})
		if err != nil {
			return err
		}
		status = vm.Status
		if !is(status) {
			time.Sleep(stallPoll)
			return fmt.Errorf("the status is %v", status)
		}
		return nil
	})
	return status
}

const (
	stallTimeout = 150 * time.Second
	stallPoll    = 500 * time.Millisecond
)

// awaitText waits until a command prints a text.
func (r *stallRig) awaitText(want string, args ...string) {
	r.t.Helper()
	r.Eventually(stallTimeout, fmt.Sprintf("%v prints %q", args, want), func() error {
		result := r.Run(args...)
		if !strings.Contains(result.out, want) {
			time.Sleep(2 * stallPoll)
			return fmt.Errorf("%v", result)
		}
		return nil
	})
}

// awaitWriting waits until the guest runs on a host, and checks that it has its data and can write.
func (r *stallRig) awaitWriting(n *Node) {
	r.t.Helper()
	r.awaitStatus("the VM runs on "+n.Name, func(s *blixardv1.VMStatus) bool {
		return s.Node == n.Name && s.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING
	})
	r.awaitText("friday", "exec", "db", "sh", "-c", "touch /data/written && sync && cat /data/day")
}

// bootID identifies the present boot of the guest.
func (r *stallRig) bootID() string {
	return r.Must("exec", "db", "cat", "/proc/sys/kernel/random/boot_id")
}

// hasHypervisor reports whether a QEMU of a node has not exited yet.
func hasHypervisor(n *Node) bool {
	for _, file := range orPanic(filepath.Glob("/proc/[0-9]*/cmdline")) {
		cmdline, _ := os.ReadFile(file)
		program, args, _ := strings.Cut(string(cmdline), "\x00")
		if strings.Contains(program, "qemu-system") && strings.Contains(args, n.RunDir+"/") {
			return true
		}
	}
	return false
}

func TestVMLeavesHungDisk(t *testing.T) {
	r := startStallRig(t, 2, wholeDataDir)
	if !hasHypervisor(r.writer) {
		t.Fatal("the hypervisor of the running VM was not found")
	}
	servers := blockServers(r.writer)

	thaw := r.disks[r.writer].freeze(t)
	r.awaitStatus("the failover", func(s *blixardv1.VMStatus) bool { return s.Node == r.mirror.Name })
	if hasHypervisor(r.writer) {
		t.Error("THE VM RUNS TWICE: it was released while its old hypervisor exists")
	}
	r.awaitWriting(r.mirror)
	r.awaitText("HostDiskHung", "events")
	r.awaitText("has a disk that does not respond", "vm", "explain", "db")
	if strings.Contains(r.Must("events"), "HostFenced") {
		t.Error("the host has lost its lease, although its daemon runs")
	}

	if !slices.ContainsFunc(servers, func(pid string) bool { return fileExists("/proc/" + pid) }) {
		t.Fatal("no block server is stuck, so the test proves nothing")
	}
	status := r.awaitStatus("an answer", func(*blixardv1.VMStatus) bool { return true })
	if len(status.CopyNodes) > 0 {
		t.Errorf("the hung copy counts as in sync: %v", status)
	}

	thaw()
	r.awaitStatus("the old copy catches up", func(s *blixardv1.VMStatus) bool { return slices.Contains(s.CopyNodes, r.writer.Name) })
	r.Eventually(stallTimeout, "the old instance is removed", func() error {
		left, _ := filepath.Glob(filepath.Join(r.writer.DataDir, "host", "vms", "*"))
		if len(left) > 0 {
			return fmt.Errorf("%q is left", left)
		}
		return nil
	})
}

// Both disks hang, as when they are on one storage array. A failover would only cost the guest's memory.
func TestVMWaitsWhileAllItsDisksHang(t *testing.T) {
	r := startStallRig(t, 2, onlyVMs)
	boot := r.bootID()

	thawWriter := r.disks[r.writer].freeze(t)
	thawMirror := r.disks[r.mirror].freeze(t)
	r.awaitText("no host with an in-sync copy can take over", "vm", "explain", "db")

	thawMirror()
	thawWriter()
	r.awaitWriting(r.writer)
	r.awaitStatus("the copy is in sync", func(s *blixardv1.VMStatus) bool { return slices.Contains(s.CopyNodes, r.mirror.Name) })
	if r.bootID() != boot {
		t.Error("the guest was restarted")
	}
}

func TestHungDiskUnderVMWithoutCopiesIsReported(t *testing.T) {
	r := startStallRig(t, 1, wholeDataDir)
	boot := r.bootID()

	thaw := r.disks[r.writer].freeze(t)
	r.awaitStatus("the hung disk is shown", func(s *blixardv1.VMStatus) bool { return s.Reason == "DiskHung" })
	r.awaitText("does not respond", "vm", "explain", "db")
	r.awaitText("VolumeFailed", "events")

	thaw()
	r.awaitWriting(r.writer)
	r.awaitText("HostDiskResponds", "events")
	if r.bootID() != boot {
		t.Error("the guest was restarted")
	}
}

// The guest's own writes fill both disks, so the report of the paused guest races with the report of the mirror's shortage.
func TestVMWithCopiesIsPausedUntilAHostHasSpace(t *testing.T) {
	r := startStallRig(t, 2, wholeDataDir)
	boot := r.bootID()
	awaitPause := func() {
		t.Helper()
		r.awaitText("VolumeFailed", "events")
		r.awaitText("nearly full", "node", "get", r.mirror.Name)
		if events := r.Must("events"); strings.Contains(events, "VMMoving") || strings.Contains(events, "VMFailed") {
			t.Fatal("the guest was ended")
		}
		r.awaitStatus("the pause", func(s *blixardv1.VMStatus) bool { return s.Reason == "DiskFull" && s.Node == r.writer.Name })
		r.awaitText("moves only to a host with an in-sync copy and free space", "vm", "explain", "db")
	}

	// A slow guest is paused just below the limit of the writer's disk, and then writes no more. So the mirror has
	// less space, or else it might stay just above its own limit, and the VM would rightly move there.
	const nearlyFull = 400 << 20 // a twentieth of a disk
	releaseMirror := r.disks[r.mirror].leaveFree(nearlyFull + 40<<20)
	releaseWriter := r.disks[r.writer].leaveFree(nearlyFull + 45<<20)
	r.Must("exec", "-d", "db", "dd", "if=/dev/zero", "of=/data/large", "bs=1M", "count=100", "conv=fsync")
	awaitPause()

	// Both disks get space together, as on one storage pool. The mirror's host may notice that first.
	releaseMirror()
	releaseWriter()
	r.awaitText("friday", "exec", "db", "sh", "-c", "sync && cat /data/day")
	if r.bootID() != boot {
		t.Fatal("the guest was restarted")
	}
	r.awaitStatus("the copy is in sync", func(s *blixardv1.VMStatus) bool { return slices.Contains(s.CopyNodes, r.mirror.Name) })

	// The guest's next write fails, before its host can pause it.
	releaseMirror = r.disks[r.mirror].leaveFree(200 << 20)
	r.disks[r.writer].fill()
	awaitPause()

	releaseMirror()
	r.awaitWriting(r.mirror)
}

// A write fails within a second, while the mirror's host measures its free space only every few seconds.
func TestVMIsPausedWhenBothDisksFillAtOnce(t *testing.T) {
	r := startStallRig(t, 2, wholeDataDir)
	boot := r.bootID()

	r.Must("exec", "-d", "db", "dd", "if=/dev/zero", "of=/data/large", "bs=1M", "count=100", "oflag=direct")
	releaseWriter := r.disks[r.writer].leaveFree(45 << 20)
	releaseMirror := r.disks[r.mirror].leaveFree(45 << 20)

	r.awaitText("VolumeFailed", "events")
	r.awaitText("nearly full", "node", "get", r.mirror.Name)
	if events := r.Must("events"); strings.Contains(events, "VMMoving") {
		t.Fatalf("the guest was ended for a host that is as full:\n%s", events)
	}

	releaseWriter()
	releaseMirror()
	r.awaitText("friday", "exec", "db", "sh", "-c", "sync && cat /data/day")
	if r.bootID() != boot {
		t.Error("the guest was restarted")
	}
}

// appendUntilError is a guest's script that grows a file with synced writes, and exits at the first error.
const appendUntilError = `while sleep 0.5; do
	head -c 100k /dev/urandom >>/data/ballast || exit
	sync || exit
done`
