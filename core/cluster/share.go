package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The same path has other data on each host. So a VM with a share, or with a disk at a path of its host, stays on
// the first host that it gets, whatever its on_host_loss is. If that host declares all these paths as shared file
// systems, the VM may also run on the other hosts that do.
//
// A start creates a missing share, as microvm.nix does. That is right only for a new one. So when a VM changes its host,
// or comes from a backup, its paths are recorded as VM.existing_paths, and no host creates those.

// dataPaths returns the paths of its host that the next start of a VM may use.
func (s *State) dataPaths(vm *logv1.VM) []string {
	paths := vmspec.DataPaths(vm.Spec, vm.Runner)
	if vm.TakeOver != "" {
		paths = append(paths, vm.TakeOver)
	}
	paths = append(paths, vm.Importing...)
	if !awaitsNixBuild(vm) {
		return paths
	}

	// Until the spec is built, the last build may start in its place, and shows what the modules share. For a restored VM,
	// only its backup shows that.
	return slices.Concat(paths, vm.ExistingPaths, pathsOfLastBuild(vm, s.History(vm.Name)))
}

// pathsOfLastBuild returns the paths of the newest built generation in a history, while the spec of a VM is not built.
// Invariant: a fallback has no other paths.
func pathsOfLastBuild(vm *logv1.VM, history []*logv1.Generation) []string {
	if !awaitsNixBuild(vm) {
		return nil
	}

	for _, earlier := range slices.Backward(history) {
		if earlier.Runner != nil {
			return vmspec.DataPaths(earlier.Spec, earlier.Runner)
		}
	}
	return nil
}

// containsPaths reports whether all has each of some paths.
func containsPaths(all, some []string) bool {
	return !slices.ContainsFunc(some, func(path string) bool { return !slices.Contains(all, path) })
}

// tyingPath returns a path that keeps a VM on its host, or "".
func (s *State) tyingPath(vm *logv1.VM) string {
	if vm.ShareNodeId == 0 {
		return ""
	}

	// Only this host can check that the original is off, even if others have the same files.
	if vm.TakeOver != "" {
		return vm.TakeOver
	}

	// Only this host gets the new volumes.
	if len(vm.Importing) > 0 {
		return vm.Importing[0]
	}

	// Only this host has the grant of a user, even if others have the same files.
	for _, share := range vm.Spec.GetShares() {
		if share.User != "" {
			return share.Source
		}
	}

	// A removed host has no facts, but its last declaration of shared paths remains valid.
	host := s.Node(vm.ShareNodeId)
	if host.GetHost().GetFacts() == nil && vm.UsesSharedPaths {
		return ""
	}
	return placement.UnsharedPath(host, s.dataPaths(vm))
}

// recordShares notes in vm whose directories it uses, and reports whether that has changed.
func (s *State) recordShares(vm *logv1.VM) bool {
	oldHost := vm.ShareNodeId
	wasShared := vm.UsesSharedPaths
	oldPaths := vm.ExistingPaths
	paths := s.dataPaths(vm)

	// An unplaced VM that has paths keeps its last host, because the data is still there.
	switch {
	case len(paths) == 0:
		vm.ShareNodeId = 0
	case vm.Placement != nil:
		vm.ShareNodeId = vm.Placement.NodeId
	}
	vm.UsesSharedPaths = vm.ShareNodeId != 0 && s.tyingPath(vm) == ""

	if hasChangedHost := oldHost != 0 && oldHost != vm.ShareNodeId; hasChangedHost {
		addExistingPaths(vm, paths)
	}
	if isDropped := func(path string) bool { return !slices.Contains(paths, path) }; slices.ContainsFunc(vm.ExistingPaths, isDropped) {
		vm.ExistingPaths = slices.DeleteFunc(slices.Clone(vm.ExistingPaths), isDropped)
	}

	return vm.ShareNodeId != oldHost || vm.UsesSharedPaths != wasShared || !slices.Equal(vm.ExistingPaths, oldPaths)
}

// addExistingPaths records in vm that some paths have had its data.
func addExistingPaths(vm *logv1.VM, paths []string) {
	vm.ExistingPaths = sortedSet(slices.Concat(vm.ExistingPaths, paths))
}

// restoreShares gives a VM that a backup creates the paths that it had, and their host. It does not store vm.
func (s *State) restoreShares(vm *logv1.VM, restored *logv1.RestoredVM) {
	addExistingPaths(vm, restored.ExistingPaths)
	if s.Node(restored.ShareNodeId).GetHost() != nil {
		vm.ShareNodeId = restored.ShareNodeId
	}
	vm.SeeksPaths = vm.ShareNodeId == 0 && len(vm.ExistingPaths) > 0
}

// checkExistingPaths refuses a list from a backup that no VM could have had.
func checkExistingPaths(paths []string) *logv1.Response {
	const (
		maxPaths  = 1024
		maxLength = 4096
	)
	isInvalid := func(path string) bool { return !strings.HasPrefix(path, "/") || len(path) > maxLength }
	if len(paths) > maxPaths || slices.ContainsFunc(paths, isInvalid) {
		return &logv1.Response{Error: text.Invalid("vms.existing_paths", text.RestoreMalformed)}
	}
	return nil
}

