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

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitInTrash returns the name of the newest entry for a disk in the trash.
func (c *Cluster) awaitInTrash(name string) (found string) {
	c.t.Helper()
	c.Eventually(time.Minute, name+" is in the trash", func() error {
		list, err := c.Client().API.Disk.ListOrphanedDisks(testContext(c.t), &blixardv1.ListOrphanedDisksRequest{Trash: true})
		for _, disk := range slices.Backward(list.GetDisks()) {
			if disk.Disk == name {
				found = disk.Id
				if len(disk.Copies) == 0 { // as in release 0.1.0
					found = disk.Node + "/" + disk.Id
				}
				return nil
			}
		}
		return fmt.Errorf("it has %v: %v", list.GetDisks(), err)
	})
	return found
}

// deployShopWithOrder deploys a service whose volume shop_data has a file. The result is its compose file, and a check of that file.
func (c *Cluster) deployShopWithOrder(image string) (compose string, wantOrder func()) {
	dir := filepath.Join(c.t.TempDir(), "shop")
	putFile(c.t, dir+"/compose.yaml", "services: {db: {image: "+image+", container_name: db, volumes: ['data:/data']}}\nvolumes: {data: {}}\n")
	putFile(c.t, dir+"/order", "one teapot")
	c.Must("deploy", dir)
	c.Must("cp", dir+"/order", "db:/data/order")

	return dir + "/compose.yaml", func() {
		c.t.Helper()
		file := filepath.Join(c.t.TempDir(), "order")
		c.Must("cp", "db:/data/order", file)
		if got := string(orPanic(os.ReadFile(file))); got != "one teapot" {
			c.t.Fatalf("the restored volume has the order %q", got)
		}
	}
}

func TestDeletedVolumeReturnsFromTrash(t *testing.T) {
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	compose, wantOrder := c.deployShopWithOrder(image)

	c.Must("-y", "compose", "-f", compose, "down", "-v")
	c.Must("disk", "restore", c.awaitInTrash("shop_data"))
	c.Must("deploy", "-f", compose)
	wantOrder()
	if !testtier.IsSlow() {
		return
	}

	// This time the user notices the mistake only after the next deploy.
	c.Must("-y", "compose", "-f", compose, "down", "-v")
	deleted := c.awaitInTrash("shop_data")
	c.Must("deploy", "-f", compose)
	c.Must("-y", "disk", "restore", deleted)
	wantOrder()
	c.Must("deploy", "-f", compose, "--dry-run", "--exit-code")
}

func TestDirectoryReturnsFromTrashIntoVMOnAnotherHost(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	dir := writeCounter(t, "")
	c.Must("deploy", "-y", dir)
	c.awaitOutput(`start 1\s*$`, "logs", "--no-saved", "db")
	c.Must("restart", "db")
	c.awaitOutput(`start 2\s*$`, "logs", "--no-saved", "db")
	c.Must("node", "cordon", c.HostOf("db").Name)
	c.Must("project", "delete", "-y", "--volumes", dir)

	deleted := c.awaitInTrash("directory")
	c.Fails(failure.ExitNotFound, []string{"deploy or create the VM again"}, "disk", "restore", deleted)

	c.Must("deploy", "-y", dir)
	c.Must("-y", "disk", "restore", deleted)
	c.awaitOutput(`start 3\s*$`, "logs", "--no-saved", "db")
	c.AwaitOutput("db", "disk", "list", "--orphaned")
	c.Must("deploy", dir, "--dry-run", "--exit-code")
}

