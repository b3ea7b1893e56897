package client

import (
	"fmt"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// RemoveAllAsLost removes nodes as lost, one after another.
func (o *Operator) RemoveAllAsLost(names []string) {
	if len(names) == 0 {
		o.EndTask()
		return
	}
	if o.w.Newest.Nodes == nil { // RemoveAsLost looks the node up there
		o.RunAfter(time.Millisecond, func() { o.RemoveAllAsLost(names) })
		return
	}
	o.RemoveAsLost(names[0], func() { o.RemoveAllAsLost(names[1:]) })
}

// RejoinLate rejoins when the other hosts have had time to start the VMs of the backup. A host that has a guest
// and can't end child processes rejoins earlier, because the cluster waits for it (docs/backup.md).
func (o *Operator) RejoinLate() {
	isAwaited := slices.Contains(o.w.Newest.Meta.GetUncontainedHosts(), o.m.ID) && slices.ContainsFunc(o.m.Dirs.Values(), (*world.Dir).HasProcess)
	if meta := o.w.Newest.Meta; meta == nil || meta.Unsettled && !isAwaited {
		o.RunAfter(time.Second, o.RejoinLate)
		return
	}
	o.RunAfter(20*time.Second, o.RejoinCluster)
}

// RejoinCluster readmits the machine to the restored cluster. If that is rejected, the machine is
// wiped and joins as a new node.
func (o *Operator) RejoinCluster() {
	m := o.m
	world.Emit(o.w, world.LevelDeclared{Node: m.ID, Level: m.Level}) // the daemon may not have started since an upgrade
	o.RunOp(&Operation{Verb: Readmit, Name: m.NodeName, Machine: m}, func(op *Operation) {
		switch {
		case op.Unknown:
			o.RunAfter(time.Second, o.RejoinCluster)
		case op.Error != nil:
			m.PowerOff()
			m.WipeDisk()
			m.PowerOn()
			o.RunAfter(time.Second, o.JoinFresh)
		default:
			m.StopDaemon(true)
			m.NodeName = op.Node.GetName()
			if err := m.JoinCluster(op.Node, o.w.ServerList()); err != nil {
				o.w.FailRun("a node can rejoin", "%s: %v", m.Name, err)
			}
			o.w.CountEvent("Rejoined")
			o.EndTask()
		}
	})
}

// ConfirmOldHostsOff waits until no unresponsive host of the old generation runs a VM. An operator
// then confirms that those hosts are off.
func (p *Pool) ConfirmOldHostsOff() {
	w := p.w
	n := &w.Newest
	if n.VMs != nil && !n.Meta.GetUnsettled() && n.Meta.GetGeneration() == w.Generation {
		return
	}
	w.RunLater(int64(2*time.Second), p.ConfirmOldHostsOff)
	leader := w.Leader()
	if leader == nil || p.cleaner.op != nil {
		return
	}
	silent, _ := leader.Daemon.Node.View().OldHosts()
	// The command names the silent hosts, and all machines that the cluster doesn't have as old hosts.
	isNamed := func(m *world.Machine) bool {
		view := leader.Daemon.Node.View()
		return !view.Earlier(view.Node(m.ID)) || slices.ContainsFunc(silent, func(n *logv1.Node) bool { return n.Id == m.ID })
	}
	for _, m := range w.Machines {
		lives := false
		m.Dirs.Scan(func(uid string, d *world.Dir) bool {
			lives = d.HasProcess() && !strings.HasPrefix(uid, fmt.Sprint(w.Generation, "-")) // new VMs don't matter
			return !lives
		})
		if lives && isNamed(m) {
			return
		}
	}
	w.RestartOldDaemons()
	op := &Operation{Verb: ConfirmOldOff}
	for _, n := range silent {
		op.silentHosts = append(op.silentHosts, n.Id)
	}
	w.CountEvent("ConfirmedOld")
	p.cleaner.beginOp(op, nil)
}

// ConfirmUncontainedHostsOff runs ConfirmOldHostsOff if, after half of the wait for old leases, a host that can't
// end child processes has not rejoined (docs/backup.md).
func (p *Pool) ConfirmUncontainedHostsOff() {
	leader := p.w.Leader()
	if leader == nil {
		p.w.RunLater(int64(time.Second), p.ConfirmUncontainedHostsOff)
		return
	}
	p.w.RunLater(leader.Daemon.Node.View().SettledAfter()/2, func() {
		isMissing := func(id uint64) bool { n := p.w.Newest.Nodes[id]; return n == nil || n.Lost || n.Host.GetUnsearched() }
		if slices.ContainsFunc(p.w.Newest.Meta.GetUncontainedHosts(), isMissing) {
			p.ConfirmOldHostsOff()
		}
	})
}
