package local

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func openDev(t *testing.T, cfg DevConfig) *DevCluster {
	t.Helper()
	d, err := OpenDevCluster(cfg, Output{Messages: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	if err := writeJSON(d.stateFile(), devState{Protected: cfg.Keep, Nodes: d.Nodes}); err != nil { // as Start does
		t.Fatal(err)
	}
	return d
}

func TestDevClusterIsLockedAndKept(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	dir := filepath.Join(t.TempDir(), "new")
	first := openDev(t, DevConfig{Size: 2, Dir: dir})
	if _, err := OpenDevCluster(DevConfig{Size: 2, Dir: dir}, Output{}); err == nil || !strings.Contains(err.Error(), "another 'blixard cluster dev'") {
		t.Errorf("a second cluster in the directory: %v", err)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	again := openDev(t, DevConfig{Size: 5, Dir: dir})
	if len(again.Nodes) != 2 || again.Nodes[1].Address != first.Nodes[1].Address {
		t.Errorf("the kept cluster has the nodes %v", again.Nodes)
	}
	if err := again.Close(); err != nil || !exists(again.stateFile()) {
		t.Errorf("Close has removed a kept cluster: %v", err)
	}
}

func TestOnlyAbandonedClustersAreRemoved(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	running := openDev(t, DevConfig{Size: 1})
	kept := openDev(t, DevConfig{Size: 1, Keep: true})
	abandoned := openDev(t, DevConfig{Size: 1})
	defer kept.Close()
	kept.lock.Close()
	abandoned.lock.Close()
	var messages strings.Builder
	removeAbandoned(os.TempDir(), &messages)
	if !exists(running.Dir) || !exists(kept.Dir) || exists(abandoned.Dir) || exists(abandoned.Nodes[0].RunDir) || strings.Count(messages.String(), "was killed") != 1 {
		t.Errorf("want only %s removed: %s", abandoned.Dir, &messages)
	}
	if err := running.Close(); err != nil || exists(running.Dir) {
		t.Errorf("Close has left a temporary directory: %v", err)
	}
}
