package files

import (
	"flag"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim/seed/chance"
)

var seeds = flag.Uint64("seeds", 2, "the number of seeds for each subject")

// recorder is an Observer that fails a test.
type recorder struct {
	t      *testing.T
	seed   uint64
	lines  []string
	counts map[string]int
}

func (r *recorder) Trace(line string)      { r.lines = append(r.lines, line) }
func (r *recorder) CountEvent(name string) { r.counts[name]++ }

func (r *recorder) Fail(promise, text string) {
	last := r.lines[max(len(r.lines)-50, 0):]
	r.t.Errorf("seed %d: %s: %s\n%s", r.seed, promise, text, strings.Join(last, "\n"))
}

func runSeed(t *testing.T, subject Subject, seed uint64) *recorder {
	r := &recorder{t: t, seed: seed, counts: map[string]int{}}
	random := chance.Stream(seed, string(subject))
	for range subject.Trials() {
		subject.RunTrial(random, r)
	}
	return r
}

func TestFilesSurviveCrashes(t *testing.T) {
	for _, subject := range []Subject{WAL, BlockFiles, Storage, Repository} {
		t.Run(string(subject), func(t *testing.T) {
			for seed := range *seeds {
				runSeed(t, subject, seed+1)
			}
		})
	}
}

func TestSeedIsRepeatableAndHasEachFault(t *testing.T) {
	for _, subject := range []Subject{WAL, BlockFiles, Storage} {
		first := runSeed(t, subject, 1)
		if !slices.Equal(first.lines, runSeed(t, subject, 1).lines) {
			t.Errorf("two runs of %s differ", subject)
		}

		t.Log(subject, first.counts)
		for _, fault := range []string{"FileUserKilled", "FilePowerCut", "FileFull", "FileSyncFails", "FileDamaged"} {
			if first.counts[fault] == 0 {
				t.Errorf("a run of %s has no %s", subject, fault)
			}
		}
	}
}

func TestSeedsOfBackupsAreRepeatableAndHaveEachEvent(t *testing.T) {
	counts := map[string]int{}
	for seed := range uint64(2) {
		first := runSeed(t, Repository, seed+1)
		if !slices.Equal(first.lines, runSeed(t, Repository, seed+1).lines) {
			t.Errorf("two runs of the seed %d differ", seed+1)
		}
		for name, count := range first.counts {
			counts[name] += count
		}
	}

	t.Log(counts)
	for _, event := range []string{
		"ResticFails", "BackupServerKilled", "BackupServerSucceeded", "BackupClockJumps", "SnapshotMislaid", "FetchedFileDamaged",
		"BackupReported", "ManifestForgotten", "BackupsDeletedOnRequest", "BackupRestored",
	} {
		if counts[event] == 0 {
			t.Errorf("no run has %s", event)
		}
	}
}
