package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitCopy waits until another host has all data of the guest, and returns that host.
func (r *roamer) awaitCopy() (mirror *Node) {
	r.t.Helper()
	r.Eventually(120*time.Second, "another host has an in-sync copy", func() error {
		state, err := stateOf(testContext(r.t), r.Client())
		if err != nil {
			return err
		}
		if nodes := state.VM("roamer").GetCopyNodes(); len(nodes) > 0 {
			mirror = r.Named(state.Node(nodes[0]).GetName())
			return nil
		}
		return fmt.Errorf("%s", r.Run("volume", "list"))
	})
	return mirror
}

// copyDirs returns the directories of a node's volumes.
func copyDirs(n *Node) []string {
	dirs, _ := filepath.Glob(filepath.Join(n.DataDir, "host", "volumes", "*"))
	return dirs
}

// checkClosedAndEqual stops the guest, and fails unless all copies are equal and their labels record that.
func (r *roamer) checkClosedAndEqual(a, b *Node) {
	r.t.Helper()
	r.Must("--timeout", "60s", "vm", "stop", "roamer")
	if len(copyDirs(a)) == 0 || len(copyDirs(a)) != len(copyDirs(b)) {
		r.t.Fatalf("the hosts have %q and %q", copyDirs(a), copyDirs(b))
	}
	for i := range copyDirs(a) {
		var content [][]byte
		for _, dir := range []string{copyDirs(a)[i], copyDirs(b)[i]} {
			if label, err := blockserver.ReadLabel(vfs.OS, dir); err != nil || len(label.GetLog().GetBitmap()) > 0 {
				r.t.Errorf("the label in %s has regions to reconcile: %v (%v)", dir, label, err)
			}
			content = append(content, orPanic(os.ReadFile(filepath.Join(dir, blockserver.DiskFile))))
		}
		if !bytes.Equal(content[0], content[1]) {
			r.t.Errorf("the copies of %s differ", filepath.Base(copyDirs(a)[i]))
		}
	}
}

// blockServers returns the ids of a node's block servers.
func blockServers(n *Node) (pids []string) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		b, _ := os.ReadFile(file)
		if program, rest, _ := strings.Cut(string(b), "\x00"); filepath.Base(program) == blockserver.Name && strings.Contains(rest, n.RunDir+"/") {
			pids = append(pids, filepath.Base(filepath.Dir(file)))
		}
	}
	return pids
}

