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

// In a restored cluster, each volume of the backup is unlocated. Such a volume has no host, and no VM is placed with it.
//
//	            ┌─ all machines have reported, and the labels agree ─► ready, with its newest file
//	unlocated ──┼─ an operator accepts a file ───────────────────────► ready, with that file
//	            ├─ an operator accepts a backup (populate.go) ───────► waiting, with a new uid
//	            └─ an operator accepts an empty volume ──────────────► waiting, with a new uid
//
// The files are not in the hosts' desired state, so their ordinary inventories list them as orphans. Locating
// collects those in the volume's record. A file that is not chosen simply remains an orphan.

// maxNamesakes is how many files with the name of an unlocated volume, and another uid, are certainly recorded for one host.
const maxNamesakes = 16

// UnlocatedVolume is a volume that waits for reports or for an operator.
type UnlocatedVolume struct {
	Volume *logv1.ClusterVolume
	// Newest is the complete file with the latest data; nil: none was found.
	Newest *logv1.FoundCopy
	// Others has the remaining files, also incomplete ones.
	Others []*logv1.FoundCopy
	// Why is the reason for which the volume is not ready, as a marker of package text.
	Why string
}

// UnlocatedVolumes returns the unlocated volumes, by name.
func (s *State) UnlocatedVolumes() (list []UnlocatedVolume) {
	for volume := range s.unlocated() {
		newest := copies.Newest(volume)
		isNewest := func(file *logv1.FoundCopy) bool { return file == newest }
		others := slices.DeleteFunc(slices.Clone(volume.GetLocating().Found), isNewest)

		why := s.whyReportsLack()
		if why == "" {
			why = s.whyInDoubt(volume)
		}
		list = append(list, UnlocatedVolume{Volume: volume, Newest: newest, Others: others, Why: why})
	}
	return list
}

// ChoiceOf returns the choice of a found file for the volume with a name.
func ChoiceOf(name string, file *logv1.FoundCopy) *logv1.VolumeChoice {
	return &logv1.VolumeChoice{Name: name, NodeId: file.NodeId, Uid: file.Report.Uid, CopyId: file.Report.CopyId}
}

// UnreportedHosts returns the hosts that have not listed their files since the restore.
func (s *State) UnreportedHosts() []*logv1.Node {
	return slices.Collect(Find[*logv1.Node](s, "", index.Locating))
}

// UnlocatedVolumeFor returns the unlocated volume to which a reported file belongs, or nil.
func (s *State) UnlocatedVolumeFor(r *logv1.VolumeReport) *logv1.ClusterVolume {
	volume := s.VolumeByUID(r.Uid)
	if volume == nil {
		volume = s.Volume(r.Name)
	}

	if volume.GetLocating() == nil || !copies.BelongsTo(r, volume) {
		return nil
	}
	return volume
}

func (s *State) unlocated() iter.Seq[*logv1.ClusterVolume] {
	return Find[*logv1.ClusterVolume](s, "", index.Locating)
}

// HasUnlocatedVolumes reports whether a volume waits for reports or for an operator.
func (s *State) HasUnlocatedVolumes() bool { return firstOf(s.unlocated()) != nil }

// unlocatedVolumeOf returns the first unlocated volume that a VM holds, or nil.
func (s *State) unlocatedVolumeOf(vm *logv1.VM) *logv1.ClusterVolume {
	for _, hold := range vm.Volumes {
		if v := s.Volume(hold.Volume); v.GetLocating() != nil {
			return v
		}
	}
	return nil
}

// whyReportsLack returns why a newer file of any volume may exist, or "".
func (s *State) whyReportsLack() string {
	if s.AwaitsConfirmation() {
		return text.LocateUnconfirmed.With()
	}

	unreported := firstOf(Find[*logv1.Node](s, "", index.Locating))
	switch {
	case unreported != nil:
		return text.LocateAwaitsHost.With(unreported.Name)
	case s.meta.Recovery.GetLacksReports():
		return text.LocateLacksReports.With()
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
		return text.LocateMayReplace.With()
	}
	return ""
}

// locateOnHost passes the orphans of a stored host on to the unlocated volumes. before is the host's previous record.
func (tx *tx) locateOnHost(before, host *logv1.Node) {
	if !tx.HasUnlocatedVolumes() {
		return
	}

	hasChanged := tx.recordFound(host.Id, before.Host.OrphanVolumes, host.Host.OrphanVolumes)

	// Locating may have waited only for this host, even if it has none of their files.
	wasAwaited := before.Host.InventoryPending
	if hasChanged || wasAwaited {
		tx.acceptLocatedVolumes()
	}
}