// withoutShareHost returns a VM as it is once it has left a host on which it has never run. A VM that still seeks its
// paths has not used those of that host, so they don't tie it.
func withoutShareHost(vm *logv1.VM) *logv1.VM {
	if !vm.SeeksPaths {
		return vm
	}
	vm = copyVM(vm)
	vm.ShareNodeId = 0
	vm.UsesSharedPaths = false
	return vm
}

// HostWithSharedPaths returns the emptiest host that declares some paths as shared and could run a spec now, or nil.
func (s *State) HostWithSharedPaths(spec *blixardv1.VMSpec, paths []string) *logv1.Node {
	need := s.specNeed(spec)
	need.SharedPaths = paths
	need.DiskMiB += s.ownDisksMiB(spec)
	id, _, _ := schedule.Choose(s.emptiestFirst(&need), &need)
	return s.Node(id)
}

// addShareNeeds restricts a VM to the hosts that have the directories which it has used.
func (s *State) addShareNeeds(need *schedule.Requirements, vm *logv1.VM) {
	if vm.ShareNodeId == 0 {
		need.Originals = s.originalsToAvoid(vm)

		// Any other first host would tie the VM, and its copies could never take over.
		if vm.Spec.GetCopies() > 1 {
			need.SharedPaths = vmspec.DataPaths(vm.Spec, nil)
		}
		return
	}

	path := s.tyingPath(vm)
	if path == "" {
		need.SharedPaths = s.dataPaths(vm)
		need.Mounts = bootspec.PathUses(vm.Spec, vm.Runner.GetHostShares())
		return
	}

	need.Local = append(need.Local, schedule.Local{
		Host:  vm.ShareNodeId,
		What:  text.PathNamed.With(path),
		Where: s.Node(vm.ShareNodeId).GetName(),
	})
}

// hasSharesOn reports whether another host than that of a VM has the VM's directories.
func (s *State) hasSharesOn(vm *logv1.VM, node uint64) bool {
	return !record.IsTiedByShare(vm) && placement.UnsharedPath(s.Node(node), s.dataPaths(vm)) == ""
}

// whySharesStay returns why its directories keep a VM on their host, and the remedy. why is "" if they don't.
func (s *State) whySharesStay(vm *logv1.VM) (why, advice string) {
	path := s.tyingPath(vm)
	if path == "" {
		return "", ""
	}

	hostName := s.Node(vm.ShareNodeId).GetName()
	if vm.TakeOver != "" {
		return text.TiedByTakeOver.With(path, hostName), text.StartFirst.With(vm.Name)
	}
	if len(vm.Importing) > 0 {
		return text.TiedByImport.With(path, hostName), text.StartFirst.With(vm.Name)
	}
	return text.TiedByShare.With(path, hostName), s.adviseOnPath(vm, path)
}

// checkEarlierShares refuses a rollback to paths of a host that the VM has left. Elsewhere they are empty, or have other data.
func (s *State) checkEarlierShares(vm *logv1.VM, earlier *logv1.Generation) *logv1.Response {
	host := cmp.Or(vm.Placement.GetNodeId(), vm.ShareNodeId)
	if earlier.ShareNodeId == 0 || earlier.ShareNodeId == host {
		return nil
	}

	inUse := s.dataPaths(vm)
	for _, path := range vmspec.DataPaths(earlier.Spec, earlier.Runner) {
		if !slices.Contains(inUse, path) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RollbackWithoutShare, vm.Name, path)
		}
	}
	return nil
}

// hasLostShare reports whether the only host with a directory of a VM was removed.
func (s *State) hasLostShare(vm *logv1.VM) bool {
	if vm.Placement != nil || s.tyingPath(vm) == "" {
		return false
	}
	host := s.Node(vm.ShareNodeId)
	return host.GetHost() == nil || host.Lost
}

// giveUpLostShare lets a VM that its user starts do without a removed host. The caller must store the modified vm.
func (tx *tx) giveUpLostShare(vm *logv1.VM) {
	if tx.hasLostShare(vm) {
		tx.addEvent(vocab.EventShareGivenUp, vm.Name, "", text.ShareGivenUp.With(tx.tyingPath(vm)))
		addExistingPaths(vm, slices.Concat(vmspec.DataPaths(vm.Spec, vm.Runner), pathsOfLastBuild(vm, tx.History(vm.Name))))
		vm.SeeksPaths = true
		vm.ShareNodeId = 0
		vm.TakeOver = ""
	}
}

// touchShares has the VMs of a host checked again, if its new facts declare other paths as shared.
func (tx *tx) touchShares(old, next *logv1.Node) {
	oldPaths := old.GetHost().GetFacts().GetSharedPaths()
	nextPaths := next.GetHost().GetFacts().GetSharedPaths()
	if slices.Equal(oldPaths, nextPaths) {
		return
	}

	for _, vm := range tx.placedOn(next.GetId()) {
		tx.touchedVMs = append(tx.touchedVMs, vm.Name)
	}
}

// localDataOf returns the plural noun for what keeps a VM on its host.
func localDataOf(vm *logv1.VM) string {
	if record.IsTiedByShare(vm) {
		return "shares"
	}
	return "disks"
}
