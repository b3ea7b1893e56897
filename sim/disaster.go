package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// All servers are lost at once, and the cluster is restored from an old backup. The first machine of
// the restored cluster has kept its disk or lost it. The others rejoin with their disks, or join as new
// nodes without them. Hosts that are not servers continue to run.
//
// Changes since the backup are lost, so several checkers can't judge the whole history. They judge the
// old cluster up to its end, and begin again with the restored one. Checks of machines, such as never
// two copies, continue through the restore.

// runDisaster waits until the world is idle, kills all servers, and restores the backup, if one
// exists. With mishaps, some servers lose their disks, and some hosts rejoin after the cluster has settled.
func (s *Simulation) runDisaster(draw uint64, mishaps bool) {
	if s.backup == nil || !s.RunUntil(10*time.Minute, s.Clients.isIdle) {
		return
	}
	r := newStream(draw, "disaster")
	s.traceText(nil, "all servers are lost")
	s.countEvent("Disaster")
	for _, m := range s.machines {
		m.cloneOf = nil
	}
	servers := s.serverMachines()
	for _, m := range servers {
		m.stopDaemon(true)
	}
	if s.Checkers.CheckHistories(); s.isOver() {
		return
	}
	s.nextGeneration()
	home := servers[r.IntN(len(servers))]
	for _, m := range s.machines {
		lost := slices.Contains(servers, m) && (s.backup.Node(m.id) == nil || mishaps && r.IntN(3) == 0)
		switch {
		case lost:
			m.powerOff()
			m.wipeDisk()
			m.powerOn()
		case s.hasUnboundedGuest(m): // the operator of a restore must switch such machines off
			m.powerOff()
			m.powerOn()
		}
	}
	off := s.countLiveVMs() == 0 && r.IntN(2) == 0 // hosts are confirmed off only if no VM runs
	if off {
		s.restartOldDaemons()
	}
	s.restoreCluster(home, off)
	if s.isOver() {
		return
	}
	if !off {
		s.countEvent("Unsettled")
		if s.cfg.Seed%2 == 0 { // in every other world an operator confirms it later
			s.runLater(int64(2*time.Second), s.Clients.confirmOldHostsOff)
		}
	}
	var lost []string // members in the backup whose identity no machine has any more
	s.backup.Nodes(func(n *logv1.Node) bool {
		if !slices.ContainsFunc(s.machines, func(m *Machine) bool { return m.member && m.id == n.Id }) {
			lost = append(lost, n.Name)
		}
		return true
	})
	for _, m := range s.machines {
		k := s.Clients.keeperOf(m)
		switch {
		case m == home:
			k.startChore(func() { k.loseAll(lost) })
		case m.member && mishaps && r.IntN(8) == 0:
			k.startChore(k.rejoinLate)
		case m.member:
			k.startChore(k.rejoinCluster)
		case slices.Contains(servers, m):
			k.startChore(k.joinFresh)
		}
	}
}
