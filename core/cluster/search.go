package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// In a restored cluster, each volume of the backup is searched. Such a volume has no host, and no VM is placed with it.
//
//	            ┌─ all machines have reported, and the labels agree ─► ready, with its newest file
//	searched ───┼─ an operator accepts a file ───────────────────────► ready, with that file
//	            └─ an operator accepts an empty volume ──────────────► waiting, with a new uid
//
// The hosts have no orders for their files, so their ordinary inventories list them as orphans. The search
// collects those in the volume's record. A file that is not chosen simply remains an orphan.

// maxNamesakes is how many files with the name of a searched volume, and another uid, are certainly recorded for one host.
const maxNamesakes = 16

// SearchedVolume is a volume that waits for reports or for an operator.
type SearchedVolume struct {
	Volume *logv1.ClusterVolume
	// Newest is the complete file with the latest data; nil: none was found.
	Newest *logv1.FoundCopy
	// Others has the remaining files, also incomplete ones.
	Others []*logv1.FoundCopy
	// Why is the reason for which the volume is not ready, as a marker of package text.
	Why string
}

// SearchedVolumes returns the searched volumes, by name.
func (s *State) SearchedVolumes() (list []SearchedVolume) {
	for v := range s.searched() {
		newest := copies.Newest(v)
		others := slices.DeleteFunc(slices.Clone(v.Search.Found), func(file *logv1.FoundCopy) bool { return file == newest })
		why := cmp.Or(s.whyReportsLack(), s.whyInDoubt(v))
		list = append(list, SearchedVolume{Volume: v, Newest: newest, Others: others, Why: why})
	}
	return list
}

// ChoiceOf returns the choice of a found file for the volume with a name.
func ChoiceOf(name string, file *logv1.FoundCopy) *logv1.VolumeChoice {
	return &logv1.VolumeChoice{Name: name, NodeId: file.NodeId, Uid: file.Report.Uid, Copy: file.Report.Copy}
}

// UnreportedHosts returns the hosts that have not listed their files since the restore.
func (s *State) UnreportedHosts() []*logv1.Node {
	return slices.Collect(Find[*logv1.Node](s, "", index.Searching))
}

// SearchedFor returns the searched volume to which a reported file belongs, or nil.
func (s *State) SearchedFor(r *logv1.VolumeReport) *logv1.ClusterVolume {
	v := cmp.Or(s.VolumeByUID(r.Uid), s.Volume(r.Name))
	if v.GetSearch() == nil || !copies.BelongsTo(r, v) {
		return nil
	}
	return v
}

func (s *State) searched() iter.Seq[*logv1.ClusterVolume] {
	return Find[*logv1.ClusterVolume](s, "", index.Searching)
}

// HasSearchedVolumes reports whether a volume waits for reports or for an operator.
func (s *State) HasSearchedVolumes() bool { return firstOf(s.searched()) != nil }

// searchedVolumeOf returns the first searched volume that a VM holds, or nil.
func (s *State) searchedVolumeOf(vm *logv1.VM) *logv1.ClusterVolume {
	for _, hold := range vm.Volumes {
		if v := s.Volume(hold.Volume); v.GetSearch() != nil {
			return v
		}
	}
	return nil
}

// whyReportsLack returns why a newer file of any volume may exist, or "".
func (s *State) whyReportsLack() string {
	if s.AwaitsConfirmation() {
		return text.SearchUnconfirmed.With()
	}

	unreported := firstOf(Find[*logv1.Node](s, "", index.Searching))
	switch {
	case unreported != nil:
		return text.SearchAwaitsHost.With(unreported.Name)
	case s.meta.Recovery.GetLacksReports():
		return text.SearchLacksReports.With()
	}
	return ""
}

// whyInDoubt returns why a volume needs an operator although all machines have reported, or "".
func (s *State) whyInDoubt(v *logv1.ClusterVolume) string {
	if why := copies.WhyInDoubt(v); why != "" {
		return why
	}

	// No label names the disk that replaces another one.
	if owner := s.VMByUID(v.Owner); owner != nil && record.AllowsNewDisks(owner) {
		return text.SearchMayReplace.With()
	}
	return ""
}

// continueSearch passes the orphans of a stored host on to the searched volumes. before is the host's previous record.
func (tx *tx) continueSearch(before, host *logv1.Node) {
	if !tx.HasSearchedVolumes() {
		return
	}

	hasChanged := tx.recordFound(host.Id, before.Host.OrphanVolumes, host.Host.OrphanVolumes)
	if hasChanged || before.Host.Unsearched {
		tx.endProvenSearches()
	}
}

