package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The same path has other data on each host. So a VM with a share, or with a disk at a path of its host, stays on
// the first host that it gets, whatever its on_host_loss is. If that host declares all these paths as shared file
// systems, the VM may also run on the other hosts that do.

// dataPaths returns the paths of its host that the next start of a VM may use.
func (s *State) dataPaths(vm *logv1.VM) []string {
	paths := vmspec.DataPaths(vm.Spec, vm.Runner)
	if vm.TakeOver != "" {
		paths = append(paths, vm.TakeOver)
	}
	if !awaitsNixBuild(vm) {
		return paths
	}

	// Until the spec is built, the last build may start in its place, and shows what the modules share.
	for _, earlier := range slices.Backward(s.History(vm.Name)) {
		if earlier.Runner != nil {
			return append(paths, vmspec.DataPaths(earlier.Spec, earlier.Runner)...)
		}
	}
	return paths
}

// unsharedPath returns the first of paths that a host, which may be nil, has not declared as shared, or "".
func unsharedPath(paths []string, host *logv1.Node) string {
	shared := host.GetHost().GetFacts().GetSharedPaths()
	for _, path := range paths {
		if !bootspec.Within(path, shared) {
			return path
		}
	}
	return ""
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
	return unsharedPath(s.dataPaths(vm), host)
}

// recordShares notes in vm whose directories it uses, and reports whether that has changed.
func (s *State) recordShares(vm *logv1.VM) bool {
	oldHost := vm.ShareNodeId
	wasShared := vm.UsesSharedPaths

	// An unplaced VM that has paths keeps its last host, because the data is still there.
	switch {
	case len(s.dataPaths(vm)) == 0:
		vm.ShareNodeId = 0
	case vm.Placement != nil:
		vm.ShareNodeId = vm.Placement.NodeId
	}
	vm.UsesSharedPaths = vm.ShareNodeId != 0 && s.tyingPath(vm) == ""

	return vm.ShareNodeId != oldHost || vm.UsesSharedPaths != wasShared
}

// addShareNeeds restricts a VM to the hosts that have the directories which it has used.
func (s *State) addShareNeeds(need *schedule.Requirements, vm *logv1.VM) {
	if vm.ShareNodeId == 0 {
		return
	}

	path := s.tyingPath(vm)
	if path == "" {
		need.SharedPaths = s.dataPaths(vm)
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
	return !record.IsTiedByShare(vm) && unsharedPath(s.dataPaths(vm), s.Node(node)) == ""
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
	return text.TiedByShare.With(path, hostName), text.DeclareSharedPath.With(path)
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

// explainShares returns a clause about the directory that ties a VM to an existing host, or "".
func (s *State) explainShares(vm *logv1.VM) string {
	isTemporary := vm.TakeOver != ""
	if isTemporary || vm.Deleting || s.hasLostShare(vm) {
		return ""
	}

	why, advice := s.whySharesStay(vm)
	if why == "" {
		return ""
	}
	return "; " + why + ", so it stays there whatever on_host_loss is; " + advice
}
