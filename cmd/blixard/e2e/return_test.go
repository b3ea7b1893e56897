package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// The daemon keeps running, so it has connections with its old key. The new node has no volume of its own.
func TestEvictedHostJoinsAgainWithItsVolumes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2, "--role", "host")
	n2 := bed.On("n2")
	n1.Must("volume", "create", "data", "--size", "16", "--node", "n2")
	n1.createOn("n2", createCounter("db")...)
	n1.AwaitOutput("start 1", "logs", "db")
	r := n1.Run("cluster", "rehearse", "--lose", "any")
	if !strings.Contains(r.err, "--on-host-loss replace") || strings.Contains(r.err, "--copies") {
		t.Errorf("the advice for a process: %s", r)
	}
	n2.Must("node", "list")
	n1.Must("node", "remove", "-y", "--evict", "n2")
	n2.AwaitNoQuorum("was removed")
	n2.Fails(failure.ExitDenied, []string{"this node was removed"}, "vm", "list")
	n2.Must("node", "stop-vms")
	n2.Must("cluster", "join", n1.invite("--role", "host"))
	n2.Must("node", "list")
	n1.AwaitOutput("no record of this volume", "disk", "list", "--orphaned")
	if out := n1.Must("disk", "list", "--orphaned"); strings.Contains(out, "n2-lost") {
		t.Error(out)
	}
}

func TestRestoreWarnsWithoutTheKeyOfTheSecrets(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2)
	n3 := bed.On("n3")
	n1.MustShell("echo value | blixard secret create pw -")
	n1.AwaitOutput("votes when a third has joined", "cluster", "status")
	if out := n1.Must("events"); strings.Contains(out, "ServerAbsent") {
		t.Errorf("a healthy join: %s", out)
	}
	n1.Must("cluster", "save-state", "last.backup")
	bed.On("n2").PowerOff()
	if r := n1.Run("cluster", "restore", "-y", "last.backup"); r.code != 0 || strings.Contains(r.err, "secrets.key") {
		t.Errorf("with the key: %s", r)
	}
	n1.PowerOff()
	n1.CopyTo(n3, "last.backup")
	n3.Fails(0, []string{"lacks the secrets.key", "secrets: 1"}, "cluster", "restore", "-y", "last.backup")
}

func TestOrphanedCopiesAreNamedByHost(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	for _, name := range []string{"n1", "n2"} {
		dir := filepath.Join(c.Named(name).DataDir, "host", "volumes", "9-9")
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		putFile(t, filepath.Join(dir, "disk"), name)
		putFile(t, filepath.Join(dir, "volume.json"), `{"version":1,"uid":"9-9","name":"old","format":1}`)
	}
	c.Fails(failure.ExitUsage, []string{"HOST/ID"}, "-y", "disk", "purge", "9-9")
	c.Must("-y", "disk", "purge", "n2/9-9")
	if left := c.Must("disk", "list", "--orphaned", "-o", "name"); left != "n1/9-9\n" {
		t.Errorf("orphaned: %q", left)
	}
}
