package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
)

// statusMismatch compares the records of a placed VM with its machine, and describes a difference or
// returns "". A converged cluster has none:
//   - The status has the attempt and the spec that run, or the exit code of the last run.
//   - The recorded lease and the one that the shim enforces are those of the settings.
//   - Each host that should keep the VM's build has it, if another host can supply it.
func (w *env) statusMismatch(v *cluster.State, vm *logv1.VM) string {
	p := vm.Placement
	st := vm.Status
	m := w.ByID(p.GetNodeId())
	if m == nil {
		return ""
	}
	w.checks["status"]++
	d, _ := m.Dirs.Get(vm.Uid)
	switch {
	case p.Node != v.Node(p.NodeId).Name:
		return "is recorded on " + p.Node + ", which has another name"
	case d == nil:
		return ""
	case d.Guest == nil:
		if e := d.Exit; e != nil && vocab.ReasonOf(st) == vocab.Exited &&
			(st.Attempt != e.Instance.Attempt || st.ExitCode != world.ExitReport(*e).Code || st.Message != world.ExitReport(*e).Message) {
			return fmt.Sprintf("has ended with %+v, and the status is %v", *e, st)
		}
		return ""
	case st.Attempt != d.Guest.Instance.Attempt || st.SpecGeneration != d.SpecGeneration ||
		st.AssignmentRevision != vm.AssignmentRevision || st.BuildMessage != "":
		return fmt.Sprintf("runs spec %d as %s with the assignment %d, and the status is %v", d.SpecGeneration, d.Guest.Instance, vm.AssignmentRevision, st)
	case d.Shim == nil: // the lease of an orphan can't change
		return ""
	}
	want := map[logv1.LeaseClass]uint32{
		logv1.LeaseClass_LEASE_CLASS_SHORT: cmp.Or(vm.Spec.LeaseMs(), v.Settings().LeaseMs), logv1.LeaseClass_LEASE_CLASS_LONG: v.Settings().LongLeaseMs,
	}[p.Lease]
	if p.Lease != d.Lease.Class || p.LeaseMs != want || d.Lease.Ms != want || p.Lease != w.leaseClassFor(vm, m) {
		return fmt.Sprintf("runs under the lease %+v, and the placement is %v", d.Lease, p)
	}
	return w.prebuildMismatch(v, vm)
}

// leaseClassFor returns the class of lease that docs/architecture.md gives a VM on a machine.
func (w *env) leaseClassFor(vm *logv1.VM, m *world.Machine) logv1.LeaseClass {
	hosts := 0
	for _, n := range w.Newest.Nodes { // any order: counts up to two
		if n.Host != nil {
			hosts++
			if hosts == 2 {
				break
			}
		}
	}
	switch {
	case hosts < 2:
		return logv1.LeaseClass_LEASE_CLASS_NONE
	case staysOnHost(vm) || vm.Spec.GetBoot() == nil && !m.HoldsForks():
		return logv1.LeaseClass_LEASE_CLASS_LONG
	case len(vm.Volumes) > 0: // data of an earlier spec may keep the VM on its host
		return max(vm.Placement.Lease, logv1.LeaseClass_LEASE_CLASS_LONG)
	}
	return logv1.LeaseClass_LEASE_CLASS_SHORT
}

func (w *env) prebuildMismatch(v *cluster.State, vm *logv1.VM) string {
	var mirrors []uint64
	for _, volume := range w.Newest.VolumesOf(vm) {
		for _, c := range volume.Copies {
			if c.Mirror != nil && vmspec.NixBuilt(vm.Spec) && c.NodeId != vm.Placement.NodeId && !slices.Contains(mirrors, c.NodeId) {
				mirrors = append(mirrors, c.NodeId)
			}
		}
	}
	if slices.ContainsFunc(mirrors, func(id uint64) bool { return !slices.Contains(vm.PreparedNodes, id) }) {
		return fmt.Sprintf("has copies on the nodes %v, and prebuilds on %v", mirrors, vm.PreparedNodes)
	}
	if len(vm.PreparedNodes) > max(int(vm.Spec.Prebuild), len(mirrors)) || slices.Contains(vm.PreparedNodes, vm.Placement.NodeId) {
		return fmt.Sprintf("needs %d prebuilds on other hosts, and has them on the nodes %v", vm.Spec.Prebuild, vm.PreparedNodes)
	}
	for _, id := range vm.PreparedNodes {
		m := w.ByID(id)
		if m == nil || v.Node(id).GetHost() == nil || len(w.StillBroken) > 0 || vm.Runner == nil {
			continue
		}
		if !slices.Contains(m.Nix.Roots[world.PrebuildPrefix+vm.Uid], vm.Runner.StorePath) || !slices.Contains(vm.Runner.Nodes, id) {
			return fmt.Sprintf("is not prebuilt on %s; the nodes %v have its build", m.Name, vm.Runner.Nodes)
		}
	}
	return ""
}

// hasAllVoters reports whether a node's list of servers has each voter with its present address.
func hasAllVoters(servers []*logv1.Node, v *cluster.State) bool {
	return !slices.ContainsFunc(v.Meta().Voters, func(id uint64) bool {
		return !slices.ContainsFunc(servers, func(s *logv1.Node) bool { return s.Id == id && s.Address == v.Node(id).GetAddress() })
	})
}

// unusedPages describes the lease pages of a host's epoch that neither the settings nor a VM need.
// Such a page ends the epoch if it expires. A host with an orphan keeps its pages.
func (w *env) unusedPages(v *cluster.State, m *world.Machine) (why []string) {
	h := v.Node(m.ID).GetHost()
	if h == nil || slices.ContainsFunc(m.Guests, func(g *world.Guest) bool { return g.Dir.Shim == nil }) {
		return nil
	}
	needed := []uint32{v.Settings().LeaseMs, v.Settings().LongLeaseMs}
	v.Placed(m.ID, func(vm *logv1.VM) bool {
		needed = append(needed, vm.Placement.GetTargetLeaseMs(), vm.Migration.GetOther().GetTargetLeaseMs())
		return true
	})
	for _, p := range world.SortedValues(m.Pages) {
		current := p.Host.Epoch == h.Epoch && p.Host.Generation == w.Generation && p.Host.ID == fmt.Sprint(m.ID)
		if ms := uint32(p.Lease / 1e6); current && !slices.Contains(needed, ms) {
			why = append(why, fmt.Sprintf("%s keeps a lease of %d ms that no VM needs", m.Name, ms))
		}
	}
	return why
}
