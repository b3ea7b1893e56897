package cluster

import (
	"cmp"
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// An import turns a share or an image of a host, the original, into an own disk of a flake's VM.
//
//	shared ── a spec lists the import ──► importing ── all new volumes exist ──► imported
//	   ▲                                      │                                     │
//	   ├────── a spec without the import ─────┘                                     │
//	   └────── a user names the original (original.go) ─────────────────────────────┘
//
// Invariant: at each moment, the state shows whether the original or the volume has the VM's data. A host starts no guest
// while VM.importing lists a path, and copies only while the VM has no process. Suppose that the host has copied /var,
// and a user rolls back before the report arrives. No guest has written to the copy, so the original is still right, and
// the volume is deleted. If the report comes first, the guest may have run, and the rollback is refused.

// isImportOf reports whether a volume of the flake comes from the same import as one of spec.
func isImportOf(spec *blixardv1.VMSpec, volume *blixardv1.MicrovmVolume) bool {
	return bootspec.OriginOf(spec, volume.Image).GetSource() == volume.Origin.Source
}

// abandonedImports returns the volumes that a VM is importing, and that its next spec lacks.
func abandonedImports(old *logv1.VM, next *blixardv1.VMSpec) (list []*blixardv1.MicrovmVolume) {
	for _, volume := range bootspec.Imports(old.GetSpec()) {
		if slices.Contains(old.Importing, volume.Origin.Source) && !isImportOf(next, volume) {
			list = append(list, volume)
		}
	}
	return list
}

// planImportsOfNewVM lets a VM begin its imports, or returns a refusal. created has its own volumes, which are not stored yet.
func (s *State) planImportsOfNewVM(vm *logv1.VM, created []*logv1.ClusterVolume) *logv1.Response {
	if vm.Restore != nil { // the snapshot provides the content
		return nil
	}

	for _, volume := range created {
		origin := bootspec.OriginOf(vm.Spec, volume.Disk)
		if origin == nil {
			continue
		}

		// A replica, or a VM from a copied spec or from a backup without this disk, has no original of its own.
		if vm.TakeOver == "" {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImportOfNewVM, vm.Name, volume.Disk, origin.Source)
		}
		if refusal := s.beginImport(vm, volume, origin.Source); refusal != nil {
			return refusal
		}
	}
	return nil
}

// planImports begins and abandons the imports in which the spec of vm differs from that of old, or returns a refusal.
// created has the new volumes, which are not stored yet. With restoresDisks, the disks get the data that belong to the spec.
func (s *State) planImports(vm, old *logv1.VM, created []*logv1.ClusterVolume, restoresDisks bool) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	for _, abandoned := range abandonedImports(old, vm.Spec) {
		if bootspec.HasOwnDisk(vm.Spec, abandoned.Image) {
			return refuse(code, text.ImportUnderWay, vm.Name, abandoned.Origin.Source)
		}
		vm.Importing = slices.DeleteFunc(vm.Importing, func(p string) bool { return p == abandoned.Origin.Source })
		vm.Volumes = slices.DeleteFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.OwnDisk == abandoned.Image })
	}

	var unlisted []*blixardv1.MicrovmVolume
	inUse := bootspec.DataUses(old.Spec, old.Runner)
	for _, imported := range bootspec.Imports(vm.Spec) {
		original := imported.Origin.Source
		position := slices.IndexFunc(created, func(volume *logv1.ClusterVolume) bool { return volume.Disk == imported.Image })
		isNew := position >= 0
		isInUse := bootspec.HasPath(inUse, original)

		switch {
		case !isNew && restoresDisks:
			continue
		case !isNew && isInUse:
			return refuse(code, text.ImportOutdated, vm.Name, imported.Image, original)
		case !isNew:
			if !listsImport(old.Spec, imported) && !slices.Contains(vm.ReusedOriginals, original) {
				unlisted = append(unlisted, imported)
			}
			continue
		case !isInUse:
			return refuse(code, text.ImportOfUnusedPath, vm.Name, original)
		}

		vm.ShareNodeId = s.HostOfOriginals(old).GetId()
		if vm.ShareNodeId == 0 {
			return refuse(code, text.ImportWithoutHost, vm.Name, original)
		}
		if refusal := s.beginImport(vm, created[position], original); refusal != nil {
			return refusal
		}
	}
	return refuseUnlistedImports(vm, unlisted)
}

