package files

import (
	"flag"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim/seed/chance"
)

var seeds = flag.Uint64("seeds", 8, "the number of seeds for each subject")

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
	for range Trials {
		subject.RunTrial(random, r)
	}
	return r
}

func TestFilesSurviveCrashes(t *testing.T) {
	for _, subject := range []Subject{WAL, BlockFiles, Storage} {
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
