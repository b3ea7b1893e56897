package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// runDrill tries the backups of a cluster on a new spare node that can reach it, and returns that node's cluster and the
// report. All volumes and all VMs that can be isolated must come back, and the cluster must keep its quorum. flags are for the
// spare's daemon. The spare runs until the test ends, or until its deleteMachines.
func (c *Cluster) runDrill(sheet string, flags ...string) (spare *Cluster, report string) {
	c.t.Helper()
	spare = newCluster(c.t)
	spare.commandLimit = 15 * time.Minute
	spare.env = append(spare.env, "BLIXARD_TIMEOUT=15m")
	spare.Add(append([]string{"--disk", "102400"}, flags...)...).Start().Await()

	report = spare.Must("cluster", "restore", "--trial", sheet)
	if spare.Node(1).awaitStatus().Id == c.Leader().awaitStatus().Id || spare.presentCA() == c.presentCA() {
		c.t.Fatal("the trial has the id or the CA of the real cluster")
	}
	return spare, report
}

// keepAsking repeats a command until stop is called. Each answer must contain a text.
func (c *Cluster) keepAsking(want string, args ...string) (stop func()) {
	stopped := make(chan struct{})
	var asking sync.WaitGroup
	asking.Go(func() {
		for {
			if r := c.Run(args...); !strings.Contains(r.out, want) {
				c.t.Errorf("blixard %v does not print %q: %v", args, want, r)
			}
			select {
			case <-stopped:
				return
			case <-time.After(2 * time.Second):
			}
		}
	})

	stop = sync.OnceFunc(func() {
		close(stopped)
		asking.Wait()
	})
	c.t.Cleanup(stop)
	return stop
}