// listsImport reports whether a spec has the import of a volume, even if its flake has dropped the share.
func listsImport(spec *blixardv1.VMSpec, volume *blixardv1.MicrovmVolume) bool {
	return slices.ContainsFunc(spec.GetFlake().GetImports(), func(imported *blixardv1.ImportedPath) bool {
		return imported.Path == volume.Origin.Source && imported.Image == volume.Image
	})
}

// refuseUnlistedImports returns the refusal for disks whose imports the VM has given up, or nil if there are none. A user
// can overrule it, because such a disk still has the newest data after a rollback to a spec that never had the share.
func refuseUnlistedImports(vm *logv1.VM, unlisted []*blixardv1.MicrovmVolume) *logv1.Response {
	if len(unlisted) == 0 {
		return nil
	}

	var originals []any
	for _, volume := range unlisted {
		originals = append(originals, volume.Origin.Source)
	}
	flags := text.ReuseFlags.With(originals...)
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImportSuperseded, vm.Name, unlisted[0].Image, flags)
}

// HostOfOriginals returns the host from which a VM would import its shares, or nil.
func (s *State) HostOfOriginals(vm *logv1.VM) *logv1.Node {
	return s.Node(cmp.Or(vm.ShareNodeId, s.hostOfVMOrItsData(vm)))
}

// beginImport lets a new volume wait for the data of an original on the host vm.ShareNodeId, or returns a refusal.
func (s *State) beginImport(vm *logv1.VM, volume *logv1.ClusterVolume, original string) *logv1.Response {
	// A mirror could be promoted before it has the data.
	if volume.Replication != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImportWithCopies, vm.Name, original)
	}
	if refusal := s.checkNoOtherUser(vm, original); refusal != nil {
		return refusal
	}

	volume.SetTakeOver(original)
	vm.Importing = append(vm.Importing, original)
	return nil
}

// checkNoOtherUser refuses the import of an original that another VM uses, also a stopped one. A user can accept a reader.
func (s *State) checkNoOtherUser(vm *logv1.VM, original string) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	host := s.Node(vm.ShareNodeId)

	for used, uid := range overlapping(&s.idx.PathUsers, original) {
		other := s.VMByUID(uid)
		if uid == vm.Uid || !mayBeSamePath(used, s.Node(other.ShareNodeId), original, host.GetName(), host) {
			continue
		}

		writes := bootspec.WritesPath(bootspec.DataUses(other.Spec, other.Runner), used)
		if writes {
			mark.Reach("imports: a second VM writes the original")
			return refuse(code, text.ImportHasWriter, original, other.Name, used)
		}
		if !slices.Contains(other.ReusedOriginals, used) {
			return refuse(code, text.ImportHasReader, original, other.Name, used, text.ReuseFlags.With(used))
		}
	}
	return s.checkNotBeingImported(vm, original, host)
}

// checkNotBeingImported refuses the use of a path on a host, which may be nil, while another VM imports its files.
func (s *State) checkNotBeingImported(vm *logv1.VM, used string, host *logv1.Node) *logv1.Response {
	for original, uid := range overlapping(&s.idx.PathImporters, used) {
		other := s.VMByUID(uid)
		otherHost := s.Node(other.ShareNodeId)
		if uid != vm.Uid && mayBeSamePath(used, host, original, otherHost.GetName(), otherHost) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImportUnderWay, other.Name, original)
		}
	}
	return nil
}

// checkRestoreSparesImports refuses the restore of a disk that a VM is still importing. Until the import is complete, that
// disk counts as a mere copy of its original, so a spec without the import would delete the restored data.
func checkRestoreSparesImports(vm *logv1.VM, disks []*logv1.RestoredVolume) *logv1.Response {
	for _, disk := range disks {
		origin := bootspec.OriginOf(vm.Spec, disk.Name)
		if origin != nil && slices.Contains(vm.Importing, origin.Source) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImportUnderWay, vm.Name, origin.Source)
		}
	}
	return nil
}

