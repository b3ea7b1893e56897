package e2e

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitSpace waits until 'system df' has a row for n1 with a type, its counts, and the beginning of its size.
func (c *Cluster) awaitSpace(row string) {
	c.t.Helper()
	c.AwaitOutput(row, "system", "df", "n1", "--format", "{{.Type}} {{.TotalCount}} {{.Active}} {{.Size}}")
}

func TestAdviceOfSystemDfFreesTheSpace(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	c.createRandomVolume("data")
	file := filepath.Join(t.TempDir(), "disk")
	putFile(t, file, string(randomMiB(3)))
	c.Must("image", "upload", file)
	uploaded := time.Now()

	c.awaitSpace("Volumes 1 0 2.")
	c.awaitSpace("Images 1 0 3.")
	c.expectOutput(`(?m)^n1 +Volumes +data +2\.\d MiB +no$`, "system", "df", "-v")
	c.Prints([]string{"n3 ", "State", "(100%)", "free.", "'blixard volume prune -a'"}, "system", "df")
	c.Prints([]string{"SPACE_KIND_VOLUMES", "reclaimable_bytes"}, "system", "df", "-o", "json")
	c.Fails(failure.ExitNotFound, []string{"n9"}, "system", "df", "n9")

	c.Must("volume", "prune", "-a", "-y")
	c.awaitSpace("Trash 1 0 2.")
	c.Must("disk", "purge", "-y", strings.TrimSpace(c.Must("disk", "list", "--trash", "-o", "name")))
	c.awaitSpace("Trash 0 0 0 B")

	t.Log("the other nodes are shown while one does not respond")
	c.Node(3).Lose()
	if r := c.Fails(failure.ExitPartial, []string{"n3"}, "system", "df"); !strings.Contains(r.out, "n2 ") {
		t.Error(r)
	}

	t.Log("a node keeps a file for half a minute after its upload, and then deletes it with its record")
	time.Sleep(time.Until(uploaded.Add(31 * time.Second)))
	c.Must("image", "delete", "disk")
	c.awaitSpace("Images 0 0 0 B")
}

func TestSystemDfShowsTheGarbageOfNix(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := newNixCluster(t)
	c.attach(startCluster(t, 1, func(o *options) { o.change = func(_ int, n *Node) { c.addNix(n) } }))
	file := filepath.Join(t.TempDir(), "garbage")
	putFile(t, file, string(randomMiB(5)))

	store := func() (usage *blixardv1.SpaceUsage) {
		node := orPanic(c.Client().API.Node.MeasureSpace(testContext(t), &blixardv1.MeasureSpaceRequest{})).Nodes[0]
		if node.Problem != "" {
			t.Fatal(node.Problem)
		}
		return node.Usage[blixardv1.SpaceKind_SPACE_KIND_NIX_STORE-1]
	}
	before := store()
	c.machine(c.Node(1)).run("nix-store", "--add", file)
	if after := store(); (after.ReclaimableBytes-before.ReclaimableBytes)>>20 != 5 {
		t.Errorf("5 MiB of garbage have changed {%v} to {%v}", before, after)
	}
}