// recordFound replaces the files that the searches have from a host, and reports whether that has changed one.
func (tx *tx) recordFound(node uint64, before, now []*logv1.VolumeReport) (hasChanged bool) {
	files := map[string][]*logv1.FoundCopy{}
	for _, r := range before {
		if v := tx.SearchedFor(r); v != nil {
			files[v.Name] = nil
		}
	}
	for _, r := range now {
		if v := tx.SearchedFor(r); v != nil {
			files[v.Name] = append(files[v.Name], &logv1.FoundCopy{NodeId: node, Report: tx.withArrival(r, now)})
		}
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		v := clone(tx.Volume(name))
		elsewhere := slices.DeleteFunc(v.Search.Found, func(file *logv1.FoundCopy) bool { return file.NodeId == node })
		v.Search.Found = slices.Concat(elsewhere, files[name])
		slices.SortStableFunc(v.Search.Found, func(a, b *logv1.FoundCopy) int { return cmp.Compare(a.NodeId, b.NodeId) })

		if !logv1.Equal(v, tx.Volume(name)) {
			tx.putRecord(volumeKey(name), v)
			hasChanged = true
		}
	}
	return hasChanged
}

// withArrival returns the report of an arriving file as complete, if another volume of its VM has arrived by the same move.
// A move switches all volumes at once, but the target relabels one after the other. Without this, they would end on two hosts.
func (s *State) withArrival(r *logv1.VolumeReport, inventory []*logv1.VolumeReport) *logv1.VolumeReport {
	if !r.Arriving {
		return r
	}

	for _, other := range inventory {
		hasArrived := other.Copy == r.Copy && !other.Arriving && other.Label.GetWrote() != nil
		if !hasArrived || !s.haveCommonUser(r.Uid, other.Uid) {
			continue
		}

		arrived := clone(r)
		arrived.Arriving = false
		arrived.Label = &logv1.CopyLabel{Wrote: other.Label.Wrote}
		return arrived
	}
	return r
}

// haveCommonUser reports whether one VM holds the volumes with two uids.
func (s *State) haveCommonUser(a, b string) bool {
	for vm := range s.VolumeUses(a) {
		if slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.Uid == b }) {
			return true
		}
	}
	return false
}

// mayHaveSearchedFile reports whether a search depends on a node.
func (s *State) mayHaveSearchedFile(n *logv1.Node) bool {
	if n.Host.GetUnsearched() {
		return s.HasSearchedVolumes()
	}
	return slices.ContainsFunc(n.Host.GetOrphanVolumes(), func(r *logv1.VolumeReport) bool { return s.SearchedFor(r) != nil })
}

// joinSearch lets the searches wait for the report of a new host, which may be an old machine with a new id.
func (tx *tx) joinSearch(host *logv1.HostState) {
	if !tx.HasSearchedVolumes() {
		return
	}

	host.Unsearched = true
	host.WithdrawnRevision = tx.index // a host answers each list of orders with its inventory
}

// leaveSearch gives up the files of a host that is being removed. The caller must store the modified n.
func (tx *tx) leaveSearch(n *logv1.Node) {
	if !tx.mayHaveSearchedFile(n) {
		return
	}

	tx.editRecovery().LacksReports = true
	tx.recordFound(n.Id, n.Host.OrphanVolumes, nil)
	n.Host.Unsearched = false
}

// endProvenSearches makes each volume ready whose newest file is certain.
func (tx *tx) endProvenSearches() {
	if tx.whyReportsLack() != "" {
		return
	}

	for _, v := range slices.Collect(tx.searched()) {
		if tx.whyInDoubt(v) != "" {
			continue
		}

		edit := tx.copySite().Edit(v)
		edit.EndSearch()
		tx.storeFound(edit)
	}
}

// acceptVolumes ends searches as an operator has chosen.
func (tx *tx) acceptVolumes(op *logv1.AcceptVolumesOp) *logv1.Response {
	if resp := tx.checkChoices(op.Choices); resp != nil {
		return resp
	}

	for i, choice := range op.Choices {
		v := tx.Volume(choice.Name)
		if choice.Empty {
			tx.beginEmpty(v, fmt.Sprintf("%d-%d.empty-%d", tx.meta.Generation, tx.index, i))
			continue
		}

		edit := tx.copySite().Edit(v)
		edit.Accept(chosenFile(v, choice))
		tx.storeFound(edit)
	}
	return &logv1.Response{}
}

