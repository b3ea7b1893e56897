package sim

import (
	"time"

	"github.com/blixard/blixard/sim/files"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// WALProfile has no cluster, and crashes the real disk of a node.
func WALProfile(seed uint64) Config { return filesProfile(files.WAL, seed) }

// BlockFilesProfile has no cluster, and crashes the real files of a copy.
func BlockFilesProfile(seed uint64) Config { return filesProfile(files.BlockFiles, seed) }

// StorageProfile has no cluster, and crashes the real volumes, snapshots and trash of two hosts.
func StorageProfile(seed uint64) Config { return filesProfile(files.Storage, seed) }

// RepositoryProfile has no cluster, and interrupts the real backups, prunings and restores of two servers.
func RepositoryProfile(seed uint64) Config { return filesProfile(files.Repository, seed) }

func filesProfile(subject files.Subject, seed uint64) Config {
	c := Config{Seed: seed, Profile: string(subject), Servers: 1, Mix: &Mix{FileTrials: subject}}
	c.setDefaults()
	return c
}

// HasOnlyTrials reports whether a run has no cluster, and so no transcript.
func (c Config) HasOnlyTrials() bool { return c.Mix.FileTrials != "" || c.Mix.ReplicaTrials > 0 }

// runFileTrials runs each trial as one event. The machines of the world stay off.
func (s *Simulation) runFileTrials(subject files.Subject) {
	s.Phase = world.Safety
	random := chance.Stream(s.config.Seed, string(subject))
	for range subject.Trials() {
		s.RunLater(0, func() { subject.RunTrial(random, fileObserver{s.World}) })
		s.RunFor(time.Millisecond)
	}
}

// fileObserver passes the events of a trial to a world.
type fileObserver struct{ *world.World }

func (o fileObserver) Trace(line string) { o.TraceText(nil, line) }

// Fail names the caller of trials.Trial.Failf as the check.
func (o fileObserver) Fail(promise, text string) {
	if !o.IsOver() {
		o.FailRun(promise, "%s", text)
		o.Failure.Source = world.SourceOfCaller(2)
	}
}