// A guest syncs numbered blocks, and continues with each of them on another host when its own is lost.
func TestCopiesSurviveTheirHost(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 3, restartLease)
	c.Must(pushGuest(c)("roamer", "--copies", "2", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	r.awaitCounting(writer.Name)
	for _, n := range []*Node{writer, mirror} {
		pids := blockServers(n)
		if len(pids) != 1 || bytes.Contains(orPanic(os.ReadFile("/proc/"+pids[0]+"/status")), []byte("id:\t0\t0")) {
			t.Errorf("%s must have one block server, which is not root, and has %q", n.Name, pids)
		}
	}
	writer.Lose()
	r.awaitCounting(mirror.Name)
	r.checkNoLostWrites()
	writer.Start().Await()
	if back := r.awaitCopy(); back != writer {
		t.Fatalf("the second copy is on %s, and not on the returned %s", back.Name, writer.Name)
	}
	r.checkClosedAndEqual(writer, mirror)
	c.Must("vm", "delete", "-y", "roamer")
	c.Eventually(60*time.Second, "the copies and their processes are gone", func() error {
		if left := slices.Concat(copyDirs(writer), copyDirs(mirror), blockServers(writer), blockServers(mirror)); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
}

var receivedBytes = regexp.MustCompile(`(?m)^rchar: (\d+)$`)

// bytesRead returns how much the only block server of a node has read, from its streams and from its file.
func bytesRead(t *testing.T, n *Node) (count int) {
	t.Helper()
	pids := blockServers(n)
	if len(pids) != 1 {
		t.Fatalf("%s has the block servers %q", n.Name, pids)
	}
	io, err := os.ReadFile("/proc/" + pids[0] + "/io")
	if err != nil {
		t.Logf("the traffic of the receiver is not checked: %v", err)
		return 0
	}
	fmt.Sscan(string(receivedBytes.FindSubmatch(io)[1]), &count)
	return count
}

// One guest gets copies while it exists, and then keeps counting through restarts of daemons, the absence of its
// mirror, and live moves. Neither a return nor a move reads or sends the 32 MiB on its disk.
func TestCopiesThroughRestartsAndMoves(t *testing.T) {
	c := startSlowCluster(t)
	const fillBytes = 32 << 20
	image := filepath.Join(c.dir, "image")
	putFile(t, image, string(make([]byte, 1<<20))+strings.Repeat("fill", fillBytes/4)+"odd")
	c.Must("image", "upload", image, "filled")
	c.Must(pushGuest(c)("roamer", "--disk", "name=data,source=filled", "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	c.Must("--timeout", "180s", "vm", "update", "roamer", "--copies", "2", "--now")
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	r.awaitCounting(writer.Name)
	if old, _ := filepath.Glob(filepath.Join(writer.DataDir, "host", "vms", "*", "disks", "*")); len(old) > 0 {
		t.Errorf("the disk is still in %q", old)
	}
	boots := strings.Count(r.consoleOutput(), "has counted to")

	for _, n := range []*Node{writer, mirror} {
		before := blockServers(n)
		n.Kill()
		r.awaitCounting(writer.Name)
		n.Start().Await()
		c.AwaitReady()
		if now := blockServers(n); !slices.Equal(now, before) || len(now) != 1 {
			t.Errorf("%s had the block servers %q, and has %q after a restart of its daemon", n.Name, before, now)
		}
	}

	mirror.Lose()
	c.Await("roamer", 60*time.Second, "the mirror is dropped", func(v *logv1.VM, _ string) bool { return len(v.GetCopyNodes()) == 0 })
	r.awaitCounting(writer.Name)
	mirror.Start().Await()
	c.AwaitReady()
	if back := r.awaitCopy(); back != mirror || bytesRead(t, mirror) > fillBytes/4 {
		t.Errorf("the copy is on %s, whose receiver has read %d bytes", back.Name, bytesRead(t, back))
	}

	move := func(to *Node) {
		t.Helper()
		m := r.migrateTo(to.Name)
		if m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
			t.Fatalf("the move to %s: %v", to.Name, m)
		}
		r.awaitCounting(to.Name)
		t.Logf("moved to %s, with a downtime of %d ms", to.Name, m.GetDowntimeMs())
	}
	for range 2 {
		move(mirror)
		writer, mirror = mirror, writer
		c.Eventually(30*time.Second, "the old instance has ended", func() error { return checkNoVMFiles(mirror) })
		if back := r.awaitCopy(); back != mirror || bytesRead(t, mirror) > fillBytes/4 {
			t.Errorf("after a move, the copy is on %s, whose receiver has read %d bytes", back.Name, bytesRead(t, back))
		}
	}
	third := c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n != writer && n != mirror })]
	move(third)
	c.Eventually(60*time.Second, "two copies remain", func() error {
		if left := slices.Concat(copyDirs(writer), copyDirs(mirror)); len(left) != 1 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	if now := strings.Count(r.consoleOutput(), "has counted to"); now != boots {
		t.Errorf("the guest was restarted %d times", now-boots)
	}
	r.checkNoLostWrites()
	r.checkClosedAndEqual(third, r.awaitCopy())
	if data := orPanic(os.ReadFile(filepath.Join(copyDirs(third)[0], blockserver.DiskFile))); bytes.Count(data, []byte("fill")) != fillBytes/4 {
		t.Error("the content of the disk's source is lost")
	}
}

// An existing volume gets copies, catches up without a guest, and grows.
func TestCopiesOfAnExistingVolume(t *testing.T) {
	c := startSlowCluster(t)
	create := pushGuest(c)
	c.Must("volume", "create", "data", "--size", "32")
	c.Must(create("roamer", "--volume", "data", "--cmdline", "blixard.note=data "+roamCmdline)...)
	r := watchRoamer(c)
	c.Must("--timeout", "60s", "vm", "stop", "roamer")
	c.Must("--timeout", "120s", "volume", "update", "data", "--copies", "2")
	mirror := r.awaitCopy()
	c.Must("volume", "update", "data", "--size", "48")
	c.Must("--timeout", "120s", "vm", "start", "roamer")
	c.AwaitOutput(fmt.Sprintf("disk data of %d holds %q", 48<<20, "uid="+r.vm.GetUid()+" attempt=1"), "logs", "--no-saved", "roamer")
	writer := c.HostOf("roamer")
	r.awaitCounting(writer.Name)
	r.awaitCopy()
	r.checkNoLostWrites()
	r.checkClosedAndEqual(writer, mirror)
}

// A host that shuts down keeps its mirror in sync while one of its guests is still stopping.
func TestShutdownServesCopiesUntilTheLastGuestEnds(t *testing.T) {
	c := startSlowCluster(t)
	c.Must(pushGuest(c)("roamer", "--copies", "2", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	release := filepath.Join(c.dir, "release")
	program := fmt.Sprintf("trap 'echo stopping; until test -e %s; do sleep 0.1; done; exit' TERM; echo up; while :; do sleep 0.1; done", release)
	c.Must("node", "label", mirror.Name, "slow=yes")
	c.Must("vm", "create", "slow", "--require", "slow=yes", "--stop-timeout", "5m", "--process", "--", "/bin/sh", "-c", program)
	c.AwaitOutput("up", "logs", "--no-saved", "slow")
	shutdown := c.Command(t.Context(), append([]string{"node", "stop-vms"}, mirror.Node.Command().Args[2:]...)...)
	mirror.must(shutdown.Start())
	c.AwaitOutput("stopping", "logs", "--no-saved", "slow")
	before := orPanic(os.ReadFile(filepath.Join(copyDirs(mirror)[0], blockserver.DiskFile)))
	r.awaitCounting(writer.Name)
	r.awaitCounting(writer.Name)
	after := orPanic(os.ReadFile(filepath.Join(copyDirs(mirror)[0], blockserver.DiskFile)))
	if vm, _ := c.VM("roamer"); len(vm.GetCopyNodes()) != 1 || bytes.Equal(before, after) {
		t.Errorf("the mirror has missed the guest's writes, or is not among the in-sync copies %v", vm.GetCopyNodes())
	}
	putFile(t, release, "")
	mirror.must(shutdown.Wait())
}

// After a restore, the mirror gets the content of the snapshot, and the VM continues with that when its host is lost.
func TestRestoredSnapshotSurvivesItsHost(t *testing.T) {
	c := startSlowCluster(t, restartLease)
	c.Must(pushGuest(c)("roamer", "--copies", "2", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	// The guest uses only the start of its disk. So these bytes show which state of the disk a file has.
	const markAt = 32 << 20
	diskOn := func(n *Node) string { return filepath.Join(copyDirs(n)[0], blockserver.DiskFile) }
	setMark := func(mark string) {
		for _, n := range []*Node{writer, mirror} {
			f := orPanic(os.OpenFile(diskOn(n), os.O_WRONLY, 0))
			orPanic(f.WriteAt([]byte(mark), markAt))
			n.must(f.Close())
		}
	}
	lastTick := func(n *Node) (tick int) {
		all := countLine.FindAllStringSubmatch(string(orPanic(os.ReadFile(r.consolePath(n)))), -1)
		fmt.Sscan(all[len(all)-1][1], &tick)
		return tick
	}
	setMark("saved")
	c.Must("--timeout", "120s", "snapshot", "create", "roamer", "moment")
	saved := lastTick(writer)
	setMark("later")
	c.awaitTick("roamer", saved+100)

	c.Must("-y", "--timeout", "120s", "snapshot", "restore", "moment")
	r.awaitCounting(writer.Name)
	c.Must("vm", "pause", "roamer")
	paused := lastTick(writer)
	if back := r.awaitCopy(); back != mirror {
		t.Fatalf("the second copy is on %s, and not on %s", back.Name, mirror.Name)
	}
	c.Await("roamer", 60*time.Second, "the lease is short again", func(v *logv1.VM, _ string) bool {
		return v.GetPlacement().GetLease() == logv1.LeaseClass_LEASE_CLASS_SHORT
	})
	writer.Lose()
	c.Must("--no-wait", "vm", "resume", "roamer")
	r.awaitCounting(mirror.Name)
	var found int
	fmt.Sscan(countLine.FindStringSubmatch(string(orPanic(os.ReadFile(r.consolePath(mirror)))))[2], &found)
	mark := string(orPanic(os.ReadFile(diskOn(mirror)))[markAt:][:5])
	t.Logf("saved at %d, paused at %d, and found %d", saved, paused, found)
	if found < paused || found > paused+2 || mark != "saved" {
		t.Errorf("the other host has the count %d and the mark %q, want %d and the mark of the snapshot", found, mark, paused)
	}

	writer.Start().Await()
	c.AwaitReady()
	c.Must("--timeout", "120s", "vm", "clone", "moment", "twin")
	c.Await("twin", 120*time.Second, "the clone has two copies", func(v *logv1.VM, _ string) bool { return len(v.GetCopyNodes()) == 1 })
	c.AwaitOutput("disk data has counted to", "logs", "--no-saved", "twin")
	if logs := c.Must("logs", "--no-saved", "twin"); strings.Contains(logs, "has counted to 0") {
		t.Errorf("the clone has an empty disk: %v", logs)
	}
	c.Must("-y", "snapshot", "delete", "moment")
}

// A guest keeps the size of its volume through live moves, and gets the new size at its next start.
func TestCopiesMoveLiveBeforeTheyGrow(t *testing.T) {
	c := startSlowCluster(t)
	create := pushGuest(c)
	c.Must("volume", "create", "data", "--size", "32", "--copies", "2")
	c.Must(create("roamer", "--volume", "data", "--cmdline", "blixard.note=data "+roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	c.Must("volume", "update", "data", "--size", "48")
	third := c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n != writer && n != mirror })]
	for _, to := range []*Node{mirror, third} {
		if m := r.migrateTo(to.Name); m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
			t.Fatalf("the move to %s: %v", to.Name, m)
		}
		r.awaitCounting(to.Name)
		r.awaitCopy()
	}
	c.Must("--timeout", "120s", "vm", "restart", "roamer")
	c.AwaitOutput(fmt.Sprintf("disk data of %d holds", 48<<20), "logs", "--no-saved", "roamer")
	r.awaitCounting(third.Name)
	r.checkNoLostWrites()
	r.checkClosedAndEqual(third, r.awaitCopy())
}

// The own disk of a VM gets the copies of its volume, so the VM continues beside the mirrors when a file is lost.
func TestVMFollowsItsLostVolume(t *testing.T) {
	c := startSlowCluster(t)
	create := pushGuest(c)
	c.Must("volume", "create", "data", "--size", "32", "--copies", "2")
	c.Must(create("roamer", "--volume", "data", "--disk", "name=own,size=8", "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	host := c.HostOf("roamer")
	mirror := r.awaitCopy()

	host.must(os.RemoveAll(copyDirs(host)[0]))
	r.awaitCounting(mirror.Name)
	r.checkNoLostWrites()
}

// startSlowCluster starts three hosts for a slow, parallel test with real guests.
func startSlowCluster(t *testing.T, change ...func(*options)) *Cluster {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	return startCluster(t, 3, change...)
}