// recordFound replaces the files that the unlocated volumes have from a host, and reports whether that has changed one.
func (tx *tx) recordFound(node uint64, before, now []*logv1.VolumeReport) (hasChanged bool) {
	// A volume whose files the host no longer reports gets an empty list, which removes them below.
	filesByVolume := map[string][]*logv1.FoundCopy{}
	for _, report := range before {
		if volume := tx.UnlocatedVolumeFor(report); volume != nil {
			filesByVolume[volume.Name] = nil
		}
	}
	for _, report := range now {
		if volume := tx.UnlocatedVolumeFor(report); volume != nil {
			file := &logv1.FoundCopy{NodeId: node, Report: tx.withArrival(report, now)}
			filesByVolume[volume.Name] = append(filesByVolume[volume.Name], file)
		}
	}

	isOnNode := func(file *logv1.FoundCopy) bool { return file.NodeId == node }
	byNode := func(a, b *logv1.FoundCopy) int { return cmp.Compare(a.NodeId, b.NodeId) }
	for _, name := range slices.Sorted(maps.Keys(filesByVolume)) {
		volume := clone(tx.Volume(name))
		elsewhere := slices.DeleteFunc(volume.GetLocating().Found, isOnNode)
		volume.GetLocating().Found = slices.Concat(elsewhere, filesByVolume[name])
		slices.SortStableFunc(volume.GetLocating().Found, byNode)

		if !logv1.Equal(volume, tx.Volume(name)) {
			tx.putRecord(volumeKey(name), volume)
			hasChanged = true
		}
	}
	return hasChanged
}

// withArrival returns the report of an arriving file as complete, if another volume of its VM has arrived by the same move.
// A move switches all volumes at once, but the target relabels one after the other. Without this, they would end on two hosts.
func (s *State) withArrival(report *logv1.VolumeReport, inventory []*logv1.VolumeReport) *logv1.VolumeReport {
	if !report.Arriving {
		return report
	}

	for _, other := range inventory {
		hasArrived := other.CopyId == report.CopyId && !other.Arriving && other.Label.GetLastWriteEpoch() != nil
		if !hasArrived || !s.haveCommonUser(report.Uid, other.Uid) {
			continue
		}

		arrived := clone(report)
		arrived.Arriving = false
		arrived.Label = &logv1.CopyLabel{LastWriteEpoch: other.Label.LastWriteEpoch}
		return arrived
	}
	return report
}

// haveCommonUser reports whether one VM holds the volumes with two uids.
func (s *State) haveCommonUser(uid, otherUID string) bool {
	isOfOther := func(hold *logv1.VolumeHold) bool { return hold.Uid == otherUID }
	for vm := range s.VolumeUses(uid) {
		if slices.ContainsFunc(vm.Volumes, isOfOther) {
			return true
		}
	}
	return false
}

// mayHoldUnlocatedVolume reports whether locating a volume depends on a node.
func (s *State) mayHoldUnlocatedVolume(node *logv1.Node) bool {
	if node.Host.GetInventoryPending() {
		return s.HasUnlocatedVolumes()
	}

	isUnlocated := func(orphan *logv1.VolumeReport) bool { return s.UnlocatedVolumeFor(orphan) != nil }
	return slices.ContainsFunc(node.Host.GetOrphanVolumes(), isUnlocated)
}

// awaitInventory lets the unlocated volumes wait for the report of a new host, which may be an old machine with a new id.
func (tx *tx) awaitInventory(host *logv1.HostState) {
	if !tx.HasUnlocatedVolumes() {
		return
	}

	host.InventoryPending = true
	host.WithdrawnRevision = tx.index // a host answers each new desired state with its inventory
}

// discardInventory gives up the files of a host that is being removed. The caller must store the modified node.
func (tx *tx) discardInventory(node *logv1.Node) {
	if !tx.mayHoldUnlocatedVolume(node) {
		return
	}

	// The host may have the newest file of a volume, so from now on only an operator can choose a file.
	tx.editRecovery().LacksReports = true
	tx.recordFound(node.Id, node.Host.OrphanVolumes, nil)
	node.Host.InventoryPending = false
}

// acceptLocatedVolumes makes each volume ready whose newest file is certain.
func (tx *tx) acceptLocatedVolumes() {
	if tx.whyReportsLack() != "" {
		return
	}

	for _, volume := range slices.Collect(tx.unlocated()) {
		if tx.whyInDoubt(volume) != "" {
			continue
		}

		edit := tx.copyView().Edit(volume)
		edit.FinishLocating()
		tx.storeFound(edit)
	}
}

// acceptVolumes ends the locating of volumes as an operator has chosen.
func (tx *tx) acceptVolumes(op *logv1.AcceptVolumesOp) *logv1.Response {
	if resp := tx.checkChoices(op.Choices); resp != nil {
		return resp
	}

	for i, choice := range op.Choices {
		volume := tx.Volume(choice.Name)
		if choice.Empty {
			uid := fmt.Sprintf("%s.empty-%d", tx.uidOfEntry(), i)
			tx.beginEmpty(volume, uid)
			continue
		}
		if choice.PopulateFrom != nil {
			uid := fmt.Sprintf("%s.backup-%d", tx.uidOfEntry(), i)
			tx.beginPopulating(volume, uid, choice.PopulateFrom)
			continue
		}

		edit := tx.copyView().Edit(volume)
		edit.Accept(chosenFile(volume, choice))
		tx.storeFound(edit)
	}
	return &logv1.Response{}
}

