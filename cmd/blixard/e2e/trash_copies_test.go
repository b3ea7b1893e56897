package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitMirror returns the host of a volume's mirror, once that is in sync.
func (c *Cluster) awaitMirror(volume string) (host *Node) {
	c.t.Helper()
	c.Eventually(2*time.Minute, volume+" has a mirror in sync", func() error {
		state, err := stateOf(testContext(c.t), c.Client())
		if err != nil {
			return err
		}
		for _, mirror := range state.Volume(volume).GetCopies() {
			if mirror.GetMirror().IsInSync() {
				host = c.Named(state.Node(mirror.NodeId).Name)
				return nil
			}
		}
		return fmt.Errorf("it is %v", state.Volume(volume))
	})
	return host
}

// deployShopWithOutdatedMirror is deployShopWithOrder, but the host of the mirror has lost its power before the order was written.
func deployShopWithOutdatedMirror(t *testing.T) (c *Cluster, mirror *Node, compose string, wantOrder func()) {
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c = upForImages(t, 3)
	compose, wantOrder = c.deployShopWithOrder(image)

	order := filepath.Join(filepath.Dir(compose), "order")
	putFile(t, order+".old", "nothing")
	c.Must("cp", order+".old", "db:/data/order")
	mirror = c.awaitMirror("shop_data")
	mirror.Lose()
	c.Leader()
	c.Must("cp", order, "db:/data/order")
	return c, mirror, compose, wantOrder
}

// entriesFor returns the lines for a volume in a list of disks. The list may lack hosts.
func (c *Cluster) entriesFor(volume, list string) []string {
	return regexp.MustCompile(`(?m)^\S+ +- +`+volume+` .*`).FindAllString(c.Run("disk", "list", list, "-o", "wide").out, -1)
}

// awaitOneEntry waits until a list shows the outdated copy of a volume, which must be in the only entry. It returns the names of both.
func (c *Cluster) awaitOneEntry(volume, list string, outdatedOn *Node) (entry, outdated string) {
	c.t.Helper()
	c.Eventually(time.Minute, "one entry has the outdated copy", func() error {
		lines := c.entriesFor(volume, list)
		if len(lines) != 1 || !strings.Contains(lines[0], outdatedOn.Name+" (outdated)") {
			return fmt.Errorf("the list has %q", lines)
		}
		words := strings.Fields(lines[0])
		entry = words[0]
		outdated = words[len(words)-1]
		return nil
	})
	return entry, outdated
}

func TestRestoreFromTrashTakesTheCopyThatWasInSync(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, mirror, compose, wantOrder := deployShopWithOutdatedMirror(t)
	c.Must("-y", "compose", "-f", compose, "down", "-v")
	mirror.Start().Await()

	entry, outdated := c.awaitOneEntry("shop_data", "--trash", mirror)
	c.Must("disk", "restore", entry)
	c.Must("deploy", "-y", "-f", compose)
	wantOrder()

	t.Log("the copy that is left must be named")
	c.Fails(failure.ExitConflict, []string{"may lack writes", "'blixard disk restore " + outdated + "'"}, "disk", "restore", entry, "older")
	if r := c.Run("disk", "restore", outdated, "older"); r.code != 0 || !strings.Contains(r.err, "may lack the newest writes") {
		t.Error(r)
	}
}

func TestRestoreFromTrashWhileTheHostOfAMirrorIsDown(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, mirror, compose, wantOrder := deployShopWithOutdatedMirror(t)
	uid := func() string { return orPanic(stateOf(testContext(t), c.Client())).Volume("shop_data").GetUid() }
	deletedUID := uid()
	c.Must("-y", "compose", "-f", compose, "down", "-v")

	c.Must("disk", "restore", c.awaitInTrash("shop_data"))
	c.Must("deploy", "-y", "-f", compose)
	wantOrder()
	if uid() == deletedUID {
		t.Error("the restored volume has the uid that the host of the mirror is to delete")
	}

	t.Log("the host deletes only its old copy when it returns")
	mirror.Start().Await()
	c.awaitOneEntry("shop_data", "--trash", mirror)
	wantOrder()
}

func TestRestoreOfAnOrphanedVolumeTakesItsNewestCopy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, mirror, _, wantOrder := deployShopWithOutdatedMirror(t)
	c.Must("stop", "db")
	c.Must("volume", "create", "wrong", "--size", "64MiB", "--node", c.HostOf("db").Name)
	c.Must("volume", "delete", "wrong")
	c.Must("-y", "disk", "restore", c.awaitInTrash("wrong"), "shop_data")
	mirror.Start().Await()

	entry, _ := c.awaitOneEntry("shop_data", "--orphaned", mirror)
	c.Must("-y", "disk", "restore", entry)
	c.Must("start", "db")
	wantOrder()
}