func TestDiskReturnsFromTrashIntoFlakeVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	c := startNixCluster(t, 1)
	create := []string{"--timeout", "300s", "vm", "create", "roamer", "--network", "none", "--flake", c.flakeWithImage(64, "", countingLines(t)...)}
	c.Must(create...)
	counted := c.awaitNumber("roamer", "tick", 100)
	c.Must("vm", "delete", "roamer")
	deleted := c.awaitInTrash("data.img")

	c.Must(create...)
	c.awaitNumber("roamer", "has counted to", 0)
	c.Must("vm", "stop", "roamer")
	if ticks := c.numbersAfter("roamer", "tick"); len(ticks) >= counted {
		t.Fatalf("the new disk has counted as far as the old one, to %d", len(ticks))
	}

	c.Must("-y", "disk", "restore", deleted)
	c.Must("--timeout", "300s", "vm", "start", "roamer")
	if found := c.awaitNumber("roamer", "has counted to", 1); found < counted {
		t.Errorf("the guest has found %d on its disk, want at least %d", found, counted)
	}
}

func TestVolumeThatABugHasDeletedReturnsFromTrash(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	faulty := buildFaultyProgram(t, faultyDeletion)
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	_, wantOrder := c.deployShopWithOrder(image)

	node := c.HostOf("db")
	sound := node.Program
	c.upgrade(node, faulty)
	c.Must("stop", "db")
	deleted := c.awaitInTrash("shop_data")

	c.upgrade(node, sound)
	c.Must("-y", "disk", "restore", deleted)
	c.Must("start", "db")
	wantOrder()
}

func TestTrashFollowsItsSettingAndPurgeAndIsForAdmins(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	mustDelete := func(args ...string) {
		t.Helper()
		r := c.Run(args...)
		wantsTrash := !slices.Contains(args, "--purge")
		if r.code != 0 || strings.Contains(r.err, "'blixard disk list --trash'") != wantsTrash {
			t.Fatalf("%q must succeed, and mention the trash only without --purge: %v", args, r)
		}
	}

	// Without --purge, the volume and both writable layers would be in the list below.
	compose, _ := c.deployShopWithOrder(image)
	mustDelete("-y", "vm", "delete", "db", "--purge")
	c.Must("deploy", "-f", compose)
	c.Fails(failure.ExitUsage, []string{"--purge requires"}, "deploy", "-f", compose, "--purge")
	mustDelete("-y", "compose", "-f", compose, "down", "-v", "--purge")

	for _, name := range []string{"purged", "kept", "brief"} {
		c.Must("volume", "create", name, "--size", "64MiB", "--node", "n1")
	}
	mustDelete("volume", "delete", "purged", "--purge")
	mustDelete("volume", "delete", "kept")
	c.Must("cluster", "settings", "update", "--trash-requested", "10s")
	c.Must("volume", "delete", "brief")

	kept := c.awaitInTrash("kept")
	c.Eventually(time.Minute, "only one volume is left in the trash", func() error {
		if names := strings.TrimSpace(c.Must("disk", "list", "--trash", "-o", "name")); names != kept {
			return fmt.Errorf("it has %q", names)
		}
		return nil
	})
	c.expectOutput(`^$`, "disk", "list", "--orphaned", "-o", "name")

	editor := c.newLogin(t, "ed", "editor")
	editor.Must("volume", "create", "own", "--size", "64MiB")
	editor.Fails(failure.ExitDenied, nil, "disk", "restore", kept, "loot")
	editor.Fails(failure.ExitDenied, nil, "disk", "restore", "-y", kept, "own")
	editor.Fails(failure.ExitDenied, nil, "disk", "purge", "-y", kept)
}

func TestDeployWaitsForADeletion(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)

	// The program ignores its stop signal, so the deletion lasts for the whole grace time.
	compose := filepath.Join(t.TempDir(), "shop", "compose.yaml")
	putFile(t, compose, "services: {db: {image: "+image+", container_name: db, stop_signal: SIGWINCH, stop_grace_period: 20s}}\n")
	c.Must("deploy", "-f", compose)
	orPanic(c.Client().API.VM.DeleteVM(testContext(t), &blixardv1.DeleteVMRequest{Name: "db"}))

	c.Prints([]string{"Waiting, because the VM db is being deleted"}, "deploy", "-f", compose)
	c.Prints([]string{"ephemeral"}, "disk", "list")
}
