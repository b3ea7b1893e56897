package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// loseAll removes nodes as lost, one after another.
func (k *keeper) loseAll(names []string) {
	if len(names) == 0 {
		k.endChore()
		return
	}
	if k.w.newest.nodes == nil { // removeAsLost looks the node up there
		k.runAfter(time.Millisecond, func() { k.loseAll(names) })
		return
	}
	k.removeAsLost(names[0], func() { k.loseAll(names[1:]) })
}

// rejoinLate rejoins when the other hosts have had time to start the VMs of the backup.
func (k *keeper) rejoinLate() {
	if meta := k.w.newest.meta; meta == nil || meta.Unsettled {
		k.runAfter(time.Second, k.rejoinLate)
		return
	}
	k.runAfter(20*time.Second, k.rejoinCluster)
}

// rejoinCluster readmits the machine to the restored cluster. If that is rejected, the machine is
// wiped and joins as a new node.
func (k *keeper) rejoinCluster() {
	m := k.m
	Emit(k.w, LevelDeclared{m.id, m.level}) // the daemon may not have started since an upgrade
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
func (p *Pool) confirmOldHostsOff() {
	w := p.w
	n := &w.newest
	if n.vms != nil && !n.meta.GetUnsettled() && n.meta.GetGeneration() == w.generation {
		return
	}
	w.runLater(int64(2*time.Second), p.confirmOldHostsOff)
	leader := w.Leader()
	if leader == nil || p.tidier.op != nil {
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
	p.tidier.beginOp(op, nil)
}
