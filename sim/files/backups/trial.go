// Package backups runs the real saving, pruning, deleting and restoring of package rpc/backup, without a cluster.
//
// Two servers share a real cluster.State without Raft, a host with a few tiny disks, and a repository of package memrestic.
// A round of backups, a deletion and a restore are each a process, which can be paused, failed or killed at each stage of
// each command. The successor of a paused leader takes the lock of the backups, and the old leader continues later.
// Meanwhile users change the volumes, the VMs and the retention, clocks jump, and files of the repository vanish for a while.
//
// The judge (judge.go and restores.go) does not predict the result of any step. It notes what the host has sent for each
// backup, and compares that with what the real readers return.
package backups

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/sim/files/trials"
	"github.com/blixard/blixard/sim/seed/chance"
)

// The promises that the trials check.
const (
	Kept     = "a reported backup restores its bytes until its retention ends or a user deletes it"
	Complete = "a backup exists completely or not at all"
	Exact    = "a restore succeeds only with the bytes of its backup"
	Chosen   = "a restore uses the newest data of what the user has named"
	Recovers = "backups and restores succeed after any interruption"
)

// trial is the life of one repository.
type trial struct {
	*trials.Trial
	state  *cluster.State
	target *memrestic.Target
	// disks has the content of each volume and share on the host, by uid. captures has earlier ones, by their tokens.
	disks, captures map[string]string

	servers   [2]*server
	leader    *server
	processes []*process // those that have not ended
	rates     rates
	// maxPieces is how many pieces a server stores or fetches with one command.
	maxPieces uint64

	records []*record // in the order in which their manifests were stored
}

// server is a machine with its clock.
type server struct {
	name       string
	clockError time.Duration
}

var epoch = time.Date(2030, time.January, 1, 12, 0, 0, 0, time.UTC)

// now reads the clock of a server. No two readings are equal.
func (t *trial) now(s *server) time.Time {
	t.target.Elapsed += time.Millisecond
	return epoch.Add(t.target.Elapsed + s.clockError)
}

// step is something that happens between two moments of the processes.
type step struct {
	weight int
	run    func(*trial)
}

var basicSteps = []step{
	{8, (*trial).work},
	{5, (*trial).write},
	{2, (*trial).resumeOther},
	{2, (*trial).restore},
}

// Each trial leaves out some of the optional steps, so that the others meet more often.
var optionalSteps = []step{
	{1, (*trial).toggleVolume},
	{2, (*trial).toggleVM},
	{1, (*trial).resize},
	{1, (*trial).loseTracking},
	{2, (*trial).deleteBackups},
	{1, (*trial).changeRetention},
	{3, (*trial).passTime},
	{2, (*trial).jumpClock},
	{1, (*trial).disturbTarget},
	{1, (*trial).disturbAndRestore},
}

// Run runs one trial.
func Run(base *trials.Trial) {
	t := &trial{
		Trial:     base,
		target:    memrestic.NewTarget(base.Random),
		disks:     map[string]string{},
		captures:  map[string]string{},
		servers:   [2]*server{{name: "s1"}, {name: "s2"}},
		rates:     drawRates(base.Random),
		maxPieces: chance.Pick[uint64](base.Random, 2, 4, 100, 100),
	}
	t.leader = t.servers[0]
	t.Trace("a new repository")
	t.foundCluster()
	defer t.killAll()

	var menu []step
	for i, s := range slices.Concat(basicSteps, optionalSteps) {
		if isBasic := i < len(basicSteps); isBasic || t.Random.IntN(3) > 0 {
			menu = append(menu, slices.Repeat([]step{s}, s.weight)...)
		}
	}

	for range chance.Pick(t.Random, 30, 50, 80) {
		chance.Pick(t.Random, menu...).run(t)
		if slices.ContainsFunc(t.processes, (*process).hasLostLock) && t.Random.IntN(3) > 0 { // a successor begins at once
			t.write()
			t.work()
		}
		if t.Random.IntN(8) == 0 {
			t.repairTarget()
		}
		if t.HasFailed {
			return
		}
	}
	t.finish()
}

// finish lets all processes end, follows the advice for what they have left, and then saves and restores without faults.
func (t *trial) finish() {
	t.Trace("the faults end")
	t.rates = rates{}
	for len(t.processes) > 0 {
		t.processes[0].resume()
	}
	t.judgeRepository()

	// Only a task notices that a backup is missing, and only then can an admin give it up.
	t.target.Elapsed += time.Hour
	t.repairTarget()
	if t.runRound() != nil {
		t.repairTarget()
		if err := t.runRound(); err != nil {
			t.Failf(Recovers, "a round fails without a fault: %v", err)
		}
	}

	t.judgeRepository()
	t.restoreEachVolume()
}
