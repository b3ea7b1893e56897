package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/vmm/testtier"
)

const nextVersion = "next-version"

var raiseClusterVersion = []string{"cluster", "settings", "update", "--cluster-version", fmt.Sprint(record.MaxClusterVersion + 1)}

// nextBuild returns a directory with the programs of this source, changed only to support the next cluster version.
var nextBuild = sync.OnceValue(func() string {
	dir := filepath.Join(bin, "next")
	source := orPanic(filepath.Abs("../../../core/record/settings.go"))
	orPanic(0, os.Mkdir(dir, 0o755))
	declare := func(version int) string { return fmt.Sprintf("\nconst MaxClusterVersion = %d\n", version) }
	before, after, found := strings.Cut(string(orPanic(os.ReadFile(source))), declare(record.MaxClusterVersion))
	if !found {
		panic(source + " does not declare the cluster version")
	}
	orPanic(0, os.WriteFile(dir+"/policy.go", []byte(before+declare(record.MaxClusterVersion+1)+after), 0o600))
	overlay := map[string]any{"Replace": map[string]string{source: dir + "/policy.go"}}
	orPanic(0, os.WriteFile(dir+"/overlay.json", orPanic(json.Marshal(overlay)), 0o600))
	const program = "github.com/blixard/blixard/cmd/blixard"
	build := exec.Command("go", "build", "-overlay", dir+"/overlay.json", "-ldflags", "-X "+program+"/version.linked="+nextVersion, "-o", dir+"/", program)
	if out, err := build.CombinedOutput(); err != nil {
		panic(fmt.Sprintf("%v\n%s", err, out))
	}
	return dir // the shim and the agent don't depend on the cluster version
})

// upgrade installs the next build on some machines, one after another.
func (bed *testbed) upgrade(names ...string) {
	for _, name := range names {
		bed.On(name).Install(nextBuild())
		bed.On(name).Must("node", "restart")
		bed.On("n1").AwaitReady(len(bed.machines))
	}
}

// The steps are those of docs/guides/upgrade.md, whose own run has only one version.
func TestUpgradeToNextClusterVersionKeepsVMsRunning(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	nextBuild()
	n1 := bed.startCluster(3)
	n1.Must("cluster", "settings", "update", "--lease", "2m") // a busy machine restarts a daemon slowly
	n1.createOn("n2", createCounter("db")...)
	n1.Must("cluster", "save-state", "before.backup")
	if strings.Contains(n1.Must("node", "list", "-o", "wide"), nextVersion) {
		t.Error("a node has the next version already")
	}

	// A node can go back until the cluster version has risen.
	bed.upgrade("n1")
	n1.Install(bin)
	n1.Must("node", "restart")
	n1.Must(createTicker("after-downgrade")...)

	for _, name := range []string{"n1", "n2", "n3"} {
		n1.Fails(failure.ExitConflict, []string{name + " supports only"}, raiseClusterVersion...)
		bed.upgrade(name)
		n1.Must(createTicker("with-" + name)...)
	}
	n1.Eventually(bootTimeout, "each node has the next version", func() error {
		if out := n1.Must("node", "list", "-o", "wide"); strings.Count(out, nextVersion) != 3 {
			return fmt.Errorf("%s", out)
		}
		return nil
	})

	// That is also true after the last node's upgrade.
	bed.On("n2").Install(bin)
	bed.On("n2").Must("node", "restart")
	n1.createOn("n2", createTicker("after-late-downgrade")...)
	bed.upgrade("n2")
	n1.Must(raiseClusterVersion...)
	n1.AwaitOutput("ClusterVersionRaised", "events")

	if out := n1.Must("logs", "--no-saved", "db"); strings.Contains(out, "start 2") {
		t.Errorf("the upgrade has restarted a VM:\n%s", out)
	}
}

func TestOldVersionRestoresEarlierBackup(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	nextBuild()
	n1 := bed.startCluster(3)
	for _, host := range []string{"n1", "n2"} {
		n1.createOn(host, createCounter("on-"+host)...)
	}

	// This guest still runs when its host rejoins.
	guestFiles(t)
	create := pushGuest(n1.Cluster)
	n1.Must("volume", "create", "data", "--size", "8")
	n1.createOn("n3", create("guest", "--volume", "data", "--cmdline", "blixard.note=data")...)
	n1.awaitTick("guest", 1)
	note := "uid=" + n1.uidOf("guest") + " attempt=1"

	n1.Must("cluster", "save-state", "before.backup")
	bed.upgrade("n1", "n2", "n3")
	n1.Must(raiseClusterVersion...)
	n1.Must(createTicker("later")...)
	bed.On("n2").PowerOff() // the new cluster version may be only in its log

	for _, name := range []string{"n1", "n2", "n3"} {
		m := bed.On(name)
		m.Install(bin)
		if r := m.Type("blixard node restart"); name != "n2" && (r.code == 0 || !strings.Contains(r.out, "older than the cluster")) {
			t.Error("the old version has accepted the data of the new one")
		}
		m.Eventually(time.Minute, "the node reports its version", func() error {
			if r := m.Run("cluster", "status"); !strings.Contains(r.err, "older than the cluster") {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
		for _, command := range []string{"vm list", "cluster init"} {
			m.Fails(failure.ExitConflict, []string{"older than the cluster", "cluster restore"}, strings.Fields(command)...)
		}
		if name == "n1" {
			m.Fails(failure.ExitConflict, []string{"still running"}, "cluster", "restore", "-y", "before.backup")
		}
	}
	n1.MustType("blixard cluster restore -y before.backup")
	n1.MustType("blixard cluster review-access")
	bed.On("n2").MustType("blixard cluster rejoin " + n1.address)
	bed.On("n3").MustType("blixard cluster rejoin " + n1.address)
	n1.MustType("blixard cluster confirm-off --no-other-machines")
	n1.MustType("blixard cluster accept-disks --all", "restore is complete")
	for _, host := range []string{"n1", "n2"} {
		n1.AwaitRunning("on-"+host, host)
		n1.AwaitOutput("start 2", "logs", "--no-saved", "on-"+host)
	}
	n1.AwaitRunning("guest", "n3")
	n1.AwaitOutput(fmt.Sprintf("disk data of %d holds %q", 8<<20, note), "logs", "--no-saved", "guest")
	n1.AwaitOutput("quorum of 3 servers", "cluster", "status")
	n1.expectOutput(fmt.Sprintf(`(?m)^cluster-version\s+%d\s`, record.MaxClusterVersion), "cluster", "settings")
	n1.expectOutput(`^guest\non-n1\non-n2\n$`, "vm", "list", "-o", "name")
}