// createFilledCopies creates a volume with two copies that use their whole size.
func (c *Cluster) createFilledCopies(name string, mib int) {
	c.t.Helper()
	c.Must("volume", "create", name, "--size", fmt.Sprint(mib), "--copies", "2", "--node", "n1")
	c.awaitMirror(name)

	uid := filepath.Base(filepath.Dir(c.writersFile(name)))
	content := randomMiB(mib)
	for _, node := range c.nodes {
		file := orPanic(os.OpenFile(filepath.Join(node.DataDir, "host", "volumes", uid, "disk"), os.O_WRONLY, 0))
		orPanic(file.Write(content))
		file.Close()
	}
}

// leaveFree fills the small disk of a node until only some MiB are free.
func leaveFree(n *Node, mib int64) {
	var disk syscall.Statfs_t
	orPanic(0, syscall.Statfs(n.DataDir, &disk))
	filler := orPanic(os.CreateTemp(n.DataDir, "filler"))
	defer filler.Close()
	orPanic(0, syscall.Fallocate(int(filler.Fd()), 0, 0, int64(disk.Bavail)*disk.Bsize-mib<<20))
}

func TestDeletionOnAFullHostKeepsItsPromise(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const promise = "go to the trash"

	// A shortage begins below 20 MiB, and ends at 30 MiB.
	c := startCluster(t, 2, func(o *options) { o.change = func(_ int, n *Node) { smallDisk(t, n, 400) } })
	c.createFilledCopies("small", 2)
	c.createFilledCopies("large", 40)
	c.createFilledCopies("mirrored", 40)

	t.Log("one host with space is enough")
	leaveFree(c.Node(1), 10)
	if r := c.Run("volume", "delete", "mirrored"); r.code != 0 || !strings.Contains(r.err, promise) {
		t.Fatal(r)
	}
	c.AwaitOutput("MiB: ", "events")
	if lines := c.entriesFor("mirrored", "--trash"); len(lines) != 1 || strings.Contains(lines[0], "n1/") {
		t.Fatalf("only n2 should have kept its copy: %q", lines)
	}
	c.Must("disk", "purge", "-y", c.awaitInTrash("mirrored"))

	t.Log("a small volume stays, because the shortage would remain without it")
	leaveFree(c.Node(1), 10)
	leaveFree(c.Node(2), 10)
	if r := c.Run("volume", "delete", "small"); r.code != 0 || !strings.Contains(r.err, promise) {
		t.Fatal(r)
	}
	const twoSweeps = 11 * time.Second
	time.Sleep(twoSweeps)

	t.Log("a large one can't stay, so its deletion needs an answer")
	c.Fails(failure.ExitConflict, []string{"can't keep large", "n1 and n2", "--yes"}, "volume", "delete", "large")
	if r := c.Run("volume", "delete", "large", "--yes"); r.code != 0 || strings.Contains(r.err, promise) {
		t.Fatal(r)
	}
	c.AwaitOutput("40 MiB: large", "events")
	c.AwaitOutput("40 MiB: a surplus copy of large", "events")
	if lines := c.entriesFor("small", "--trash"); len(lines) != 1 || (!strings.Contains(lines[0], "n1, n2") && !strings.Contains(lines[0], "n2, n1")) {
		t.Errorf("both hosts should have kept the small volume: %q", lines)
	}
	c.Must("disk", "restore", c.awaitInTrash("small"))
}

func TestEachDeletionOfAVMAsksIfTheTrashCannotKeepItsData(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1, func(o *options) { o.change = func(_ int, n *Node) { smallDisk(t, n, 4000) } })
	dir := writeCounter(t, "")
	c.Must("deploy", "-y", dir)
	c.awaitOutput(`start 1\s*$`, "logs", "--no-saved", "db")
	vm, _ := c.VM("db")
	putFile(t, filepath.Join(c.writersFile(vm.Volumes[0].Volume), "large"), string(randomMiB(40)))

	// The shortage begins when the disk shrinks to 400 MiB.
	orPanic(0, syscall.Mount("tmpfs", c.Node(1).DataDir, "tmpfs", syscall.MS_REMOUNT, "size=400m"))
	leaveFree(c.Node(1), 10)
	warning := []string{"The trash can't keep db/directory"}
	c.Fails(failure.ExitConflict, warning, "vm", "delete", "db")
	c.Fails(failure.ExitError, warning, "rm", "-f", "db") // as Docker's
	c.Fails(failure.ExitConflict, warning, "project", "delete", "--volumes", dir)
	c.Must("vm", "delete", "db", "--purge")
}
