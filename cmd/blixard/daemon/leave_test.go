package daemon

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
)

// A restore drops the servers that are not hosts, so their way back from an upgrade is a join.
func TestServerThatIsBehindJoinsOnlyItsRestoredCluster(t *testing.T) {
	dir := t.TempDir()
	d := &daemon{cfg: &Config{DataDir: dir, RunDir: filepath.Join(dir, "run")}, log: slog.New(slog.DiscardHandler), failed: make(chan error, 1)}
	d.metrics = newMetrics(d)
	if _, _, err := d.openDisk(); errors.Join(err, d.openCredentials(core.Identity{}, false)) != nil {
		t.Fatal(err)
	}
	defer d.close(0)
	d.stayBehind(core.Identity{ClusterID: "own", ID: 3, Name: "n3", Server: true}, &cluster.BehindError{Why: "the cluster is at a newer version"})
	key := d.self.Key
	j := api.Joining{Invitation: &mtls.Token{Addresses: []string{"192.0.2.1:7946"}}}
	for _, target := range []*logv1.CheckAdmissionResponse{{ClusterId: "other"}, {ClusterId: "own", Member: true}} {
		if err := d.prepareToLeave(t.Context(), nil, target, j); err == nil || d.Status().Behind == nil {
			t.Fatalf("%v: the node has left its cluster: %v", target, err)
		}
	}
	err := d.prepareToLeave(t.Context(), nil, &logv1.CheckAdmissionResponse{ClusterId: "own"}, j)
	if st := d.Status(); err != nil || st.Behind != nil || st.Identity.ClusterID != "" || st.Identity.Key == key {
		t.Errorf("got %v and %+v, want a node with a new key and no cluster", err, st)
	}
}

func TestNodeLeavesTheSameClusterAgain(t *testing.T) {
	dir := t.TempDir()
	d := &daemon{cfg: &Config{DataDir: dir}, log: slog.New(slog.DiscardHandler)}
	for _, kept := range []string{"host.a", "host.a.2", "host.a.3"} {
		err := errors.Join(os.MkdirAll(filepath.Join(dir, "host", kept), 0o700), d.setAside("host", "a"))
		if _, missing := os.Stat(filepath.Join(dir, kept, kept)); err != nil || missing != nil {
			t.Fatal(err, missing)
		}
	}
}

// Without its database, the node would join another cluster after a restart, and bring the keyring along.
func TestDatabaseStaysIfKeyringCannotBeSetAside(t *testing.T) {
	dir := t.TempDir()
	d := &daemon{cfg: &Config{DataDir: dir}, log: slog.New(slog.DiscardHandler), failed: make(chan error, 1)}
	d.metrics = newMetrics(d)
	if _, _, err := d.openDisk(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, hostkey.KeyringFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	tooLongForFileName := strings.Repeat("c", 300)
	if err := d.resetDatabase(tooLongForFileName); err == nil {
		t.Fatal("the keyring was set aside")
	}
	if _, err := os.Stat(filepath.Join(dir, DatabaseFile)); err != nil {
		t.Errorf("the database is gone, and the keyring is still in place: %v", err)
	}
}
