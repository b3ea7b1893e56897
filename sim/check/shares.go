package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// sharesChecker checks that a VM with shares is placed and started only where they can be served. The
// machine must allow the directories, and have virtiofsd and a capable hypervisor.
//
// A VM changes its host only if both machines have declared its directories as one file system. Otherwise its host
// must have been removed, and a user must have started the VM since.
type sharesChecker struct {
	usedOn map[string]*world.Machine // by uid: the machine whose directories a VM has used last
}

// KeepsShares is the promise about the data in shared directories.
const KeepsShares = "a VM stays with the data of its shares"

const hasShares = "a VM has its shares where it runs"

func (ck *sharesChecker) subscribe(w *env) {
	w.onGap(func(state *cluster.State) { ck.loadState(w, state) })
	w.onEntry(ck.onEntry)
	on(w, func(e world.EntryApplied) { ck.followHosts(w, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

// onEntry checks the VMs that an entry has placed, or given another spec.
func (ck *sharesChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		if len(c.New.GetSpec().AttachedShares()) == 0 {
			continue
		}
		for _, p := range []*logv1.Placement{c.New.GetPlacement(), c.New.GetMigration().GetOther()} {
			m := w.ByID(p.GetNodeId())
			renewed := p == c.New.Placement && c.New.SpecGeneration != c.Old.GetSpecGeneration() // the other placement of a migration never runs the new spec
			if m == nil || p.Incarnation.GetIndex() != n.Index && !renewed {
				continue
			}
			w.checks["shares"]++
			if !m.CanServeShares(c.New.Spec.AttachedShares()) {
				w.FailRun(hasShares, "index %d: %s (spec %d) is placed on %s, which cannot share %s with it (virtiofsd %t, its QEMU %t, folders %v)",
					n.Index, c.Name, c.New.SpecGeneration, m.Name, c.New.Spec.AttachedShares()[0].Source, m.HasVirtiofsd(), m.QemuShares(), m.AllowedPaths())
			}
		}
	}
}

func (ck *sharesChecker) onGuestStart(w *env, g *world.Guest) {
	if len(g.Shares) == 0 {
		return
	}
	w.checks["shares"]++
	if !g.Machine.CanServeShares(g.Shares) {
		w.FailRun(hasShares, "%s: %s begins with shares, and nothing here can serve them, or none of it may", g.Machine.Name, g.Instance)
	}
}

func (ck *sharesChecker) loadState(w *env, state *cluster.State) {
	ck.usedOn = map[string]*world.Machine{}
	state.VMs("", func(vm *logv1.VM) bool {
		if vm.ShareNodeId != 0 {
			ck.usedOn[vm.Uid] = w.ByID(vm.ShareNodeId)
		}
		return true
	})
}

// followHosts checks the VMs with shares that the newest entry has given another host.
func (ck *sharesChecker) followHosts(w *env, accepted *logv1.Command) {
	n := &w.Newest
	for _, c := range n.ChangedVMs {
		vm := c.New
		if len(sharedDirectories(vm)) == 0 {
			delete(ck.usedOn, c.Old.GetUid())
			continue
		}

		oldHost := n.Nodes[c.Old.GetShareNodeId()]
		isStartedByUser := accepted.GetPower().GetRun() && accepted.GetPower().Name == vm.Name
		if isStartedByUser && (oldHost.GetHost() == nil || oldHost.Lost) {
			delete(ck.usedOn, vm.Uid)
		}
		if vm.Placement == nil {
			continue
		}

		from := ck.usedOn[vm.Uid]
		to := w.ByID(vm.Placement.NodeId)
		ck.usedOn[vm.Uid] = to
		if from == nil || to == nil || from.ID == to.ID {
			continue
		}
		if !declaresShares(from.SharedPaths(), vm) || !declaresShares(to.SharedPaths(), vm) {
			w.FailRun(KeepsShares, "index %d: %s has used %v on %s, and is placed on %s", n.Index, vm.Name, sharedDirectories(vm), from.Name, to.Name)
		}
	}
}

// sharedDirectories returns the sources of the shares of a VM, which may be nil, except the Nix store.
func sharedDirectories(vm *logv1.VM) (list []string) {
	for _, share := range vm.GetSpec().GetShares() {
		if share.Source != "/nix/store" {
			list = append(list, share.Source)
		}
	}
	return list
}

// declaresShares reports whether all shares of a VM are within the shared paths of a host.
func declaresShares(declared []string, vm *logv1.VM) bool {
	return !slices.ContainsFunc(sharedDirectories(vm), func(dir string) bool { return !bootspec.Within(dir, declared) })
}

// hasSharesOn reports whether a host has the directories that a VM has used.
func hasSharesOn(host *logv1.Node, vm *logv1.VM) bool {
	if vm.ShareNodeId == 0 || vm.ShareNodeId == host.Id {
		return true
	}
	return vm.UsesSharedPaths && declaresShares(host.Host.GetFacts().GetSharedPaths(), vm)
}
