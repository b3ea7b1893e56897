package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/testtier"
)

// shortFileSize is the size of a file that a test has truncated.
const shortFileSize = 1 << 20

// shortenFile replaces the one file that matches a pattern with its beginning. putBack undoes that.
func shortenFile(t *testing.T, pattern ...string) (path string, putBack func()) {
	t.Helper()
	matches := orPanic(filepath.Glob(filepath.Join(pattern...)))
	if len(matches) != 1 {
		t.Fatalf("%q matches %q", pattern, matches)
	}
	path = matches[0]
	saved := filepath.Join(t.TempDir(), "saved")
	if err := os.Rename(path, saved); err != nil {
		t.Fatal(err)
	}

	whole := orPanic(os.Open(saved))
	defer whole.Close()
	head := make([]byte, shortFileSize)
	orPanic(whole.ReadAt(head, 0))
	putFile(t, path, string(head))

	return path, func() {
		t.Helper()
		wantShortFile(t, path)
		if err := os.Rename(saved, path); err != nil {
			t.Fatal(err)
		}
	}
}

func wantShortFile(t *testing.T, path string) {
	t.Helper()
	if size := orPanic(os.Stat(path)).Size(); size != shortFileSize {
		t.Fatalf("%s was changed to %d bytes", path, size)
	}
}

// wantFailure runs a command that must fail, and must print the cause.
func wantFailure(c *Cluster, cause string, args ...string) {
	c.t.Helper()
	r := c.Run(args...)
	if r.code == 0 || !strings.Contains(r.String(), cause) {
		c.t.Fatalf("%v should fail with %q: %s", args, cause, r)
	}
	c.t.Logf("%v: %s", args, r)
}

// A file that is smaller than it was is never filled with zeros, used or copied. All recovers when the file is back.
func TestShrunkFilesAreLostWithoutCopies(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const cause = "smaller than it was"
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	host := filepath.Join(c.Node(1).DataDir, "host")
	c.enableBackups()

	// A volume.
	c.Must("run", "-d", "--name", "db", "-v", "data:/data", image)
	c.Must("exec", "db", "sh", "-c", "echo volume >/data/file; echo layer >/srv/file; sync")
	c.Must("stop", "db")
	_, putBack := shortenFile(t, c.Node(1).findVolumeFiles("")[0])
	wantFailure(c, cause, "backup", "create", "db")
	wantFailure(c, cause, "start", "db")
	c.AwaitOutput("lost", "volume", "list")
	c.AwaitOutput(cause, "events")
	putBack()
	c.AwaitOutput("ready", "volume", "list")
	c.Must("start", "db")
	c.expectOutput(`^volume\n$`, "exec", "db", "cat", "/data/file")

	// A writable layer.
	layer := c.Node(1).findWritableLayers()[0]
	c.Must("stop", "db")
	c.Must("vm", "update", "db", "--detach-volume", "data")
	_, putBack = shortenFile(t, layer)
	wantFailure(c, cause, "backup", "create", "db")
	wantFailure(c, cause, "start", "db")
	c.AwaitOutput("DiskMissing", "events")
	putBack()
	c.AwaitOutput("DiskFound", "events")
	c.Must("start", "db")
	c.expectOutput(`^layer\n$`, "exec", "db", "cat", "/srv/file")

	// A snapshot.
	c.Must("snapshot", "create", "db", "saved")
	shortenFile(t, host, "snapshots", "*", "disks", "writable-layer.raw")
	wantFailure(c, "the snapshot is damaged", "vm", "clone", "saved", "clone")
	c.Must("rm", "-f", "clone")

	// The user gives the writable layer up, and its rest is kept.
	c.Must("stop", "db")
	shortenFile(t, layer)
	wantFailure(c, "--new-disks writable-layer", "start", "db")
	c.Must("--yes", "vm", "start", "db", "--new-disks", "writable-layer")
	c.expectOutput(`^$`, "exec", "db", "ls", "/srv")
	c.AwaitOutput(cause, "disk", "list", "--orphaned")
	c.expectOutput(`db +writable-layer`, "disk", "list", "--orphaned")
	wantShortFile(t, layer)
}

func TestNewDisksStopsVMThatStillTriesToStart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("vm", "create", "web", "--memory", "64", "--process", "--", "/bin/sleep", "1000")
	vm, _ := c.VM("web")
	old := vm.Volumes[0]

	if err := os.RemoveAll(filepath.Join(c.Node(1).DataDir, "host", "volumes", old.Uid)); err != nil {
		t.Fatal(err)
	}
	c.Run("vm", "restart", "web", "--no-wait") // is refused if the host has reported the loss already
	c.AwaitOutput("DiskMissing", "events")

	c.Must("--yes", "vm", "start", "web", "--new-disks", old.OwnDisk)
	if vm, _ = c.VM("web"); vm.Volumes[0].Uid == old.Uid {
		t.Errorf("the VM still has %v", old)
	}
}
