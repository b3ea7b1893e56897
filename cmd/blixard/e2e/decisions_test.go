package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// A plantedBug gives a file of core/cluster other code in some places.
type plantedBug struct {
	file         string
	replacements map[string]string
}

// With faultyPlacement, the scheduler prefers its second choice, and the placement of the VM "bad" panics.
var faultyPlacement = plantedBug{"placement.go", map[string]string{
	"	return schedule.Choose(all, &need)\n": `	first, _, _ := schedule.Choose(all, &need)
	if id, kind, ok := schedule.Choose(hostsOpenTo(vm, s.emptiestFirst(&need), first), &need); ok {
		return id, kind, true
	}
	return schedule.Choose(all, &need)
`,
	"	record.Reserve(node, vm.Placement)\n": `	if vm.Name == "bad" {
		panic("planted")
	}
	record.Reserve(node, vm.Placement)
`,
}}

// faultyDeletion deletes the volume shop_data. The leader's invariants would discard a decision that deletes a volume
// in use, so this bug is in what the host is told.
var faultyDeletion = plantedBug{"volume_desired.go", map[string]string{
	"volume.IsDeleting(),\n": `volume.IsDeleting() || volume.Name == "shop_data",` + "\n",
}}

// plant returns the path of the bug's file, and its source with the bug.
func (bug plantedBug) plant(t *testing.T) (path, source string) {
	path = orPanic(filepath.Abs("../../../core/cluster/" + bug.file))
	source = string(orPanic(os.ReadFile(path)))
	for code, faulty := range bug.replacements {
		if strings.Count(source, code) != 1 {
			t.Fatalf("%s must have %q once", path, code)
		}
		source = strings.Replace(source, code, faulty, 1)
	}
	return path, source
}

// Only slow tests build these bugs, so a change of the code around one would otherwise be noticed weeks later.
func TestPlantedBugsFitTheSource(t *testing.T) {
	faultyPlacement.plant(t)
	faultyDeletion.plant(t)
}

// buildFaultyProgram returns the path of a blixard with a bug.
func buildFaultyProgram(t *testing.T, bug plantedBug) string {
	dir := t.TempDir()
	original, source := bug.plant(t)

	changed := filepath.Join(dir, bug.file)
	overlay := filepath.Join(dir, "overlay.json")
	putFile(t, changed, source)
	putFile(t, overlay, string(orPanic(json.Marshal(map[string]any{"Replace": map[string]string{original: changed}}))))

	// The users of VMs must reach the programs, which they can't below t.TempDir.
	programs := orPanic(os.MkdirTemp(bin, "faulty-"))
	orPanic(0, os.Chmod(programs, 0o755))
	orPanic(0, buildPrograms(programs, []string{"-overlay", overlay}))
	return filepath.Join(programs, "blixard")
}

// upgrade restarts a node with another program, as a package does.
func (c *Cluster) upgrade(n *Node, program string) {
	n.Stop()
	n.Program = program
	n.Start().Await()
	c.AwaitReady()
}

func TestFaultyBuild(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	faulty := buildFaultyProgram(t, faultyPlacement)
	allFaulty := func(o *options) { o.change = func(_ int, n *Node) { n.Program = faulty } }

	t.Run("servers with two schedulers agree", func(t *testing.T) {
		c := startCluster(t, 3)
		for i, upgraded := range c.nodes {
			c.upgrade(upgraded, faulty)
			name := fmt.Sprint("vm", i)
			c.Must(c.createWitness(name)...)
			vm, host := c.VM(name)
			c.awaitBeat(vm.Uid, 1)

			for _, n := range c.nodes {
				c.Eventually(30*time.Second, n.Name+" has the host of "+name, func() error {
					local, err := n.Client().API.VM.GetVM(testContext(t), &blixardv1.GetVMRequest{Name: name, Stale: true})
					if got := local.GetStatus().GetNode(); err != nil || got != host {
						return fmt.Errorf("it has %q, want %s: %v", got, host, err)
					}
					return nil
				})
			}
		}
		if instances := c.instancesOf(""); len(instances) != len(c.nodes) {
			t.Errorf("the VMs have had these instances: %v", instances)
		}
	})

	t.Run("a panic refuses one create", func(t *testing.T) {
		c := startCluster(t, 3, allFaulty)
		c.hasPlantedBug = true
		web := c.createOnNode(1, "web")

		t.Log(c.Fails(failure.ExitError, []string{"a bug in Blixard", "planted (cluster/placement.go:"}, c.createWitness("bad")...))
		t.Log(c.AwaitOutput("DecisionFailed", "alert", "list"))

		c.Eventually(time.Minute, "a server logs the bug", func() error {
			if bugs := c.nodes[0].LoggedBugs(); len(bugs) == 0 {
				return errors.New("its log has none")
			}
			return nil
		})

		// Each server replays its log.
		for _, n := range c.nodes {
			c.upgrade(n, faulty)
		}
		c.Must(c.createWitness("good")...)
		if instances := c.instancesOf(web.Uid); len(instances) != 1 || !c.isBeating(web.Uid) {
			t.Errorf("web has had these instances: %v", instances)
		}
	})

	t.Run("a VM fails over beside one whose placement panics", func(t *testing.T) {
		c := startCluster(t, 3, allFaulty, shortLease)
		c.hasPlantedBug = true
		lost := c.Node(c.otherIndex(c.Leader()))
		web := c.createOnNode(c.indexOf(lost), "web")

		for _, n := range c.nodes {
			c.Must("node", "cordon", n.Name)
		}
		c.Must(c.createWitness("bad", "--no-wait")...)
		for _, n := range c.nodes {
			c.Must("node", "uncordon", n.Name)
		}
		t.Log(c.AwaitOutput("the task 'placement' of the VM bad is set aside", "alert", "list"))

		lost.Lose()
		rest := c.withoutNode(lost)
		rest.Await("web", time.Minute, "runs elsewhere", runsElsewhereThan(lost))
		c.awaitBeat(web.Uid, 2)
		t.Log(rest.AwaitOutput("set aside", "vm", "get", "bad"))

		// The repair reaches the running cluster.
		repaired := filepath.Join(bin, "blixard")
		c.upgrade(lost, repaired)
		for _, n := range c.nodes {
			if n != lost {
				c.upgrade(n, repaired)
			}
		}
		bad, _ := c.VM("bad")
		c.awaitBeat(bad.Uid, 1)
	})
}
