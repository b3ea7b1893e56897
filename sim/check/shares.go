package check

import (
	"strings"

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
	// takesOverOn has, by uid, the id of the host that a take-over has named, until the VM's first guest starts.
	takesOverOn map[string]uint64
}

// KeepsShares is the promise about the data in shared directories.
const KeepsShares = "a VM stays with the data of its shares"

const hasShares = "a VM has its shares where it runs"

func (ck *sharesChecker) subscribe(w *env) {
	w.onGap(func(state *cluster.State) { ck.loadState(w, state) })
	w.onEntry(ck.onEntry)
	on(w, func(e world.EntryApplied) {
		accepted := w.access.acceptedCommand(e.Changes)
		ck.followHosts(w, accepted)
		ck.followTakeOvers(w, accepted)
	})
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

// onEntry checks the VMs that an entry has placed, or given another spec.
func (ck *sharesChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		shares := change.New.GetSpec().AttachedShares()
		if len(shares) == 0 {
			continue
		}

		for _, placement := range bothPlacements(change.New) {
			machine := w.ByID(placement.GetNodeId())
			isNew := placement.GetIncarnation().GetIndex() == latest.Index

			// The other placement of a migration never runs the new spec.
			hasNewSpec := placement == change.New.Placement && change.New.SpecGeneration != change.Old.GetSpecGeneration()
			needsCheck := isNew || hasNewSpec
			if machine == nil || !needsCheck {
				continue
			}

			w.checks["shares"]++
			if !machine.CanServeShares(shares) {
				w.FailRun(hasShares, "index %d: %s (spec %d) is placed on %s, which cannot share %s with it (virtiofsd %t, its QEMU %t, folders %v)",
					latest.Index, change.Name, change.New.SpecGeneration, machine.Name, shares[0].Source,
					machine.HasVirtiofsd(), machine.QemuShares(), machine.AllowedPaths())
			}
		}
	}
}

func (ck *sharesChecker) onGuestStart(w *env, g *world.Guest) {
	delete(ck.takesOverOn, g.Instance.UID)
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
	ck.takesOverOn = map[string]uint64{}
	state.VMs("", func(vm *logv1.VM) bool {
		if vm.ShareNodeId != 0 {
			ck.usedOn[vm.Uid] = w.ByID(vm.ShareNodeId)
		}
		return true
	})
}

// followHosts checks the VMs with shares that the newest entry has given another host.
func (ck *sharesChecker) followHosts(w *env, accepted *logv1.Command) {
	latest := &w.Newest
	for _, change := range latest.ChangedVMs {
		vm := change.New
		if len(sharedDirectories(vm)) == 0 {
			delete(ck.usedOn, change.Old.GetUid())
			continue
		}

		if granter := accepted.GetCreateVm().GetShareNodeId(); granter != 0 && change.Old == nil {
			ck.usedOn[vm.Uid] = w.ByID(granter)
		}

		oldHost := latest.Nodes[change.Old.GetShareNodeId()]
		isHostRemoved := oldHost.GetHost() == nil || oldHost.Lost
		isStartedByUser := accepted.GetPower().GetRun() && accepted.GetPower().Name == vm.Name
		if isHostRemoved && isStartedByUser { // the user accepts the directories of another host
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
			w.FailRun(KeepsShares, "index %d: %s has used %v on %s, and is placed on %s",
				latest.Index, vm.Name, sharedDirectories(vm), from.Name, to.Name)
		}
	}
}

// followTakeOvers checks that a VM is placed only on the host of its take-over until it has run, unless that host was removed.
func (ck *sharesChecker) followTakeOvers(w *env, accepted *logv1.Command) {
	latest := &w.Newest
	for _, change := range latest.ChangedVMs {
		vm := change.New
		if takeOver := accepted.GetCreateVm().GetTakeOver(); takeOver != nil && change.Old == nil {
			// any order: names are unique
			for id, node := range latest.Nodes {
				if node.Name == takeOver.Node {
					ck.takesOverOn[vm.GetUid()] = id
				}
			}
		}

		named := latest.Nodes[ck.takesOverOn[vm.GetUid()]]
		if named.GetHost() == nil || named.Lost || vm.GetPlacement() == nil {
			continue
		}
		if vm.Placement.NodeId != named.Id {
			w.FailRun(KeepsShares, "index %d: %s takes over a directory of %s, and is placed on %s",
				latest.Index, vm.Name, named.Name, vm.Placement.Node)
		}
	}
}

// sharedDirectories returns the sources of the shares of a VM, which may be nil, except the Nix store.
// A NixOS disk with an absolute path counts as a share.
func sharedDirectories(vm *logv1.VM) (list []string) {
	for _, share := range vm.GetSpec().GetShares() {
		if share.Source != "/nix/store" {
			list = append(list, share.Source)
		}
	}
	for _, disk := range vm.GetSpec().GetNixos().GetDisks() {
		if strings.HasPrefix(disk.Path, "/") {
			list = append(list, disk.Path)
		}
	}
	return list
}

// declaresShares reports whether all shares of a VM are within the shared paths of a host.
func declaresShares(declared []string, vm *logv1.VM) bool {
	for _, dir := range sharedDirectories(vm) {
		if !bootspec.Within(dir, declared) {
			return false
		}
	}
	return true
}

// canServeSharesOf reports whether a machine has the software and the allowed directories for the shares of a VM, if it has any.
func canServeSharesOf(machine *world.Machine, vm *logv1.VM) bool {
	shares := vm.Spec.AttachedShares()
	return len(shares) == 0 || machine.CanServeShares(shares)
}

// hasSharesOn reports whether a host has the directories that a VM has used.
func hasSharesOn(host *logv1.Node, vm *logv1.VM) bool {
	if vm.ShareNodeId == 0 || vm.ShareNodeId == host.Id {
		return true
	}
	return vm.UsesSharedPaths && declaresShares(host.Host.GetFacts().GetSharedPaths(), vm)
}
