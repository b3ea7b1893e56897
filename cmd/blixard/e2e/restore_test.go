package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/testtier"
)

// Two of three servers are lost. The third restores the cluster in place from its own copy, and one
// lost machine rejoins with its disk. No VM runs twice. All VMs restart, but only after the leases
// of the first generation have certainly expired.
func TestClusterRestoreWaitsForOldLeases(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, func(o *options) {
		shortLease(o)
		o.settings.LongLeaseMs, o.settings.MaxVmLeaseMs = 10_000, 10_000
	})
	n1, n3 := c.Node(1), c.Node(3)
	here, there := c.createOnNode(3, "here"), c.createOnNode(1, "there")
	file := filepath.Join(c.dir, "backup")
	if out := c.Must("cluster", "backup", file); !strings.Contains(out, "generation 1") || !strings.Contains(out, "2 VMs on 3 nodes") {
		t.Errorf("backup says:\n%s", out)
	}
	c.Fails(failure.ExitUsage, []string{"needs a confirmation", "no server of ", "not raised after the backup", "only one host", "--hosts-off"}, "cluster", "restore", file)
	c.Fails(failure.ExitUsage, []string{"needs a confirmation", "no server of ", "would run twice"}, "cluster", "restore", "--hosts-off", file)
	// An existing backup is overwritten only with -y.
	c.Fails(failure.ExitConflict, []string{file + " exists", "overwrite the file with -y"}, "cluster", "backup", file)
	c.Fails(failure.ExitUsage, []string{c.dir + " is a directory", filepath.Join(c.dir, "cluster.backup")}, "cluster", "backup", c.dir)
	c.Fails(failure.ExitError, []string{"cannot write ", "name a file in a directory"}, "cluster", "backup", filepath.Join(c.dir, "no", "where"))
	c.Must("cluster", "backup", "-y", file)
	c.Fails(failure.ExitConflict, []string{"still running", "n2 responds", "stop all of its servers"}, "cluster", "restore", "-y", file)
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	cut := filepath.Join(c.dir, "cut")
	if err := os.WriteFile(cut, whole[:len(whole)-1], 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{"not a complete backup"}, "cluster", "restore", "-y", cut)

	// This VM is newer than the backup, so only a --stale backup after the loss includes it.
	c.Must(c.createWitness("late", "--on-host-loss", "replace")...)
	late, _ := c.VM("late")
	c.awaitBeat(late.GetUid(), 1)
	n1.Lose()
	c.Node(2).Lose()
	c.Fails(failure.ExitNoQuorum, nil, "--timeout", "3s", "cluster", "backup", "-y", file)
	c.Must("cluster", "backup", "-y", "--stale", file)
	begin := sinceBoot()
	out := c.Must("cluster", "restore", "-y", file)
	for _, want := range []string{"starts generation ", "3 VMs", "so they start in", "cluster rejoin"} {
		if !strings.Contains(out, want) {
			t.Errorf("restore does not say %q:\n%s", want, out)
		}
	}
	c.Fails(failure.ExitConflict, []string{"and the backup has generation 1"}, "cluster", "restore", "-y", file)
	if out := c.Must("vm", "explain", "late"); !strings.Contains(out, "was restored from a backup") {
		t.Errorf("explain: %s", out)
	}

	n1.Start().Await()
	r := runAndCapture(t, c.commandAt(n1, "cluster", "rejoin", n3.Address), "")
	if r.code != 0 || !strings.Contains(r.out, ", as n1") {
		t.Errorf("rejoin: %v", r)
	}
	window := 87 * time.Second // the long lease of 10 s, with the largest kill time and clock drift
	for _, vm := range []*logv1.VM{here, there, late} {
		c.Await(vm.GetName(), window+time.Minute, "runs again", func(v *logv1.VM, node string) bool {
			return v.GetUid() == vm.GetUid() && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && node != "n2"
		})
		c.awaitBeat(vm.GetUid(), 2)
		after := c.instancesOf(vm.GetUid())[1].first - begin
		t.Logf("%s runs again %s after the restore; the window is %s", vm.GetName(), after, window)
		if after < window {
			t.Errorf("%s runs again before the window has passed", vm.GetName())
		}
	}
	c.Eventually(30*time.Second, "two servers vote", func() error {
		s, err := n3.Status()
		if err == nil && strings.Contains(s.GetStatus().GetMessage(), "quorum of 2 servers") {
			return nil
		}
		return fmt.Errorf("%v: %s", err, s.GetStatus().GetMessage())
	})
	// The restored cluster works normally.
	c.Must("cluster", "remove", "-y", "--lost", "n2")
	c.Must(createTicker("new")...)
}

