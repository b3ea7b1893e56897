package cluster

import (
	"cmp"
	"iter"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// The original of an import (import.go) or of a take-over stays on its host, and looks like the data of its VM. A VM
// that is deleted and deployed again would continue with it, and lose all later writes without any error. So the state
// keeps an ImportRecord, and refuses each new use of these files until a user names the path.

// originalKey returns a key that sorts by a path, and then by an owner.
func originalKey(name, owner string) string { return name + "\x00" + owner }

func importKey(record *logv1.ImportRecord) string {
	return importPrefix + originalKey(record.Path, record.Node)
}

func (s *State) importRecord(name, node string) *logv1.ImportRecord {
	return getRecord[*logv1.ImportRecord](s, importPrefix+originalKey(name, node))
}

// overlapping yields the path and the owner of each key whose path is name, or a directory above it, or below it.
// A relative name overlaps nothing.
func overlapping(index *sortedIndex[string, struct{}], name string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		if !path.IsAbs(name) {
			return
		}

		prefixes := []string{strings.TrimSuffix(name, "/") + "/"}
		for above := name; above != "/"; above = path.Dir(above) {
			prefixes = append(prefixes, originalKey(above, ""))
		}
		if name != "/" {
			prefixes = append(prefixes, originalKey("/", ""))
		}

		continues := true
		for _, prefix := range prefixes {
			index.Ascend(prefix, func(key string, _ struct{}) bool {
				if !strings.HasPrefix(key, prefix) {
					return false
				}
				found, owner, _ := strings.Cut(key, "\x00")
				continues = yield(found, owner)
				return continues
			})
			if !continues {
				return
			}
		}
	}
}

// reindexPaths updates idx.PathUsers and idx.PathImporters when a VM changes from old to next. Either may be nil.
func (s *State) reindexPaths(old, next *logv1.VM) {
	for _, use := range bootspec.DataUses(old.GetSpec(), old.GetRunner()) {
		s.idx.PathUsers.Delete(originalKey(use.Path, old.Uid))
	}
	for _, original := range old.GetImporting() {
		s.idx.PathImporters.Delete(originalKey(original, old.Uid))
	}

	for _, use := range bootspec.DataUses(next.GetSpec(), next.GetRunner()) {
		s.idx.PathUsers.Set(originalKey(use.Path, next.Uid), struct{}{})
	}
	for _, original := range next.GetImporting() {
		s.idx.PathImporters.Set(originalKey(original, next.Uid), struct{}{})
	}
}

// reindexOriginal updates idx.Originals. Either record may be nil.
func (s *State) reindexOriginal(old, next *logv1.ImportRecord) {
	if old != nil {
		s.idx.Originals.Delete(originalKey(old.Path, old.Node))
	}
	if next != nil {
		s.idx.Originals.Set(originalKey(next.Path, next.Node), struct{}{})
	}
}

// mayBeSamePath reports whether a path that a VM uses on host may lead to an overlapping original on another node.
// host is nil if the VM may get any, and originalHost is nil if that node was removed.
func mayBeSamePath(used string, host *logv1.Node, original, originalNode string, originalHost *logv1.Node) bool {
	if host == nil || host.Name == originalNode {
		return true
	}

	inner := max(used, original) // one begins with the other
	isSharedOn := func(node *logv1.Node) bool { return placement.UnsharedPath(node, []string{inner}) == "" }
	return isSharedOn(host) && (originalHost.GetHost().GetFacts() == nil || isSharedOn(originalHost))
}

// hostOfRecord returns the node on which an import has read its files, or nil if that node was removed.
func (s *State) hostOfRecord(record *logv1.ImportRecord) *logv1.Node {
	if node := s.NodeByName(record.Node); node.GetId() == record.NodeId && !node.GetLost() {
		return node
	}
	return nil
}

// findOriginal returns the record of an import whose files a path on a host may lead to, or nil. The host may be nil.
func (s *State) findOriginal(used string, host *logv1.Node, isTakeOver bool) *logv1.ImportRecord {
	for original, node := range overlapping(&s.idx.Originals, used) {
		record := s.importRecord(original, node)
		concernsUse := isTakeOver || !record.TakeOver

		// The machine of a removed node may have joined again under any name, with the original and without its list of imports.
		originalHost := s.hostOfRecord(record)
		if concernsUse && (originalHost == nil || mayBeSamePath(used, host, original, node, originalHost)) {
			return record
		}
	}
	return nil
}

