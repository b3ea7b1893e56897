package e2e

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// A drain moves each VM once, even if the leader is killed. VMs that stay on their host keep
// running, or stop with --stop-local. An uncordoned node accepts VMs again.
func TestDrainSurvivesLeaderCrash(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	c.Must("node", "cordon", "n2", "n3")
	c.Must("node", "label", "n1", "only=here")
	moves := []string{"a", "b", "c", "d", "e"}
	for _, name := range append(moves, "keep") {
		more := []string{"--on-host-loss", "replace"}
		if name == "keep" {
			more = []string{"--on-host-loss", "wait", "--require", "only=here"}
		}
		c.Must(createTicker(name, more...)...)
	}
	c.Must("node", "uncordon", "n2", "n3")

	dry := c.Must("node", "drain", "n1", "--dry-run")
	for _, name := range moves {
		if !strings.Contains(dry, name+"      n1     next    n") {
			t.Errorf("the dry run says nothing of where %s goes:\n%s", name, dry)
		}
	}
	if !strings.Contains(dry, "keep   n1     stays ") {
		t.Errorf("the dry run says nothing of what stays:\n%s", dry)
	}
	if out := c.Must("node", "get", "n1"); strings.Contains(out, "Drain") {
		t.Errorf("a dry run drains:\n%s", out)
	}

	// The command that starts the drain is interrupted, and a new leader completes the drain.
	cancelled, cancel := context.WithCancel(testContext(t))
	defer cancel()
	cmd := c.Command(cancelled, "node", "drain", "--yes", "n1", "--parallel", "1")
	var says strings.Builder
	cmd.Stderr = &says
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	draining := func() (d *blixardv1.NodeDrain) {
		c.Eventually(20*time.Second, "an answer about n1", func() error {
			r, err := c.Client().API.Node.GetNode(testContext(t), &blixardv1.GetNodeRequest{Name: "n1"})
			if err != nil {
				return err
			}
			d = r.GetSpec().GetDrain()
			return nil
		})
		return d
	}
	c.Eventually(20*time.Second, "the drain begins", func() error {
		if draining() == nil {
			return fmt.Errorf("not yet")
		}
		return nil
	})
	cmd.Process.Signal(syscall.SIGINT)
	cmd.Wait()
	// The signal arrives before or after the command has its answer.
	if cmd.ProcessState.ExitCode() != failure.ExitInterrupted || !strings.Contains(says.String(), "interrupted; the cluster ") {
		t.Errorf("interrupted: exit %d\n%s", cmd.ProcessState.ExitCode(), says.String())
	}
	leader := c.Leader()
	leader.Kill()
	leader.Start().Await()

	r := c.Fails(failure.ExitPartial, []string{"n1 still runs keep", "--stop-local"}, "node", "drain", "--yes", "n1")
	if !strings.Contains(r.out, "5 of 5 VMs moved") || !strings.Contains(r.out, "Drained") {
		t.Errorf("drained, it says:\n%s", r.out)
	}
	for _, name := range moves {
		c.Await(name, 60*time.Second, "runs elsewhere", func(v *logv1.VM, node string) bool {
			return node != "n1" && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
		})
	}
	keep, node := c.VM("keep")
	if len(c.Named("n1").RunningVMs()) != 1 || node != "n1" || keep.GetStatus().GetAttempt() != 1 {
		t.Errorf("keep was disturbed: %v", keep)
	}
	events := c.Must("events")
	for _, want := range []string{"NodeDraining", "VMMoving", "NodeDrained"} {
		if !strings.Contains(events, want) {
			t.Errorf("there is no event %s:\n%s", want, events)
		}
	}

	// A repeated drain emits no second event.
	if again := c.Must("events"); strings.Count(again, "NodeDrained") != 1 {
		t.Errorf("one drain has ended, and the events are\n%s", again)
	}
	c.Fails(failure.ExitPartial, nil, "node", "drain", "--yes", "n1")
	if again := c.Must("events"); strings.Count(again, "NodeDrained") != 1 {
		t.Errorf("asked for twice, its end is told of twice:\n%s", again)
	}

	c.Must("node", "drain", "--yes", "n1", "--stop-local")
	if n := len(c.Named("n1").RunningVMs()); n != 0 {
		t.Errorf("%d VMs run on a drained node", n)
	}
	c.Fails(failure.ExitConflict, []string{"keep does not start", "node uncordon n1"}, "vm", "start", "keep")
	if out := c.Must("node", "get", "n1"); !strings.Contains(out, "keep: the disks keep the VM on its host, and it is stopped") {
		t.Errorf("node get:\n%s", out)
	}

	c.Must("node", "uncordon", "n1")
	c.Await("keep", 30*time.Second, "runs again", func(v *logv1.VM, node string) bool {
		return node == "n1" && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	time.Sleep(time.Second)
	for _, name := range moves {
		if _, node := c.VM(name); node == "n1" {
			t.Errorf("%s was moved back", name)
		}
	}
	c.Must(createTicker("fresh", "--on-host-loss", "replace")...)
	if _, node := c.VM("fresh"); node != "n1" {
		t.Errorf("the emptiest host is n1, and a new VM goes to %s", node)
	}
	c.Fails(failure.ExitNotFound, []string{`no node named "n9"`}, "node", "drain", "--yes", "n9")
}

// A VM that no other host can take continues to run, and moves as soon as one can. The command does
// not wait for that: it ends with the list.
func TestDrainEndsWhenNothingCanMove(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	big := func(name string) {
		c.Must("vm", "create", name, "--memory", "3000", "--on-host-loss", "replace", "--process", "--", "/bin/sleep", "1000")
	}
	big("a")
	host := c.HostOf("a").Name
	big("b")
	vm, _ := c.VM("a")
	pid := c.Named(host).PIDOf(vm)
	c.Fails(failure.ExitPartial, []string{host + " still runs a", "no other host can run a", "has 1096 MiB of free memory, and 3000 MiB are needed", "node uncordon " + host}, "node", "drain", "--yes", host)
	if out := c.Must("node", "get", host); !strings.Contains(out, "has 1096 MiB of free memory, and 3000 MiB are needed") || !strings.Contains(out, "Draining") {
		t.Errorf("node get:\n%s", out)
	}
	if c.Named(host).PIDOf(vm) != pid {
		t.Error("what can go nowhere was disturbed")
	}
	c.Must("vm", "delete", "b")
	c.Await("a", 60*time.Second, "runs elsewhere", func(v *logv1.VM, node string) bool {
		return node != host && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	if running := c.Named(host).RunningVMs(); len(running) != 0 {
		t.Errorf("%v still run there", slices.Sorted(maps.Keys(running)))
	}
}

// Nodes that are drained together are planned together, so no VM moves from one of them to another.
func TestDrainOfSeveralNodesMovesVMsOnce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must("node", "cordon", "n3")
	for _, name := range []string{"a", "b", "c", "d"} {
		c.Must(createTicker(name, "--on-host-loss", "replace")...)
	}
	c.Must("node", "uncordon", "n3")
	dry := c.Must("node", "drain", "n1", "n2", "--dry-run")
	if strings.Count(dry, "FROM") != 1 || strings.Count(dry, "next   n3") != 4 || !strings.Contains(dry, "n2     next") {
		t.Errorf("the dry run of two:\n%s", dry)
	}
	c.Fails(failure.ExitNotFound, []string{`no node named "n9"`}, "node", "drain", "n1", "n9", "--dry-run")
	c.Fails(failure.ExitUsage, []string{"--parallel 0 is out of range"}, "node", "drain", "--yes", "n1", "--parallel", "0")

	out := c.Must("node", "drain", "--yes", "n2", "n1", "n2")
	if strings.Count(out, "2 of 2 VMs moved") != 2 {
		t.Errorf("two nodes were drained:\n%s", out)
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		if _, node := c.VM(name); node != "n3" {
			t.Errorf("%s is on %s", name, node)
		}
	}
	if events := c.Must("events"); strings.Count(events, "VMMoving") != 4 {
		t.Errorf("four VMs had to move, each once:\n%s", events)
	}

	// The VMs of the last node have no target, and the output lists them.
	r := c.Fails(failure.ExitPartial, []string{"n3 still runs a, b, c, d"}, "node", "drain", "--yes", "n3")
	if !strings.Contains(r.out, "0 of 4 VMs moved; no other host for a, b, c, d") {
		t.Errorf("what is left is not listed: %s", r.out)
	}
	r = c.Run("node", "drain", "--yes", "n1", "n3")
	if r.code != failure.ExitPartial || !strings.Contains(r.out, "Drained") || !strings.Contains(r.err, "n3 still runs a, b, c, d") {
		t.Errorf("one of two is empty: %v", r)
	}
}

// A drain changes nothing until its user has agreed to the restarts. A VM with data then takes them along.
func TestDrainRestartsAfterOneConsent(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.Must("node", "cordon", "n2")
	c.Must(createTicker("web")...)
	c.Must(createTicker("db", "--on-host-loss", "wait")...)
	c.Must("node", "uncordon", "n2")
	dataFile := func() string {
		vm, _ := c.VM("db")
		return filepath.Join(c.HostOf("db").DataDir, "host", "vms", vm.Uid, "vm", "data")
	}
	putFile(t, dataFile(), "rows")

	c.Fails(failure.ExitError, []string{
		"The drain restarts 2 VMs",
		"web: the VM would be stopped, and started on n2; the VM can't move while running: ",
		"db: the VM would be stopped while its disks are copied, and started on n2",
		"nothing was changed",
	}, "node", "drain", "n1")
	if out := c.Must("node", "list"); strings.Contains(out, "Drain") || strings.Contains(out, "Cordoned") {
		t.Errorf("without consent, the nodes are\n%s", out)
	}

	c.expectOutput("2 of 2 VMs moved", "node", "drain", "--yes", "n1")
	for _, name := range []string{"web", "db"} {
		c.Await(name, time.Minute, "runs on n2", func(vm *logv1.VM, node string) bool {
			return node == "n2" && vm.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
		})
	}
	if data, err := os.ReadFile(dataFile()); string(data) != "rows" {
		t.Errorf("db has %q: %v", data, err)
	}
}
