package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// All servers are lost at once, and the cluster is restored from an old backup. The first machine of
// the restored cluster has kept its disk or lost it. The others rejoin with their disks, or join as new
// nodes without them. Until then, their guests continue to run.
//
// The models of machines, data and users continue through a restore. The models of records begin again with the
// restored state, which the checker "desired" compares with that of the backup.

const serversLost = "all servers are lost"

// A DisasterStep is the loss of all servers, or a restore.
type DisasterStep struct {
	At           time.Duration `json:"at"`
	Text         string        `json:"text"`
	FaultsBefore int           `json:"faults_before"` // its position in Result.Injected
}

// recordDisasters collects the steps for the report of a failure.
func (s *Simulation) recordDisasters() {
	add := func(text string) {
		s.disasters = append(s.disasters, DisasterStep{time.Duration(s.Now), text, len(s.Faults.Steps)})
	}
	world.Observe(s.World, func(world.ClusterLost) { add(serversLost) })
	world.Observe(s.World, func(world.RestoreBegun) {
		text := fmt.Sprintf("the cluster is restored from the backup at index %d", s.Backup.Meta().GetApplied())
		add(text)
		s.LogEvent(nil, text)
	})
}

// runRestores runs the disasters of a random world, and the phases after them.
func (s *Simulation) runRestores() {
	mix := s.config.Mix
	s.disturbStoppers(mix.Disaster)
	s.runDisaster(mix.Disaster)

	wasRestored := s.Generation > 1
	if !mix.hasFaultsAfterRestore() || !wasRestored {
		return
	}

	s.resumeFaults(mix.Afterwards)
	if mix.Again && !s.IsOver() && s.NextBackup != nil {
		s.runDisaster(mix.Disaster + 1)
		s.CountEvent("SecondDisaster")
		s.resumeFaults(mix.Afterwards / 2)
	}
}

// runDisaster kills all servers, and restores the newest backup, if one exists. The faults have just ended, so requests, moves and
// fences may be under way. Only changes of the members end first.
func (s *Simulation) runDisaster(seed uint64) {
	if s.NextBackup == nil {
		return
	}
	if !s.RunUntil(10*time.Minute, s.Clients.HasNoTasks) {
		return
	}

	random := chance.Stream(seed, "disaster")
	home := chance.Pick(random, s.ServerMachines()...)
	members := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return !m.IsMember })
	s.loseServers()

	// One lost disk makes each volume wait for the admin, so half of the disasters lose none.
	losesDisks := random.IntN(2) == 0
	for _, m := range members {
		if losesDisks && random.IntN(3) == 0 {
			m.Reinstall()
		}
	}

	s.restoreOn(home)
	if s.IsOver() {
		return
	}

	for _, m := range members {
		s.startRejoin(m, home, random)
	}

	s.Clients.FinishRestore(client.RestoreHabits{
		Hesitation:   chance.Pick(random, 0, 0, 10*time.Second, 30*time.Second),
		AcceptsEarly: random.IntN(3) == 0,
		IsErratic:    random.IntN(3) == 0,
		HasBackups:   chance.Stream(seed, "backups of volumes").IntN(2) == 0,
	})
	if random.IntN(3) == 0 { // a second disaster then restores a cluster in the middle of this restore
		s.RunLater(chance.Uniform(random, 0, 10*time.Second), s.TakeBackup)
	}
}

// startRejoin gives the operator of a former member the task that follows the restore on home.
func (s *Simulation) startRejoin(m, home *world.Machine, random *rand.Rand) {
	operator := s.Clients.Operator(m)
	fate := random.IntN(8)

	switch {
	case m == home:
		operator.StartTask(func() { operator.RemoveAllAsLost(s.nodesWithoutMachine()) })
	case !m.IsMember: // it has lost its disk
		operator.StartTask(operator.JoinFresh)
	case fate == 0:
		operator.StartTask(operator.RejoinLate)
	case fate == 1:
		operator.StartTask(func() { operator.RunAfter(30*time.Second, operator.RejoinCluster) })
	default:
		operator.StartTask(operator.RejoinCluster)
	}
}

// loseServers ends the generation.
func (s *Simulation) loseServers() {
	s.TraceText(nil, serversLost)
	s.CountEvent("Disaster")

	const hangUp = true // the peers see their connections close
	for _, m := range s.Machines {
		m.CloneOf = nil
	}
	for _, m := range s.ServerMachines() {
		m.StopDaemon(hangUp)
	}

	s.Checkers.CheckHistories()
	s.NextGeneration()
}

// restoreOn restores the backup on a machine, and reviews the access. No other machine has rejoined then.
func (s *Simulation) restoreOn(home *world.Machine) {
	if n := s.Backup.Node(home.ID); n == nil || n.Lost {
		home.Reinstall()
	}

	isReviewed := false
	home.LeaveOldCluster(func() {
		s.RestoreCluster(home)
		s.Clients.ReviewAccess(home, func() { isReviewed = true })
	})

	isInTime := s.RunUntil(10*time.Minute, func() bool { return isReviewed })
	if !isInTime && !s.IsOver() {
		s.FailRun("a cluster can be restored", "the access is not reviewed on %s", home.Name)
	}
}

// nodesWithoutMachine returns the names of the restored nodes whose identity no machine has any more.
func (s *Simulation) nodesWithoutMachine() (names []string) {
	for node := range s.Backup.Nodes {
		hasIdentity := func(m *world.Machine) bool { return m.IsMember && m.ID == node.Id }
		if !slices.ContainsFunc(s.Machines, hasIdentity) {
			names = append(names, node.Name)
		}
	}
	return names
}

// resumeFaults runs clients and faults in a restored cluster, and heals the world again. The phase begins when the
// machines have rejoined. The confirmation and the choice of disks may still be to come.
func (s *Simulation) resumeFaults(length time.Duration) {
	if !s.RunUntil(10*time.Minute, s.Clients.HasNoTasks) || s.IsOver() {
		return
	}

	s.Phase = world.Safety
	s.TraceText(nil, "faults begin again")
	s.CountEvent("Resumed")
	s.Clients.Resume()
	s.resumeDeploys()
	s.Faults.Resume()

	if s.NextBackup == nil {
		r := chance.Stream(s.config.Mix.Disaster, "next backup")
		s.RunLater(chance.Uniform(r, 0, length), s.TakeBackup)
	}

	s.RunFor(length)
	if !s.IsOver() {
		s.Faults.Heal()
	}
}