// deleteAbandonedImports deletes the volumes that old was importing and vm lacks, once vm is stored. A later import of
// the same path gets a volume with another uid, so it never finds the files of this attempt.
func (tx *tx) deleteAbandonedImports(vm, old *logv1.VM) {
	for _, abandoned := range abandonedImports(old, vm.Spec) {
		mark.Reach("imports: an import is abandoned")
		if volume := tx.ownVolume(vm, abandoned.Image); volume != nil { // the restore of a backup has orphaned it
			tx.startVolumeDeletion(tx.setAside(volume), tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN))
		}
	}
}

// hasFinishedImports reports whether a VM is importing, and none of its volumes waits for an original any more.
func (s *State) hasFinishedImports(vm *logv1.VM) bool {
	awaitsOriginal := func(imported *blixardv1.MicrovmVolume) bool {
		return s.ownVolume(vm, imported.Image).GetPending().GetTakeOver() != ""
	}
	return len(vm.Importing) > 0 && !slices.ContainsFunc(bootspec.Imports(vm.Spec), awaitsOriginal)
}

// followImports completes the imports of a stored VM, if their volumes exist. It also notes a return to an original.
func (tx *tx) followImports(vm *logv1.VM) {
	tx.forgetReusedOriginals(vm)
	if vm.Deleting || !tx.hasFinishedImports(vm) {
		return
	}

	vm = copyVM(vm)
	tx.completeImports(vm)
	tx.putRecord(vmKey(vm.Name), vm)
}

// completeImports makes the volumes the data of a VM in place of their originals. The caller must store the modified vm.
func (tx *tx) completeImports(vm *logv1.VM) {
	for _, imported := range bootspec.Imports(vm.Spec) {
		original := imported.Origin.Source

		// A volume is pending if a user has given it up with its host.
		isCopied := tx.ownVolume(vm, imported.Image).GetPending() == nil
		if !isCopied || !slices.Contains(vm.Importing, original) {
			continue
		}

		host := tx.Node(vm.ShareNodeId).GetName()
		tx.addEvent(vocab.EventPathImported, vm.Name, host, text.PathImported.With(original, imported.Image))
		tx.outdateOriginal(vm, original, host)
	}
	vm.Importing = nil
}

// outdateRestoredOriginals treats the restore of imported disks like an import, if their originals were the data of old.
// The caller must store the modified vm.
func (tx *tx) outdateRestoredOriginals(vm, old *logv1.VM) {
	inUse := bootspec.DataUses(old.Spec, old.Runner)
	for _, imported := range bootspec.Imports(vm.Spec) {
		original := imported.Origin.Source
		wasData := bootspec.HasPath(inUse, original) || slices.Contains(old.Importing, original)
		if wasData && !slices.Contains(vm.Importing, original) {
			tx.outdateOriginal(vm, original, tx.HostOfOriginals(old).GetName())
		}
	}
}

// outdateOriginal records that a disk of a VM has replaced a path on a host. The caller must store the modified vm.
func (tx *tx) outdateOriginal(vm *logv1.VM, original, host string) {
	if path.IsAbs(original) { // no other VM can name a path in the directory of this one
		tx.recordOriginal(&logv1.ImportRecord{Path: original, Node: host}, vm)
	}

	// The permission was for the files before this import.
	isOutdated := func(reused string) bool { return bootspec.Overlap(reused, original) }
	vm.ReusedOriginals = slices.DeleteFunc(slices.Clone(vm.ReusedOriginals), isOutdated)
}

// hasImportsOf reports whether an earlier spec keeps its data where the present one does, so that it may start in its place.
func hasImportsOf(vm *logv1.VM, earlier *blixardv1.VMSpec) bool {
	// Even the spec from before the import must not start, because the host may have made the copy already.
	if len(vm.Importing) > 0 {
		return false
	}

	// The flake may have dropped an imported share, so that neither spec has the disk.
	isOutdated := func(use bootspec.PathUse) bool { return ownOriginal(vm, use.Path) != "" }
	if slices.ContainsFunc(bootspec.DataUses(earlier, nil), isOutdated) {
		return false
	}

	present := bootspec.Imports(vm.Spec)
	isMissing := func(volume *blixardv1.MicrovmVolume) bool { return !isImportOf(earlier, volume) }
	return len(present) == len(bootspec.Imports(earlier)) && !slices.ContainsFunc(present, isMissing)
}
