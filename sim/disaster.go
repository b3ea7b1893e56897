package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// All servers are lost at once, and the cluster is restored from an old backup. The first machine of
// the restored cluster has kept its disk or lost it. The others rejoin with their disks, or join as new
// nodes without them. Hosts that are not servers continue to run.
//
// Changes since the backup are lost, so several checkers can't judge the whole history. They judge the
// old cluster up to its end, and begin again with the restored one. Checks of machines, such as never
// two copies, continue through the restore.

// putAway makes a backup of what some server has, a moment ago or long ago.
func (w *World) putAway() {
	for _, m := range w.voters() {
		if m.daemon == nil {
			continue
		}
		view := m.daemon.node.View()
		if view == nil || view.Meta().GetClusterId() == "" {
			continue // it has just joined
		}
		w.backup = readAgain(view)
		w.say(m, "what it has is put away")
		return
	}
}

// readAgain is the state that the file of a backup gives back.
func readAgain(view *cluster.State) *cluster.State {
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

// disaster happens, if there is a backup, once nobody is coming or going.
func (w *World) disaster(draw uint64) {
	if w.backup == nil || !w.RunUntil(10*time.Minute, w.quiet) {
		return
	}
	r := chance{draw}.stream("disaster")
	w.say(nil, "all servers are lost")
	w.fired("Disaster")
	for _, m := range w.machines {
		m.clones = nil
	}
	servers := w.voters()
	for _, m := range servers {
		m.stopDaemon(true)
	}
	if judgeHistories(w); w.over() {
		return
	}
	w.nextGeneration()
	home := servers[r.IntN(len(servers))]
	for _, m := range w.machines {
		lost := slices.Contains(servers, m) && (w.backup.Node(m.id) == nil || r.IntN(3) == 0)
		switch {
		case lost:
			m.powerOff()
			m.wipe()
			m.boot()
		case w.outlives(m): // whoever restores has given his word on it
			m.powerOff()
			m.boot()
		}
	}
	w.restore(home, w.alive() == 0 && r.IntN(2) == 0) // or somebody has seen that nothing lives
	if w.over() {
		return
	}
	var lost []string // who was a member by then, and will never return as that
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
			k.start(func() { k.loseAll(lost) })
		case m.member:
			k.start(k.rejoin)
		case slices.Contains(servers, m):
			k.start(k.join)
		}
	}
}

// quiet says that nobody is coming or going, or waits for an answer.
func (w *World) quiet() bool {
	return w.chores == 0 && w.settled() && !slices.ContainsFunc(w.clients, func(c *client) bool { return c.op != nil })
}

// outlives says that something lives on a machine that no lease ends, or only one that
// was made longer after the backup: no waiting shows that it has ended.
func (w *World) outlives(m *Machine) bool {
	binds := func(b bound) bool {
		return b.class != logv1.LeaseClass_LEASE_CLASS_NONE && cluster.Window(w.backup.Meta().Settings, b.ms) <= w.backup.SettledAfter()
	}
	return slices.ContainsFunc(m.guests, func(g *guest) bool {
		return !binds(g.dir.bound) || g.dir.next != nil && !binds(*g.dir.next)
	})
}

// loseAll gives up one node after another.
func (k *keeper) loseAll(names []string) {
	if len(names) == 0 {
		k.done()
		return
	}
	k.lose(names[0], func() { k.loseAll(names[1:]) })
}

// nextGeneration has the judges of histories and of states begin anew.
func (w *World) nextGeneration() {
	w.generation++
	w.operator.revision = 0 // another program, which has to ask
	for _, op := range w.history {
		if op.Verb == DropVolume || op.Verb == Explore { // the backup may know of it, and its host be slow
			w.drops = append(w.drops, op)
		}
	}
	w.history = nil
	for _, c := range w.clients {
		c.read = nil
	}
	j := &w.judges
	kept := *j
	j.reset()
	j.judged, j.copies, j.leases, j.levels, j.disks = kept.judged, kept.copies, kept.leases, kept.levels, kept.disks
	j.words = kept.words
	j.snapshots.holds, j.snapshots.knows = kept.snapshots.holds, kept.snapshots.knows
	j.levels.level, j.copies.forks = 0, map[shim.Instance]bool{}
}

// alive counts the VMs that live, and those that may still start: a shim starts its VM some
// time after the daemon has started the shim, and needs neither a daemon nor a cluster for that.
func (w *World) alive() (n int) {
	for _, m := range w.machines {
		m.dirs.Scan(func(_ string, d *vmDir) bool {
			if d.alive() {
				n++
			}
			return true
		})
	}
	return n
}

// restore founds the next generation on a machine.
func (w *World) restore(m *Machine, off bool) {
	id := core.Identity{ID: m.id, Name: m.called, Address: m.address(), Server: true, Host: m.Host, Key: m.sender.Key}
	clear(w.access.admissions) // a signature is for one generation
	if id.ID == 0 {            // under its first name, whoever had that
		m.named, m.called = m.named+1, m.Name
		id.Name, id.Key = m.Name, m.newKey()
	}
	w.judges.snapshots.restored(w.backup.Meta())
	id, b, err := core.Restore(id, w.backup, off, m.level, m.time())
	if err != nil {
		w.fail("a cluster can be restored", "on %s: %v", m.Name, err)
		return
	}
	w.generation = id.Generation
	w.backup.VMs("", func(vm *logv1.VM) bool { // what clients find from now on
		w.judges.disks.restored(vm)
		w.history = append(w.history, &Operation{
			Verb: Restored, Name: vm.Name, VM: vm, Call: w.now, Return: w.now, Revision: w.backup.Revision(),
		})
		return true
	})
	m.admitted(id, b)
	if !off {
		w.fired("Unsettled")
		if w.cfg.Seed%2 == 0 { // in every other world an operator confirms it later
			w.later(int64(2*time.Second), w.confirmsOld)
		}
	}
}

// rejoin takes the machine into the restored cluster as what it was; as a new one,
// when that does not know it any more.
func (k *keeper) rejoin() {
	m := k.m
	k.ask(&Operation{Verb: Readmit, Name: m.called, machine: m}, func(op *Operation) {
		switch {
		case op.Unknown:
			k.after(time.Second, k.rejoin)
		case op.Error != nil:
			m.powerOff()
			m.wipe()
			m.boot()
			k.after(time.Second, k.join)
		default:
			m.stopDaemon(true)
			m.called = op.Node.GetName()
			if err := m.join(op.Node, k.w.servers()); err != nil {
				k.w.fail("a node can rejoin", "%s: %v", m.Name, err)
			}
			k.w.fired("Rejoined")
			k.done()
		}
	})
}

// confirmsOld has an operator confirm that the machines of the generation before a restore are off,
// except those that respond: once it is true.
func (w *World) confirmsOld() {
	n := &w.judges.newest
	if n.vms != nil && !n.meta.GetUnsettled() && n.meta.GetGeneration() == w.generation {
		return
	}
	w.later(int64(2*time.Second), w.confirmsOld)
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
			lives = lives || d.alive()
			return !lives
		})
		if lives && !responds(m) {
			return
		}
	}
	op := &Operation{Verb: ConfirmOldOff}
	for _, n := range silent {
		op.silent = append(op.silent, n.Id)
	}
	w.fired("ConfirmedOld")
	w.tidier.begin(op, nil)
}
