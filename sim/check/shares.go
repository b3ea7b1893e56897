package check

import (
	"maps"
	"slices"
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
// must have been removed, and a user must have started the VM since. Such a VM may try several hosts until it has run.
// No host creates a directory that the VM has used on another one.
type sharesChecker struct {
	usedOn map[string]shareHost // by uid: the machine whose directories a VM has used last
	// takesOverOn has, by uid, the id of the host that a take-over has named, until the VM's first guest starts.
	takesOverOn map[string]uint64
	declared    map[uint64][]string // by node: the shared paths that it has reported last
	seeks       map[string]bool     // by uid: the VM has lost the machine with its directories, and has not run since
	// startedWith has, by uid and directory, the machine on which a VM has first started with a directory of its present spec.
	startedWith map[string]map[string]shareHost
}

// shareHost is a machine, with the id that it had when a VM used it. A machine that joins again gets another id.
type shareHost struct {
	machine *world.Machine
	id      uint64
}

func shareHostOf(w *env, id uint64) shareHost { return shareHost{machine: w.ByID(id), id: id} }

// isSame reports whether two hosts have the same directories: they are one node, or one machine under two ids.
// The recorded ids decide for a clone that has replaced its original, because the wiped original has no id any more.
func (h shareHost) isSame(other shareHost) bool {
	return h.id == other.id || h.machine.ID == other.machine.ID
}

// KeepsShares is the promise about the data in shared directories.
const KeepsShares = "a VM stays with the data of its shares"

// CreatesNoUsedShare is the promise that a missing share stops a VM.
const CreatesNoUsedShare = "no empty directory replaces a share"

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
	on(w, func(e world.ShareCreated) { ck.onShareCreated(w, e) })
}

func (ck *sharesChecker) onShareCreated(w *env, e world.ShareCreated) {
	w.checks["shares"]++
	if first, isUsed := ck.startedWith[e.UID][e.Path]; isUsed && !first.isSame(shareHost{machine: e.Machine, id: e.Machine.ID}) {
		w.FailRun(CreatesNoUsedShare, "%s creates %s for %s, which has used that directory on %s", e.Machine.Name, e.Path, e.UID, first.machine.Name)
	}
}

// recordStart notes the directories with which a guest starts. An instance that the cluster has replaced does not count.
func (ck *sharesChecker) recordStart(w *env, g *world.Guest) {
	// any order: uids are unique
	for _, vm := range w.Newest.VMs {
		if vm.Uid != g.Instance.UID || vm.Placement.GetNodeId() != g.Machine.ID {
			continue
		}

		delete(ck.seeks, vm.Uid)
		if ck.startedWith[vm.Uid] == nil {
			ck.startedWith[vm.Uid] = map[string]shareHost{}
		}
		present := shareHost{machine: g.Machine, id: g.Machine.ID}
		for _, dir := range sharedDirectories(vm) {
			if _, isUsed := ck.startedWith[vm.Uid][dir]; !isUsed {
				ck.startedWith[vm.Uid][dir] = present
			}
			checkCannotCreate(w, vm, dir, ck.startedWith[vm.Uid][dir], present)
		}
	}
}

// checkCannotCreate checks that a VM's record forbids its present machine to create a directory from its first one.
// A shared path is no protection, because the machine may withdraw it before the next start. Few seeds have that order.
func checkCannotCreate(w *env, vm *logv1.VM, dir string, first, present shareHost) {
	if !first.isSame(present) && !slices.Contains(vm.ExistingPaths, dir) {
		w.FailRun(CreatesNoUsedShare, "%s has used %s on %s, and starts on %s without that among its existing paths",
			vm.Name, dir, first.machine.Name, present.machine.Name)
	}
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
	ck.recordStart(w, g)
	if len(g.Shares) == 0 {
		return
	}
	w.checks["shares"]++
	if !g.Machine.CanServeShares(g.Shares) {
		w.FailRun(hasShares, "%s: %s begins with shares, and nothing here can serve them, or none of it may", g.Machine.Name, g.Instance)
	}
}

func (ck *sharesChecker) loadState(w *env, state *cluster.State) {
	ck.usedOn = map[string]shareHost{}
	ck.takesOverOn = map[string]uint64{}
	ck.declared = map[uint64][]string{}
	ck.seeks = map[string]bool{}
	ck.startedWith = map[string]map[string]shareHost{}
	for node := range state.Nodes {
		ck.recordDeclaration(node)
	}

	state.VMs("", func(vm *logv1.VM) bool {
		ck.seeks[vm.Uid] = vm.SeeksPaths
		if vm.UsesSharedPaths && state.Node(vm.ShareNodeId).GetHost().GetFacts() == nil { // only the VM has the declaration of a removed host
			ck.declared[vm.ShareNodeId] = append(ck.declared[vm.ShareNodeId], sharedDirectories(vm)...)
		}
		if vm.ShareNodeId != 0 {
			ck.usedOn[vm.Uid] = shareHostOf(w, vm.ShareNodeId)
		}
		return true
	})
}