func TestDrillLeavesProductionAlone(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("db", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	hook := c.startWebhook()
	dir := filepath.Join(t.TempDir(), "shop")
	putFile(t, dir+"/password", "sesame")
	putFile(t, dir+"/compose.yaml", strings.NewReplacer("IMAGE", image, "PORT", fmt.Sprint(freePort(t))).Replace(shopWithChecks))
	c.Must("deploy", dir)
	c.createBootCounter("script")
	c.Must("exec", "db", "sh", "-c", "echo saved >/data/orders")
	repository, sheet := c.enableBackups()
	c.backUp() // also waits for the pruning
	c.Must("exec", "db", "sh", "-c", "echo later >/data/orders")
	files := describeTree(repository)
	alerts := hook.received()
	stopAsking := c.keepAsking("later", "exec", "db", "cat", "/data/orders")

	t.Log("a node of production is no place for a trial, and the real restore offers one")
	c.Fails(failure.ExitConflict, []string{"needs an empty data directory"}, c.Node(1).atSocket("cluster", "restore", "--trial", sheet)...)
	startEmptyMachine(t).Fails(failure.ExitUsage, []string{"with --trial"}, "cluster", "restore", sheet)

	spare, report := c.runDrill(sheet)
	t.Log(report)
	for _, want := range []string{"volume/shop_data: has its data", "vm/db: is healthy", "vm/web: is healthy", "vm/script: stays stopped", "2 VMs came back in "} {
		if !strings.Contains(report, want) {
			t.Errorf("the report lacks %q", want)
		}
	}

	checkTrial := func() {
		t.Helper()
		spare.AwaitOutput("saved\nsesame", "exec", "db", "cat", "/data/orders", "/run/secrets/password")
		refusals := [][]string{
			{"vm", "start", "script"},
			{"vm", "create", "later", "--process", "--", "/bin/true"},
			{"network", "create", "open"},
			{"address", "create", "192.0.2.50"},
			{"alert", "webhook", "http://127.0.0.1:9/token"},
			{"backup", "create"},
			{"backup", "sheet", filepath.Join(t.TempDir(), "sheet")},
			{"backup", "enable", repository, "--sheet", filepath.Join(t.TempDir(), "sheet")},
			{"cluster", "restore", "-y", sheet},
			{"cluster", "restore", "--trial", sheet},
		}
		for _, command := range refusals {
			spare.Fails(failure.ExitConflict, []string{"a trial restore"}, command...)
		}
		spare.Fails(failure.ExitConflict, []string{"internal"}, "vm", "update", "db", "-p", "8080:80")
	}
	checkTrial()

	t.Log("the trial stays one after a restart")
	spare.Node(1).Kill()
	spare.Node(1).Start().Await()
	checkTrial()
	spare.Prints([]string{"vm/db: is healthy", "vm/script: stays stopped"}, "cluster", "restore")
	spare.Prints([]string{"is a trial"}, "cluster", "status")
	spare.mustPrint([]string{"is a trial", "A trial makes no backups"}, "status")

	t.Log("a VM of the trial can get its backup again")
	spare.Must("backup", "restore", "-y", "vm/db")
	spare.AwaitOutput("saved", "exec", "db", "cat", "/data/orders")

	stopAsking()
	c.expectStarts("db 1/1, web 1/1", "db", "web")
	if now := describeTree(repository); now != files {
		t.Errorf("the repository has changed from\n%s\nto\n%s", files, now)
	}
	if now := hook.received(); now != alerts {
		t.Errorf("the webhook has got:\n%s", now)
	}
}

func TestTrialFailsIfDataDoNotComeBack(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.createRandomVolume("archive")
	c.createRandomVolume("scratch")
	c.Must("volume", "update", "scratch", "--backup", "off")
	repository, sheet := c.enableBackups()
	repair := damageLargestFile(repository)

	spare := startEmptyMachine(t)
	spare.env = append(spare.env, "BLIXARD_TIMEOUT=5m")
	r := spare.Fails(failure.ExitPartial, []string{"2 of 2"}, "cluster", "restore", "--trial", sheet)
	if !strings.Contains(r.out, "is damaged") || !strings.Contains(r.out, "volume/scratch: has no backup") {
		t.Errorf("the report lacks a cause: %v", r)
	}

	repair()
	spare.Must("cluster", "accept-disks", "--empty", "scratch", "-y")
	spare.AwaitOutput("1 volume and 0 VMs came back", "cluster", "restore")
}

// A real restore was taken for a drill. Its machine could not reach production at first.
func TestProductionSurvivesARestoreByMistake(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	hook := c.startWebhook()
	c.createRandomVolume("archive")
	c.Must("vm", "create", "pinned", "--require", "rack=old", "--no-wait", "--process", "--", "/bin/true")
	_, sheet := c.enableBackups()
	c.Node(1).Stop()

	mistake := startEmptyMachine(t)
	mistake.Prints([]string{"don't fit the present machines", "vm/pinned", "rack=old"}, "cluster", "restore", "-y", sheet)
	mistake.Prints([]string{"don't fit its machines (1)"}, "cluster", "status")
	mistake.awaitRestored()
	mistake.backUp()
	mistake.Prints([]string{"Backups are on schedule"}, "cluster", "status")

	c.Node(1).Start()
	hook.await(c, "Superseded: n1 shuts down its VMs")
	for _, way := range []string{"to keep this cluster", "'blixard cluster rejoin " + mistake.Node(1).Address + "'"} {
		if !strings.Contains(hook.received(), way) {
			t.Errorf("the alert lacks %q:\n%s", way, hook.received())
		}
	}

	t.Log("the admin keeps production")
	mistake.deleteMachines()
	marker := filepath.Join(c.Node(1).DataDir, "superseded")
	c.Eventually(time.Minute, "the status names the marker", func() error {
		if r := c.Run(c.Node(1).atSocket("cluster", "status")...); !strings.Contains(r.err, marker) {
			return errors.New(r.String())
		}
		return nil
	})
	orPanic(0, os.Remove(marker))
	c.Node(1).Stop()
	c.Node(1).Start().Await()
	c.AwaitReady()

	t.Log("the pruning waits for the admin")
	c.Run("backup", "create")
	c.AwaitOutput("BackupOtherWriter", "alert", "list")
	c.Must("backup", "resume-pruning", "-y")
	c.backUp()
	if alerts := c.Must("alert", "list"); strings.Contains(alerts, "BackupOtherWriter") {
		t.Errorf("the pruning still waits:\n%s", alerts)
	}
	c.Fails(failure.ExitConflict, []string{"no other cluster"}, "backup", "resume-pruning", "-y")
}
