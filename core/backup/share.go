package backup

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"path"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A backup stores a share as a directory volume that the state doesn't have. The retention therefore keeps the last backup
// of a share, as it keeps that of a deleted volume. So does a server of release 0.1.0, which otherwise ignores the share.

// ShareUID returns the uid under which backups have a share. A deploy may create a VM again, so its name counts, and not its uid.
func ShareUID(vm, path string) string {
	return fmt.Sprintf("share-%.12x", sha256.Sum256([]byte(vm+"\x00"+path)))
}

// IsShare reports whether a saved volume is a share. Its name is then the path.
func IsShare(saved *logv1.SavedVolume) bool { return path.IsAbs(saved.GetName()) }

// HostOfPaths returns the node with the shares of a VM, or nil if the VM has had no host or that node was removed.
func HostOfPaths(s State, vm *logv1.VM) *logv1.Node {
	return s.Node(cmp.Or(vm.GetPlacement().GetNodeId(), vm.GetShareNodeId()))
}

// PathsOf returns what backups do with the paths that a VM writes on its host. The VM may be nil.
func PathsOf(s State, vm *logv1.VM) vmspec.BackupPaths {
	facts := HostOfPaths(s, vm).GetHost().GetFacts()
	shared := facts.GetSharedPaths()
	if facts == nil && vm.GetUsesSharedPaths() { // the last declaration of a removed host remains valid
		shared = []string{"/"}
	}
	return vmspec.BackupPathsOf(vm.GetSpec(), vm.GetRunner(), shared)
}

// IsIncomplete reports whether a success lacks a path that its VM writes. The result may be nil.
func IsIncomplete(result *logv1.BackupResult) bool {
	return result.GetError() == "" && result.GetAdvice() != ""
}