// originalsToAvoid returns the originals that a VM without a host for its shares must not get.
//
// checkOriginals sees only a path that is new in a spec, but an old path also leads to other files on another host. Suppose
// that web has /srv/data on n2, and db imports /srv/data on n1. If n2 is removed, web seeks that path, and would find it on n1.
func (s *State) originalsToAvoid(vm *logv1.VM) (list []schedule.Original) {
	add := func(used, original string, host *logv1.Node) {
		avoided := schedule.Original{Host: host.GetId(), Path: used}
		inner := max(used, original) // one begins with the other
		if host.GetHost().GetFacts() == nil || placement.UnsharedPath(host, []string{inner}) == "" {
			avoided.SharedPath = inner
		}
		if !slices.Contains(list, avoided) {
			list = append(list, avoided)
		}
	}

	for _, used := range s.dataPaths(vm) {
		for original, uid := range overlapping(&s.idx.PathImporters, used) {
			if uid != vm.Uid {
				add(used, original, s.Node(s.VMByUID(uid).ShareNodeId))
			}
		}

		if slices.Contains(vm.ReusedOriginals, used) {
			continue
		}
		for original, node := range overlapping(&s.idx.Originals, used) {
			if record := s.importRecord(original, node); !record.TakeOver {
				add(used, original, s.hostOfRecord(record))
				add(used, original, s.NodeByName(node)) // it may be the same machine
			}
		}
	}
	return list
}

// addReusedOriginals adds the paths that a request names to those that vm may use, or returns a refusal.
func addReusedOriginals(vm *logv1.VM, requested []string) *logv1.Response {
	all, err := vmspec.AddReusedOriginals(vm.ReusedOriginals, requested)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	vm.ReusedOriginals = all
	return nil
}

// reusedOriginalsInUse returns the permissions of a VM that its next spec inherits. The others would let it return to a
// path that has become outdated since.
func (s *State) reusedOriginalsInUse(vm *logv1.VM) (kept []string) {
	uses := bootspec.DataUses(vm.Spec, vm.Runner)
	tracked := s.dataPaths(vm)
	for _, reused := range vm.ReusedOriginals {
		if bootspec.HasPath(uses, reused) || slices.Contains(tracked, reused) {
			kept = append(kept, reused)
		}
	}
	return kept
}

// newlyUsedPaths returns the paths that vm reads or writes, and old does not. old is nil for a new VM.
func newlyUsedPaths(vm, old *logv1.VM) (paths []string) {
	if old == nil {
		paths = slices.Clone(vm.Importing)
		if vm.TakeOver != "" {
			paths = append(paths, vm.TakeOver)
		}
	}

	before := bootspec.DataUses(old.GetSpec(), old.GetRunner())
	for _, use := range bootspec.DataUses(vm.Spec, vm.Runner) {
		wasUsed := bootspec.HasPath(before, use.Path) || isImporting(old, use.Path)
		if !wasUsed && !slices.Contains(paths, use.Path) {
			paths = append(paths, use.Path)
		}
	}
	return paths
}

// isImporting reports whether a VM, which may be nil, is importing a path, also as the inner share of another.
func isImporting(vm *logv1.VM, used string) bool {
	volume := vm.GetSpec().GetFlake().GetConfig().VolumeFrom(used)
	return slices.Contains(vm.GetImporting(), cmp.Or(volume.GetOrigin().GetSource(), used))
}

// ownOriginal returns the original of a completed import of a VM, which may be nil, that overlaps a path; or "".
// Unlike a record, it stays with the VM on each host, and may be relative.
func ownOriginal(vm *logv1.VM, used string) string {
	for _, imported := range vm.GetSpec().GetFlake().GetImports() {
		if bootspec.Overlap(imported.Path, used) && !slices.Contains(vm.Importing, imported.Path) {
			return imported.Path
		}
	}
	return ""
}

