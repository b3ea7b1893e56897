package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// All servers are lost at once, and the cluster is restored from an old backup. The first machine of
// the restored cluster has kept its disk or lost it. The others rejoin with their disks, or join as new
// nodes without them. Hosts that are not servers continue to run.
//
// Changes since the backup are lost, so several checkers can't judge the whole history. They judge the
// old cluster up to its end, and begin again with the restored one. Checks of machines, such as never
// two copies, continue through the restore.

// takeBackup saves the local state of a running server, which may be stale.
func (w *World) takeBackup() {
	for _, m := range w.serverMachines() {
		if m.daemon == nil {
			continue
		}
		view := m.daemon.node.View()
		if view == nil || view.Meta().GetClusterId() == "" {
			continue // it has just joined
		}
		w.backup = backupRoundTrip(view)
		w.traceText(m, "what it has is put away")
		return
	}
}

// backupRoundTrip writes a state as a backup, and reads it back.
func backupRoundTrip(view *cluster.State) *cluster.State {
	var file bytes.Buffer
	if err := view.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		panic("sim: a backup is not written: " + err.Error())
	}
	_, state, err := cluster.ReadBackup(&file)
	if err != nil {
		panic("sim: a backup is not read: " + err.Error())
	}
	return state
}

// runDisaster waits until the world is idle, kills all servers, and restores the backup, if one
// exists. With mishaps, some servers lose their disks, and some hosts rejoin after the cluster has settled.
func (w *World) runDisaster(draw uint64, mishaps bool) {
	if w.backup == nil || !w.RunUntil(10*time.Minute, w.isIdle) {
		return
	}
	r := chance{draw}.newStream("disaster")
	w.traceText(nil, "all servers are lost")
	w.countEvent("Disaster")
	for _, m := range w.machines {
		m.cloneOf = nil
	}
	servers := w.serverMachines()
	for _, m := range servers {
		m.stopDaemon(true)
	}
	if judgeHistories(w); w.isOver() {
		return
	}
	w.nextGeneration()
	home := servers[r.IntN(len(servers))]
	for _, m := range w.machines {
		lost := slices.Contains(servers, m) && (w.backup.Node(m.id) == nil || mishaps && r.IntN(3) == 0)
		switch {
		case lost:
			m.powerOff()
			m.wipeDisk()
			m.powerOn()
		case w.hasUnboundedGuest(m): // the operator of a restore must switch such machines off
			m.powerOff()
			m.powerOn()
		}
	}
	off := w.countLiveVMs() == 0 && r.IntN(2) == 0 // hosts are confirmed off only if no VM runs
	if off {
		w.restartOldDaemons()
	}
	w.restoreCluster(home, off)
	if w.isOver() {
		return
	}
	var lost []string // members in the backup whose identity no machine has any more
	w.backup.Nodes(func(n *logv1.Node) bool {
		if !slices.ContainsFunc(w.machines, func(m *Machine) bool { return m.member && m.id == n.Id }) {
			lost = append(lost, n.Name)
		}
		return true
	})
	for _, m := range w.machines {
		k := m.keeper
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

// isIdle reports whether no membership change or client operation is in progress.
func (w *World) isIdle() bool {
	return w.chores == 0 && w.serversStable() && !slices.ContainsFunc(w.clients, func(c *client) bool { return c.op != nil })
}

// hasUnboundedGuest reports whether a guest contradicts what the operator of a restore confirms
// (docs/backup.md). Such a guest has no lease, or its lease comes from a setting that was raised after
// the backup. The guest may be yet to start.
func (w *World) hasUnboundedGuest(m *Machine) bool {
	s := w.backup.Meta().Settings
	longest := max(s.LongLeaseMs, s.MaxVmLeaseMs)
	w.backup.VMs("", func(vm *logv1.VM) bool { // a lease from a setting that was lowered before the backup
		longest = max(longest, vm.Placement.GetLeaseMs(), vm.Migration.GetOther().GetLeaseMs())
		return true
	})
	binds := func(b bound) bool { return b.class != logv1.LeaseClass_LEASE_CLASS_NONE && b.ms <= longest }
	if d := m.daemon; d != nil {
		pending := sortedValues(d.builds)
		for _, o := range sortedValues(d.work) {
			pending = append(pending, o.queue...)
		}
		if slices.ContainsFunc(pending, func(a vmm.Action) bool { return a.Assignment != nil && !binds(boundBy(a)) }) {
			return true
		}
	}
	return slices.ContainsFunc(m.dirs.Values(), func(d *vmDir) bool {
		return !binds(d.bound) || d.nextBound != nil && !binds(*d.nextBound)
	})
}

// loseAll removes nodes as lost, one after another.
func (k *keeper) loseAll(names []string) {
	if len(names) == 0 {
		k.endChore()
		return
	}
	if k.w.judges.newest.nodes == nil { // removeAsLost looks the node up there
		k.runAfter(time.Millisecond, func() { k.loseAll(names) })
		return
	}
	k.removeAsLost(names[0], func() { k.loseAll(names[1:]) })
}

// nextGeneration resets the history, and the judges that can't span a restore.
func (w *World) nextGeneration() {
	w.generation++
	w.operator.revision = 0 // a new process, without a cached revision
	w.history = nil
	for _, c := range w.clients {
		c.lastRead = nil
	}
	j := &w.judges
	kept := *j
	j.reset()
	j.judged, j.copies, j.leases, j.levels, j.disks = kept.judged, kept.copies, kept.leases, kept.levels, kept.disks
	j.words, j.volumes = kept.words, kept.volumes
	j.migrations.handed, j.migrations.memory, j.migrations.runner = kept.migrations.handed, kept.migrations.memory, kept.migrations.runner
	j.volumes.beforeDisaster = kept.newest
	j.snapshots.contents, j.snapshots.restoredUpTo = kept.snapshots.contents, kept.snapshots.restoredUpTo
	j.levels.level, j.copies.forks = 0, map[shim.Instance]bool{}
}

// countLiveVMs counts the VMs that live, and those that may still start: a shim starts its VM some
// time after the daemon has started the shim, and needs neither a daemon nor a cluster for that.
func (w *World) countLiveVMs() (n int) {
	for _, m := range w.machines {
		m.dirs.Scan(func(_ string, d *vmDir) bool {
			if d.hasProcess() {
				n++
			}
			return true
		})
	}
	return n
}

// restoreCluster starts the next generation of the cluster on a machine, from the backup.
func (w *World) restoreCluster(m *Machine, off bool) {
	id := core.Identity{ID: m.id, Name: m.nodeName, Address: m.address(), Server: true, Host: m.Host, Key: m.sender.Key}
	clear(w.access.admissions) // a signature is for one generation
	if id.ID == 0 {            // a wiped machine uses its original name, even if the backup has it
		m.namesUsed, m.nodeName = m.namesUsed+1, m.Name
		id.Name, id.Key = m.Name, m.newKey()
	}
	w.judges.snapshots.onRestore(w.backup.Meta())
	w.longestOwnLeaseMs = max(w.longestOwnLeaseMs, w.backup.Settings().MaxVmLeaseMs)
	w.backupVolumes = map[string]*logv1.ClusterVolume{}
	w.backup.Volumes(func(v *logv1.ClusterVolume) bool {
		w.backupVolumes[v.Name] = v
		return true
	})
	w.backupSpecs = map[string]uint32{}
	w.backup.VMs("", func(vm *logv1.VM) bool {
		w.backupSpecs[vm.Uid] = vm.SpecGeneration
		return true
	})
	id, b, err := core.Restore(id, w.backup, off, m.level, m.coreTime())
	if err != nil {
		w.failRun("a cluster can be restored", "on %s: %v", m.Name, err)
		return
	}
	w.generation = id.Generation
	w.judges.volumes.onRestore(w)
	w.backup.VMs("", func(vm *logv1.VM) bool { // the initial values of the new history
		w.judges.disks.onRestore(vm)
		w.history = append(w.history, &Operation{
			Verb: Restored, Name: vm.Name, VM: vm, Call: w.now, Return: w.now, Revision: w.backup.Revision(),
		})
		return true
	})
	m.startAsMember(id, b)
	if !off {
		w.countEvent("Unsettled")
		if w.cfg.Seed%2 == 0 { // in every other world an operator confirms it later
			w.runLater(int64(2*time.Second), w.confirmOldHostsOff)
		}
	}
}

// rejoinLate rejoins when the other hosts have had time to start the VMs of the backup.
func (k *keeper) rejoinLate() {
	if meta := k.w.judges.newest.meta; meta == nil || meta.Unsettled {
		k.runAfter(time.Second, k.rejoinLate)
		return
	}
	k.runAfter(20*time.Second, k.rejoinCluster)
}

// rejoinCluster readmits the machine to the restored cluster. If that is rejected, the machine is
// wiped and joins as a new node.
func (k *keeper) rejoinCluster() {
	m := k.m
	k.w.judges.levels.recordBinary(m.id, m.level) // the daemon may not have started since an upgrade
	k.runOp(&Operation{Verb: Readmit, Name: m.nodeName, machine: m}, func(op *Operation) {
		switch {
		case op.Unknown:
			k.runAfter(time.Second, k.rejoinCluster)
		case op.Error != nil:
			m.powerOff()
			m.wipeDisk()
			m.powerOn()
			k.runAfter(time.Second, k.joinFresh)
		default:
			m.stopDaemon(true)
			m.nodeName = op.Node.GetName()
			if err := m.joinCluster(op.Node, k.w.serverList()); err != nil {
				k.w.failRun("a node can rejoin", "%s: %v", m.Name, err)
			}
			k.w.countEvent("Rejoined")
			k.endChore()
		}
	})
}

// confirmOldHostsOff waits until no unresponsive host of the old generation runs a VM. An operator
// then confirms that those hosts are off.
func (w *World) confirmOldHostsOff() {
	n := &w.judges.newest
	if n.vms != nil && !n.meta.GetUnsettled() && n.meta.GetGeneration() == w.generation {
		return
	}
	w.runLater(int64(2*time.Second), w.confirmOldHostsOff)
	leader := w.Leader()
	if leader == nil || w.tidier.op != nil {
		return
	}
	silent, responding := leader.daemon.node.View().OldHosts()
	responds := func(m *Machine) bool {
		return slices.ContainsFunc(responding, func(n *logv1.Node) bool { return n.Id == m.id })
	}
	for _, m := range w.machines {
		lives := false
		m.dirs.Scan(func(_ string, d *vmDir) bool {
			lives = lives || d.hasProcess()
			return !lives
		})
		if lives && !responds(m) {
			return
		}
	}
	w.restartOldDaemons()
	op := &Operation{Verb: ConfirmOldOff}
	for _, n := range silent {
		op.silentHosts = append(op.silentHosts, n.Id)
	}
	w.countEvent("ConfirmedOld")
	w.tidier.beginOp(op, nil)
}

// restartOldDaemons restarts the daemons of the earlier generation, before an operator confirms that
// their machines run no VM. A daemon with a lease could still start one. A new daemon can't,
// because it gets no assignments.
func (w *World) restartOldDaemons() {
	for _, m := range w.machines {
		if m.daemon != nil && m.generation < w.generation {
			m.stopDaemon(true)
			m.restartDaemon(int64(time.Second))
		}
	}
}
