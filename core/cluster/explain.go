package cluster

import (
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Explain says for every host what placement thinks of it for a VM, as things
// stand, and where the VM is and why.
func (s *State) Explain(name string) (*logv1.Explanation, *logv1.Error) {
	vm := s.VM(name)
	if vm == nil {
		return nil, noVM(name).Error
	}
	out := &logv1.Explanation{Vm: s.Shown(vm), Revision: s.Revision()}
	n := s.needOf(vm)
	fits, hosts := 0, 0
	s.Nodes(func(node *logv1.Node) bool {
		if node.Host == nil || node.Lost {
			return true
		}
		hosts++
		h := scheduleHost(node, s.overcommit())
		v := &logv1.Verdict{NodeId: node.Id, Node: node.Name, Load: h.Load(), Chosen: vm.Placement.GetNodeId() == node.Id}
		if at(vm, node.Id) != nil { // what it holds itself does not stand in its own way
			mine := schedule.Resources{MilliCPU: n.MilliCPU, MemoryMiB: n.MemoryMiB, DiskMiB: n.DiskMiB}
			h.Used.MilliCPU -= min(mine.MilliCPU, h.Used.MilliCPU)
			h.Used.MemoryMiB -= min(mine.MemoryMiB, h.Used.MemoryMiB)
			h.Used.DiskMiB -= min(mine.DiskMiB, h.Used.DiskMiB)
		}
		s.lookAt(h, n, vm.Uid)
		for _, o := range schedule.Obstacles(nil, h, n) {
			v.Reasons = append(v.Reasons, o.String())
		}
		if why := s.didNotStart(vm, node.Id); why != "" {
			v.Reasons = append(v.Reasons, why)
		}
		if home := s.Node(vm.Placement.GetNodeId()); home.GetHost() != nil && home.Id != node.Id && silent(home) && waitsForHost(vm) && len(vm.Disks) > 0 {
			v.Reasons = append(v.Reasons, text.Sentence(text.LocalElsewhere.With("disks", home.Name)))
		}
		if v.Fits = len(v.Reasons) == 0; v.Fits {
			fits++
		}
		out.Verdicts = append(out.Verdicts, v)
		return true
	})
	out.Summary = text.Sentence(s.summary(vm, fits, hosts))
	return out, nil
}

func (s *State) summary(vm *logv1.VM, fits, hosts int) string {
	p := vm.Placement
	if p == nil {
		if o := vm.GetMigration().GetOther(); o != nil && vm.Deleting {
			return text.DeletingBecause.With(s.deletionWaits(vm))
		}
		if vm.Deleting || !vm.Run {
			return text.StoppedUnplaced.With()
		}
		if s.Unsettled(vm) {
			return vm.GetStatus().GetMessage() + "; " + s.UnsettledUntil()
		}
		if l := s.needOf(vm).Local; len(l) > 0 {
			return text.WaitsForHostWith.With(l[0].Where, l[0].What, fits, hosts)
		}
		why := text.WaitsForHost.With(fits, hosts)
		if l := afterLoss(vm); l != "" {
			why += "; " + l
		}
		return why
	}
	node := s.Node(p.NodeId)
	why := text.PlacedMostFree.With(node.GetName(), p.Incarnation.GetIndex())
	if m := vm.Migration; !m.GetOffline() && m.GetId() != 0 && m.Id == p.Incarnation.GetIndex() {
		why = text.CameLive.With(m.From, node.GetName(), m.Id)
	} else if l := s.needOf(vm).Local; len(l) > 0 {
		why = text.PlacedForLocal.With(node.GetName(), p.Incarnation.GetIndex(), l[0].What)
	}
	switch {
	case vm.Deleting:
		why = text.DeletingBecause.With(s.deletionWaits(vm))
	case s.Held(node) != "":
		why += "; " + text.But.With(s.Held(node))
	case silent(node):
		why = s.awaitsHost(vm, node)
	case moving(vm):
		why += "; " + text.BeingMoved.With(s.movingText(vm), vm.Migration.Message)
	case leavesOffline(vm) && p.Leaving:
		why += "; " + text.LeavesIt.With()
	case p.Leaving && p.UnlessRun:
		why += "; " + text.TriedElsewhere.With()
	case p.Leaving:
		why += "; " + text.LeavesItDrained.With()
	case p.Held:
		why += "; " + text.StoppedUntilRestore.With(node.GetName())
	case node.GetDrain() != nil && s.stepOf(node, vm, false) == logv1.DrainStep_DRAIN_STEP_NEXT:
		why += "; " + text.LeavesInTurn.With()
	case vm.GetStatus().GetReason() == diskFull:
		why += "; " + text.PausedBecause.With(vm.Status.Message)
	case looping(vm) != "":
		why += "; " + looping(vm)
	case afterLoss(vm) != "":
		why += "; " + afterLoss(vm)
	case restarted(vm) != "":
		why += "; " + restarted(vm)
	case vm.PauseSession != 0:
		why += "; " + text.PausedWhileBackedUp.With()
	case vm.Paused:
		why += "; " + text.PausedUntilResume.With(vm.Name)
	}
	if t := triedBefore(vm); t != "" && !vm.Deleting {
		why += "; " + t
	}
	if r := s.resized(vm); r != "" && !silent(node) {
		why += "; " + r
	}
	return why
}