// checkOriginals refuses a VM that would begin to use outdated files, unless a user has named their path. It may give vm
// the host of these files. old is nil for a new VM.
func (s *State) checkOriginals(vm, old *logv1.VM) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	host := s.Node(vm.ShareNodeId)
	if old.GetPlacement() != nil {
		host = s.Node(old.Placement.NodeId)
	}

	// The refusal names all paths, so that its advice is enough.
	var outdated []any
	var own string
	var record *logv1.ImportRecord
	for _, used := range newlyUsedPaths(vm, old) {
		if refusal := s.checkNotBeingImported(vm, used, host); refusal != nil {
			return refusal
		}
		if slices.Contains(vm.ReusedOriginals, used) {
			if refusal := s.leadToOriginal(vm, old, host, used); refusal != nil {
				return refusal
			}
			continue
		}

		if original := ownOriginal(old, used); original != "" {
			own = original
			outdated = append(outdated, used)
		} else if found := s.findOriginal(used, host, used == vm.TakeOver); found != nil {
			record = found
			outdated = append(outdated, used)
		}
	}

	switch {
	case own != "":
		mark.Reach("imports: a VM is to return to its outdated original")
		return refuse(code, text.OwnOriginalImported, own, vm.Name, text.ReuseFlags.With(outdated...))
	case record != nil:
		mark.Reach("imports: a VM is to use the original of another one")
		day := record.Time.AsTime().Format("2006-01-02")
		reason := text.OriginalImported
		if s.hostOfRecord(record) == nil {
			reason = text.OriginalOfRemovedHost
		}
		return refuse(code, reason, record.Path, record.Node, record.Vm, day, text.ReuseFlags.With(outdated...))
	}
	return nil
}

// leadToOriginal makes sure that a VM which returns to its own original gets those files, and no empty directory on
// another host. host is that of the VM, or nil.
func (s *State) leadToOriginal(vm, old *logv1.VM, host *logv1.Node, used string) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	isReturn := ownOriginal(old, used) == used
	if isReturn && !path.IsAbs(used) && s.ownVolume(vm, vmspec.Directory) == nil {
		return refuse(code, text.OriginalWithoutDirectory, used, vm.Name)
	}

	var elsewhere *logv1.ImportRecord
	for original, node := range overlapping(&s.idx.Originals, used) {
		record := s.importRecord(original, node)
		if original != used || record.Vm != vm.Name {
			continue
		}
		if host != nil && mayBeSamePath(used, host, original, node, s.NodeByName(node)) {
			return nil
		}
		elsewhere = record
	}

	// A new VM with this name may be meant for another host, if its user has chosen one.
	switch {
	case elsewhere == nil:
	case host != nil && isReturn:
		return refuse(code, text.OriginalElsewhere, used, elsewhere.Node, vm.Name)
	case host == nil && (isReturn || len(vm.Spec.Require) == 0):
		vm.ShareNodeId = s.NodeByName(elsewhere.Node).GetId()
		if vm.ShareNodeId != 0 { // after a failed start, a restored VM would otherwise seek the path on other hosts
			vm.SeeksPaths = false
		}
	}
	return nil
}

// returnsToOriginal reports whether the next spec of a VM uses an original in place of the disk from its import.
func returnsToOriginal(old *logv1.VM, next *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(bootspec.Imports(old.Spec), func(imported *blixardv1.MicrovmVolume) bool {
		original := imported.Origin.Source
		return bootspec.HasPath(bootspec.DataUses(next, nil), original) && !slices.Contains(old.Importing, original)
	})
}

// forgetReusedOriginals deletes the records of the originals that are the data of their VM again. The name of the VM
// counts, because it may have been deleted and created again.
func (tx *tx) forgetReusedOriginals(vm *logv1.VM) {
	host := tx.Node(vm.ShareNodeId).GetName()
	for _, reused := range vm.ReusedOriginals {
		record := tx.importRecord(reused, host)
		isWritten := bootspec.WritesPath(bootspec.DataUses(vm.Spec, vm.Runner), reused)
		if isWritten && record.GetVm() == vm.Name && record.NodeId == vm.ShareNodeId {
			tx.deleteRecord(importKey(record))
		}
	}
}

// recordOriginal completes and stores the record of a path that a VM has copied.
func (tx *tx) recordOriginal(record *logv1.ImportRecord, vm *logv1.VM) {
	// The record of an import refuses more than that of a take-over.
	present := tx.importRecord(record.Path, record.Node)
	if record.TakeOver && present != nil && !present.TakeOver {
		return
	}

	// The record replaces that of an earlier node with this name, whose machine may still have its files.
	record.NodeId = tx.NodeByName(record.Node).GetId()
	if present != nil && present.NodeId != record.NodeId {
		record.NodeId = 0
	}

	record.Vm = vm.Name
	record.Time = tx.wallTime()
	tx.putRecord(importKey(record), record)
}