// After a restore without --hosts-off, VMs would wait for the long lease of an hour. 'cluster
// confirm-off' ends the wait, but does not cover a machine that responds.
func TestConfirmOffEndsRestoreWait(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	n1, n3 := c.Node(1), c.Node(3)
	here, there := c.createOnNode(3, "here"), c.createOnNode(1, "there")
	c.Fails(failure.ExitConflict, []string{"no VM waits"}, "cluster", "confirm-off", "-y")
	file := filepath.Join(c.dir, "backup")
	c.Must("cluster", "backup", file)
	n1.Lose()
	c.Node(2).Lose()
	c.Must("cluster", "restore", "-y", file)
	for _, args := range [][]string{{"cluster", "status"}, {"vm", "explain", "here"}, {"vm", "explain", "there"}} {
		if out := c.Must(args...); !strings.Contains(out, "cluster confirm-off") {
			t.Errorf("%v: %s", args, out)
		}
	}
	for _, name := range []string{"here", "there"} {
		if vm, _ := c.VM(name); vm.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING {
			t.Errorf("%s is shown as running, which nobody knows", name)
		}
	}
	n1.Start().Await()
	c.Eventually(30*time.Second, "n1 is found to be on", func() error {
		r := runAndCapture(t, c.commandAt(n3, "cluster", "confirm-off", "-y"), "")
		if r.code == failure.ExitConflict && strings.Contains(r.err, "n1 responds") && strings.Contains(r.err, "cluster rejoin") {
			return nil
		}
		return errors.New(r.String())
	})
	if r := runAndCapture(t, c.commandAt(n1, "cluster", "rejoin", n3.Address), ""); r.code != 0 {
		t.Fatal(r)
	}
	c.Fails(failure.ExitUsage, []string{"n2", "must be off", "confirmation"}, "cluster", "confirm-off")
	c.Eventually(30*time.Second, "it is confirmed", func() error { // the set of responding nodes may change during the command
		if r := runAndCapture(t, c.commandAt(n3, "cluster", "confirm-off", "-y"), ""); r.code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	for _, vm := range []*logv1.VM{here, there} {
		c.Await(vm.GetName(), 90*time.Second, "runs again", func(v *logv1.VM, node string) bool {
			return v.GetUid() == vm.GetUid() && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && node != "n2"
		})
	}
}

// commandAt returns a command that contacts only one node.
func (c *Cluster) commandAt(n *Node, args ...string) *exec.Cmd {
	return c.Command(testContext(c.t), append([]string{"--server", n.Address}, args...)...)
}

// After a restore, a host in the backup rejoins. A newer host joins as a new node, and the disks of
// its VMs are orphaned instead of deleted.
func TestRestoreKeepsDisksOfUnknownHosts(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, func(o *options) {
		o.flags = func(i int) []string {
			if i == 2 {
				return []string{"--role", "host"}
			}
			return nil
		}
	})
	file := filepath.Join(c.dir, "backup")
	c.Must("cluster", "backup", file)
	late := c.Add("--role", "host").Start()
	late.Join(c.Node(1))
	c.AwaitReady()
	c.Must("node", "cordon", "n1")
	c.Must("node", "cordon", "n2")
	c.Must("vm", "create", "web", "--process", "--", "/bin/sh", "-c", "echo content >data; exec sleep 1000000")
	c.Await("web", 60*time.Second, "runs on the new host", func(v *logv1.VM, node string) bool {
		return v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && node == late.Name
	})

	late.Kill()
	c.Must("cluster", "restore", "-y", file)
	late.Start().Await()
	rejoin := &blixardv1.RejoinClusterRequest{Server: c.Node(1).Address}
	if r, err := c.Node(2).Local().API.Cluster.RejoinCluster(testContext(t), rejoin); err != nil || r.GetStatus().GetNode() != "n2" {
		t.Errorf("a host that the backup knows: %v, %v", r, err)
	}
	_, err := late.Local().API.Cluster.RejoinCluster(testContext(t), rejoin)
	if detail, _ := apierr.Refused(err); !strings.Contains(detail.GetAdvice(), "blixard node invite") {
		t.Errorf("rejoin: %v, %v", err, detail)
	}
	join := []string{"--server", late.Socket(), "cluster", "join", c.withoutNode(late).invite()}
	c.Fails(failure.ExitConflict, []string{"still runs VMs", "'blixard shutdown'"}, join...)
	c.Must("shutdown", "--data-dir", late.DataDir, "--run-dir", late.RunDir)
	c.Must(join...)
	c.Eventually(90*time.Second, "the directory of the VM is orphaned", func() error {
		r, err := c.Client().API.Disk.ListOrphanedDisks(testContext(t), &blixardv1.ListOrphanedDisksRequest{})
		if err != nil {
			return err
		}
		for _, d := range r.GetDisks() {
			if data, err := os.ReadFile(filepath.Join(d.GetPath(), "data")); err == nil && string(data) == "content\n" && d.GetVm() == "web" {
				return nil
			}
		}
		return fmt.Errorf("orphaned: %v", r.GetDisks())
	})
}

// The VM has a lease of an hour, and the restored cluster has no command that could stop it.
func TestConfirmationEndsVMThatTheBackupLacks(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1, shortLease)
	c.Must("cluster", "settings", "set", "--long-lease", "1h")
	host := c.Add("--role", "host").Start()
	host.Join(c.Node(1))
	c.AwaitReady()
	file := filepath.Join(c.dir, "backup")
	c.Must("node", "cordon", "n1")
	c.Must("cluster", "backup", file)
	c.Must("vm", "create", "late", "--process", "--", "/bin/sleep", "1000000")

	c.Must("cluster", "restore", "-y", file)
	c.Must("--server", host.Socket(), "cluster", "rejoin", c.Node(1).Address)
	c.Must("cluster", "confirm-off", "-y")
	c.Eventually(90*time.Second, "the wait ends", func() error {
		if events := c.Must("events"); !strings.Contains(events, "ClusterSettled") || strings.Contains(events, "HostOff") {
			return errors.New(events)
		}
		return nil
	})
}