// checkChoices returns a refusal unless each choice names another unlocated volume, and a complete file of it or none.
func (s *State) checkChoices(choices []*logv1.VolumeChoice) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if s.AwaitsConfirmation() {
		return refuse(code, text.AcceptUnconfirmed)
	}

	seenNames := map[string]bool{}
	seenUIDs := map[string]bool{}
	for _, choice := range choices {
		// The first choice for a volume locates it, so a second one is refused too.
		volume := s.Volume(choice.Name)
		if volume.GetLocating() == nil || seenNames[volume.Name] {
			return refuse(code, text.AcceptAlreadyLocated, choice.Name)
		}
		seenNames[volume.Name] = true
		if choice.Empty {
			continue
		}
		if choice.PopulateFrom != nil {
			if err := validatePopulateSource(volume, choice.PopulateFrom); err != nil {
				return &logv1.Response{Error: err}
			}
			continue
		}

		file := chosenFile(volume, choice)
		if file == nil {
			return refuse(code, text.AcceptNotFound, volume.Name)
		}

		// Hosts may report one uid under two names, and no two volumes may get it.
		isOfOtherVolume := seenUIDs[choice.Uid] || s.UnlocatedVolumeFor(file.Report) != volume
		if isOfOtherVolume {
			return refuse(code, text.AcceptNotFound, volume.Name)
		}
		seenUIDs[choice.Uid] = true
	}
	return nil
}

// chosenFile returns the complete file that a choice names, or nil.
func chosenFile(v *logv1.ClusterVolume, choice *logv1.VolumeChoice) *logv1.FoundCopy {
	for _, file := range v.GetLocating().Found {
		if logv1.Equal(ChoiceOf(v.Name, file), choice) && copies.IsComplete(file) {
			return file
		}
	}
	return nil
}

// storeFound stores a volume that has got a file. Its space is reserved even beyond the host's capacity, because the file exists.
func (tx *tx) storeFound(edit *copies.Edit) {
	volume := edit.Volume
	tx.passHoldsOn(tx.Volume(volume.Name), volume)
	tx.storeEdit(edit)

	for _, id := range slices.Sorted(maps.Keys(copies.Reservations(volume))) {
		host := copyNode(tx.Node(id))
		host.Host.OrphanVolumes = tx.withoutRecorded(id, host.Host.OrphanVolumes)
		tx.putRecord(nodeKey(id), host)
	}

	tx.dropCloneSnapshots(volume)
	tx.retryPending() // the VMs of the backup come before new ones
}

// dropCloneSnapshots keeps the snapshot of a clone from replacing a volume. The volume has data, so the clone has started already.
func (tx *tx) dropCloneSnapshots(volume *logv1.ClusterVolume) {
	for _, vm := range tx.holdersOf(volume) {
		if vm.Restore != nil {
			vm = copyVM(vm)
			vm.Restore = nil
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}
}

// withoutRecorded returns those orphans of a host that have not become a volume or a mirror since they were reported.
func (s *State) withoutRecorded(node uint64, orphans []*logv1.VolumeReport) []*logv1.VolumeReport {
	isRecorded := func(orphan *logv1.VolumeReport) bool {
		volume := s.VolumeByUID(orphan.Uid)
		if hostCopy := copies.On(volume, node); hostCopy != nil {
			return hostCopy.CopyId == orphan.CopyId
		}
		return volume.GetNodeId() == node && volume.CopyId == orphan.CopyId
	}
	return slices.DeleteFunc(slices.Clone(orphans), isRecorded)
}

// withoutFiles returns an unlocated volume that has given up its files. With its new uid, no file that appears later can pass for it.
func withoutFiles(old *logv1.ClusterVolume, uid string) *logv1.ClusterVolume {
	volume := clone(old)
	volume.Uid = uid
	volume.SetBlank()
	volume.Epoch = nil
	return volume
}

// beginEmpty makes an unlocated volume a new one.
func (tx *tx) beginEmpty(old *logv1.ClusterVolume, uid string) {
	volume := withoutFiles(old, uid)
	volume.Status.Message = text.VolumeUnplaced.With()

	// A host waits for the content of a written volume. The start of its owner or of a clone provides that content
	// again, but nobody repeats an upload.
	startsFromSnapshot := func(vm *logv1.VM) bool { return vm.Restore != nil }
	isOfClone := slices.ContainsFunc(tx.holdersOf(old), startsFromSnapshot)
	if volume.Owner != "" || isOfClone {
		volume.SetWritten()
	}

	tx.passHoldsOn(old, volume)
	tx.putRecord(volumeKey(volume.Name), volume)
	tx.addEvent(vocab.EventVolumeAccepted, "", "", text.VolumeEmptied.With(volume.Name))
	tx.retryPending() // the VMs of the backup come before new ones
}

// passHoldsOn lets the VMs of an unlocated volume hold its next version, which may have another uid.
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
