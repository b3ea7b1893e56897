package nix

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// loseRootWhileBusy begins to use a runner as a flight does, deletes its root, and lets the holder 1-7 repair it.
func loseRootWhileBusy(t *testing.T, b *Builder) *heldPath {
	t.Helper()
	path := mustBuild(t, b, scriptRequest(t, "1-7", "web", runnerScript)).StorePath
	busy, err := b.rootExisting(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}

	if err := os.Remove(filepath.Join(busy.dir, rootLink)); err != nil {
		t.Fatal(err)
	}
	if err := b.SetRoots("1-7", path); err != nil {
		t.Fatal(err)
	}
	return busy
}

func TestRunnerWithReplacedRootIsReleasedAfterItsLastUse(t *testing.T) {
	t.Parallel()
	b := newHost(t).openBuilder()
	busy := loseRootWhileBusy(t, b)

	if err := b.SetRoots("1-7"); err != nil {
		t.Fatal(err)
	}
	b.mu.Lock()
	b.endUse(busy)
	b.mu.Unlock()

	if left, err := os.ReadDir(b.rootsDir()); err != nil || len(left) > 0 {
		t.Errorf("the unused runner keeps its root: %v, %v", left, err)
	}
}

func TestRunnerWithReplacedRootAcceptsHoldersOfEarlierFlight(t *testing.T) {
	t.Parallel()
	b := newHost(t).openBuilder()
	busy := loseRootWhileBusy(t, b)

	b.mu.Lock()
	err := b.addHolders(busy, "1-8")
	b.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}

	if got := b.Roots()["1-8"]; !slices.Equal(got, []string{busy.Path}) {
		t.Errorf("1-8 holds %q, want %s", got, busy.Path)
	}
}
