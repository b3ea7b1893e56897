package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// All servers are lost at once, and the cluster is restored from an old backup. The first machine of
// the restored cluster has kept its disk or lost it. The others rejoin with their disks, or join as new
// nodes without them. Hosts that are not servers continue to run.
//
// The models of machines, data and users continue through a restore. The models of records begin again with the
// restored state, which the checker "orders" compares with that of the backup.

// runRestores runs the disasters of a random world, and the phases after them.
func (s *Simulation) runRestores() {
	mix := s.config.Mix
	if s.runDisaster(mix.Disaster, true); s.Clients.HasArchives() {
		s.RunUntil(2*time.Minute, s.isFormed)
		s.Clients.UploadArchives()
	}
	if mix.Afterwards == 0 || s.Generation == 1 {
		return
	}
	if s.resumeFaults(mix.Afterwards); mix.Again && !s.IsOver() && s.NextBackup != nil {
		s.runDisaster(mix.Disaster+1, true)
		s.CountEvent("SecondDisaster")
		s.resumeFaults(mix.Afterwards / 2)
	}
}

// runDisaster kills all servers, and restores the newest backup, if one exists. The faults have just ended, so requests, moves and
// fences may be under way. Only changes of the members end first. withLosses wipes some servers, and lets some hosts rejoin late.
func (s *Simulation) runDisaster(draw uint64, withLosses bool) {
	if s.Backup == nil && s.NextBackup == nil || !s.RunUntil(10*time.Minute, s.Clients.HasNoTasks) {
		return
	}
	r := chance.Stream(draw, "disaster")
	s.TraceText(nil, "all servers are lost")
	s.CountEvent("Disaster")
	for _, m := range s.Machines {
		m.CloneOf = nil
	}
	servers := s.ServerMachines()
	for _, m := range servers {
		m.StopDaemon(true)
	}
	if s.Checkers.CheckHistories(); s.IsOver() {
		return
	}
	s.NextGeneration()
	home := servers[r.IntN(len(servers))]
	for _, m := range s.Machines {
		lost := slices.Contains(servers, m) && (s.Backup.Node(m.ID) == nil || withLosses && r.IntN(3) == 0)
		switch {
		case lost:
			m.PowerOff()
			m.WipeDisk()
			m.PowerOn()
		case s.HasUnboundedGuest(m): // the operator of a restore must switch such machines off
			m.PowerOff()
			m.PowerOn()
		}
	}
	off := s.CountLiveVMs() == 0 && r.IntN(2) == 0 // hosts are confirmed off only if no VM runs
	if off {
		s.RestartOldDaemons()
	}
	s.RestoreCluster(home, off)
	if s.IsOver() {
		return
	}
	if !off {
		s.CountEvent("Unsettled")
		if s.Config.Seed%2 == 0 { // in every other world an operator confirms it later
			s.RunLater(int64(2*time.Second), s.Clients.ConfirmOldHostsOff)
		} else {
			s.Clients.ConfirmUncontainedHostsOff()
		}
	}
	var lost []string // members in the backup whose identity no machine has any more
	s.Backup.Nodes(func(n *logv1.Node) bool {
		if !slices.ContainsFunc(s.Machines, func(m *world.Machine) bool { return m.IsMember && m.ID == n.Id }) {
			lost = append(lost, n.Name)
		}
		return true
	})
	for _, m := range s.Machines {
		k := s.Clients.Operator(m)
		switch {
		case m == home:
			k.StartTask(func() { k.RemoveAllAsLost(lost) })
		case m.IsMember && withLosses && r.IntN(8) == 0:
			k.StartTask(k.RejoinLate)
		case m.IsMember:
			k.StartTask(k.RejoinCluster)
		case slices.Contains(servers, m):
			k.StartTask(k.JoinFresh)
		}
	}
}

// resumeFaults runs clients and faults in a restored cluster, and heals the world again. The phase begins when the
// operators have ended the restore. The VMs of the backup may still wait then.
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
	s.RunLater(chance.Uniform(chance.Stream(s.config.Mix.Disaster, "next backup"), 0, length), s.TakeBackup)
	if s.RunFor(length); !s.IsOver() {
		s.Faults.Heal()
	}
}