func (s *State) checkChoices(choices []*logv1.VolumeChoice) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if s.AwaitsConfirmation() {
		return refuse(code, text.AcceptUnconfirmed)
	}

	isNamed := map[string]bool{}
	isChosen := map[string]bool{}
	for _, choice := range choices {
		v := s.Volume(choice.Name)
		if v.GetSearch() == nil || isNamed[v.Name] {
			return refuse(code, text.AcceptNotSearched, choice.Name)
		}
		isNamed[v.Name] = true
		if choice.Empty {
			continue
		}

		// Hosts may report one uid under two names, and no two volumes may get it.
		file := chosenFile(v, choice)
		if file == nil || isChosen[choice.Uid] || s.SearchedFor(file.Report) != v {
			return refuse(code, text.AcceptNotFound, v.Name)
		}
		isChosen[choice.Uid] = true
	}
	return nil
}

// chosenFile returns the complete file that a choice names, or nil.
func chosenFile(v *logv1.ClusterVolume, choice *logv1.VolumeChoice) *logv1.FoundCopy {
	for _, file := range v.Search.Found {
		if logv1.Equal(ChoiceOf(v.Name, file), choice) && copies.IsComplete(file) {
			return file
		}
	}
	return nil
}

// storeFound stores a volume that has got a file. Its space is reserved even beyond the host's capacity, because the file exists.
func (tx *tx) storeFound(edit *copies.Edit) {
	v := edit.Volume
	tx.passHoldsOn(tx.Volume(v.Name), v)
	tx.storeEdit(edit)

	for _, id := range slices.Sorted(maps.Keys(copies.Reservations(v))) {
		host := copyNode(tx.Node(id))
		host.Host.OrphanVolumes = tx.withoutRecorded(id, host.Host.OrphanVolumes)
		tx.putRecord(nodeKey(id), host)
	}

	// A clone that has a file has started since the backup, so its snapshot must not replace the file.
	for _, vm := range tx.holdersOf(v) {
		if vm.Restore != nil {
			vm = copyVM(vm)
			vm.Restore = nil
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}
	tx.retryPending() // the VMs of the backup come before new ones
}

// withoutRecorded returns those orphans of a host that have not become a volume or a mirror since they were reported.
func (s *State) withoutRecorded(node uint64, orphans []*logv1.VolumeReport) []*logv1.VolumeReport {
	return slices.DeleteFunc(slices.Clone(orphans), func(r *logv1.VolumeReport) bool {
		v := s.VolumeByUID(r.Uid)
		if c := copies.On(v, node); c != nil {
			return c.Copy == r.Copy
		}
		return v.GetNodeId() == node && v.Copy == r.Copy
	})
}

// beginEmpty makes a searched volume a new one. With its new uid, no file that appears later can pass for it.
func (tx *tx) beginEmpty(old *logv1.ClusterVolume, uid string) {
	v := clone(old)
	v.Uid = uid
	v.Search = nil
	v.Epoch = nil
	v.Status.Message = text.VolumeUnplaced.With()

	// The start of a VM provides the content again, but an upload doesn't.
	isOfClone := slices.ContainsFunc(tx.holdersOf(old), func(vm *logv1.VM) bool { return vm.Restore != nil })
	if v.Owner == "" && !isOfClone {
		v.Written = false
	}

	tx.passHoldsOn(old, v)
	tx.putRecord(volumeKey(v.Name), v)
	tx.addEvent(vocab.EventVolumeAccepted, "", "", text.VolumeEmptied.With(v.Name))
	tx.retryPending() // as in storeFound
}

// passHoldsOn lets the VMs of a searched volume hold its next version, which may have another uid.
func (tx *tx) passHoldsOn(old, next *logv1.ClusterVolume) {
	if old.Uid == next.Uid {
		return
	}

	if old.Owner == "" { // watchers get only named volumes
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: old.Uid, Name: old.Name})
	}
	for _, vm := range tx.holdersOf(old) {
		vm = copyVM(vm)
		record.RenewHold(vm, next)
		tx.putRecord(vmKey(vm.Name), vm)
	}
}

func (s *State) holdersOf(v *logv1.ClusterVolume) (list []*logv1.VM) {
	for vm := range s.VolumeUses(v.Uid) {
		list = append(list, vm)
	}
	return list
}

func firstOf[R any](records iter.Seq[*R]) *R {
	for r := range records {
		return r
	}
	return nil
}
