package sim

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/vmm/testtier"
)

// A process may crash at any point of a create: before and after each effect of
// each process, of all machines.
func TestCrashAtEveryPointOfACreate(t *testing.T) {
	crashEverywhere(t, "create")
}

func TestCrashAtEveryPointOfAnElection(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	crashEverywhere(t, "leader")
}

// The story includes the removal of the VM, and its start on another host.
func TestCrashAtEveryPointOfAFence(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	crashEverywhere(t, "fence")
}

// The second last server leaves.
func TestCrashAtEveryPointOfALeave(t *testing.T) {
	crashEverywhere(t, "leave")
}

// Whichever process crashes, the VM runs afterwards, on the source or the target.
func TestCrashAtEveryPointOfAMigration(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	crashEverywhere(t, "migration")
}

// This is the longest enumeration.
func TestCrashAtEveryPointOfAMigrationWithAVolume(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	crashEverywhere(t, "volume")
}

func crashEverywhere(t *testing.T, name string) {
	testtier.SkipIfQuick(t, "a run for each crash point")
	cfg := Config{Seed: 1}
	points, r := CrashPoints(cfg, SmallStories[name])
	if r.Failure != nil {
		t.Fatalf("without any crash: %s: %s", r.Failure.Promise, r.Failure.Text)
	}
	t.Logf("%d crash points", len(points))
	passed := map[string]bool{}
	for _, at := range points {
		passed[at.Fault.(fault.Failpoint).Name] = true
		r := RunStoryWithCrash(cfg, at, SmallStories[name])
		if !slices.Contains(r.Injected, at.String()) {
			t.Errorf("%s: it did not happen: %v", at, r.Injected)
		}
		if f := r.Failure; f != nil {
			t.Errorf("%s: %s: %s\n  %s", at, f.Promise, f.Text, strings.Join(f.Last, "\n  "))
		}
	}
	wanted := []string{"CrashBeforeWrite", "CrashAfterDurable", "CrashAfterSend"}
	if name != "leave" { // there, no VM runs
		wanted = append(wanted, "CrashAfterAction", "CrashAfterExtend")
	}
	for _, point := range wanted {
		if !passed[point] {
			t.Errorf("no point %s was passed: %v", point, points)
		}
	}
}

func TestCrashPointsAreDifferent(t *testing.T) {
	points, _ := CrashPoints(Config{Seed: 1}, SmallStories["create"])
	if len(points) < 50 {
		t.Errorf("only %d", len(points))
	}
	if n := len(slices.Compact(slices.Clone(points))); n != len(points) {
		t.Errorf("%d of %d", n, len(points))
	}
}