func (ck *sharesChecker) recordDeclaration(node *logv1.Node) {
	if facts := node.GetHost().GetFacts(); facts != nil {
		ck.declared[node.Id] = facts.SharedPaths
	}
}

// followHosts checks the VMs with shares that the newest entry has given another host.
func (ck *sharesChecker) followHosts(w *env, accepted *logv1.Command) {
	latest := &w.Newest
	// any order: each node has its own entry
	for _, node := range latest.Nodes {
		ck.recordDeclaration(node)
	}

	for _, change := range latest.ChangedVMs {
		checkAddedPaths(w, change, accepted)

		vm := change.New
		isDropped := func(dir string, _ shareHost) bool { return !slices.Contains(sharedDirectories(vm), dir) }
		maps.DeleteFunc(ck.startedWith[change.Old.GetUid()], isDropped)
		if len(sharedDirectories(vm)) == 0 {
			delete(ck.usedOn, change.Old.GetUid())
			continue
		}

		if granter := accepted.GetCreateVm().GetShareNodeId(); granter != 0 && change.Old == nil {
			ck.usedOn[vm.Uid] = shareHostOf(w, granter)
		}
		for _, restored := range accepted.GetRestoreBackup().GetVms() {
			isCreated := restored.Name == vm.Name && change.Old == nil
			if isCreated && latest.Nodes[restored.ShareNodeId].GetHost() != nil {
				ck.usedOn[vm.Uid] = shareHostOf(w, restored.ShareNodeId)
			}
		}

		oldHost := latest.Nodes[change.Old.GetShareNodeId()]
		isHostRemoved := oldHost.GetHost() == nil || oldHost.Lost
		isStartedByUser := accepted.GetPower().GetRun() && accepted.GetPower().Name == vm.Name
		if isHostRemoved && isStartedByUser { // the user accepts the directories of another host
			delete(ck.usedOn, vm.Uid)
			ck.seeks[vm.Uid] = true
		}
		if change.Old == nil && accepted.GetRestoreBackup() != nil {
			ck.seeks[vm.Uid] = vm.ShareNodeId == 0
		}
		if vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING {
			delete(ck.seeks, vm.Uid)
		}
		if vm.Placement == nil {
			if ck.seeks[vm.Uid] && change.Old.GetPlacement().GetUnlessRun() {
				delete(ck.usedOn, vm.Uid)
			}
			continue
		}

		from := ck.usedOn[vm.Uid]
		to := shareHostOf(w, vm.Placement.NodeId)
		ck.usedOn[vm.Uid] = to
		if from.machine == nil || to.machine == nil || from.isSame(to) {
			continue
		}
		if !declaresShares(ck.declared[from.id], vm) || !declaresShares(ck.declared[to.id], vm) {
			w.FailRun(KeepsShares, "index %d: %s has used %v on %s, and is placed on %s",
				latest.Index, vm.Name, sharedDirectories(vm), from.machine.Name, to.machine.Name)
		}
	}
}

// checkAddedPaths checks that a path becomes an existing one only by a restore from a backup, or when the VM leaves the
// host of its shares. Otherwise no host would create a new share.
func checkAddedPaths(w *env, change newest.VMChange, accepted *logv1.Command) {
	oldHost := change.Old.GetShareNodeId()
	if change.Old == nil { // a request can name the first host, and the same entry can place the VM on another one
		oldHost = accepted.GetCreateVm().GetShareNodeId()
	}

	hasLeftHost := oldHost != 0 && oldHost != change.New.GetShareNodeId()
	isRestored := slices.ContainsFunc(accepted.GetRestoreBackup().GetVms(), func(vm *logv1.RestoredVM) bool { return vm.Name == change.Name })
	if hasLeftHost || isRestored {
		return
	}

	for _, path := range change.New.GetExistingPaths() {
		if !slices.Contains(change.Old.GetExistingPaths(), path) {
			w.FailRun(hasShares, "index %d: %s gets the existing path %s without a restore or a change of its host", w.Newest.Index, change.Name, path)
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
	for _, mount := range vm.GetSpec().GetFlake().GetConfig().GetMounts() {
		if strings.HasPrefix(mount.Source, "/") && !strings.HasPrefix(mount.Source, "/nix/store") {
			list = append(list, mount.Source)
		}
	}
	return append(list, vm.GetSpec().GetFlake().GetConfig().GetHostCredentials()...)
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
	declares := declaresShares(host.Host.GetFacts().GetSharedPaths(), vm)
	if vm.ShareNodeId == 0 { // a VM with copies begins on a host from which it can fail over
		return declares || vm.Spec.Copies <= 1
	}

	isUnmounted := func(dir string) bool { return bootspec.Within(dir, host.Host.GetFacts().GetEmptyPaths()) }
	if vm.UsesSharedPaths && slices.ContainsFunc(sharedDirectories(vm), isUnmounted) {
		return false
	}
	return vm.ShareNodeId == host.Id || (vm.UsesSharedPaths && declares)
}
