package vmm

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host never decides on its own to delete a VM's files. An assignment with Remove lists the files
// that may be deleted. The host reports files without a matching assignment (Found), and keeps them
// until the cluster answers (Dispose).

// Unclaimed reports whether the VM has files here without an assignment for their incarnation.
func (u *Unit) Unclaimed() bool {
	return u.Seen.Liveness != Absent && (u.Want == nil || !u.isCurrent())
}

// Found describes the VM's files, so that the cluster can decide whether to delete them.
func (u *Unit) Found() *logv1.FoundVM {
	i := u.Seen.Instance
	return &logv1.FoundVM{
		Uid: u.UID, Incarnation: &logv1.Incarnation{Generation: i.Generation, Index: i.Index},
		Arriving: u.Seen.Arriving, HandedOver: u.Seen.HandedOver, Disks: u.Seen.Disks, NeverRun: u.neverRun(),
	}
}

// ShouldAskDisposal reports whether to ask the cluster about unclaimed files. The result is true
// only once for the same files.
func (u *Unit) ShouldAskDisposal() bool {
	asks := u.Unclaimed() && u.Seen.Liveness == Down && u.disks.disposal == nil
	first := asks && !u.disks.disposalAsked
	u.disks.disposalAsked = asks
	return first
}

// Dispose records the cluster's answer to Found.
func (u *Unit) Dispose(d *logv1.Disposal) {
	if u.Unclaimed() && u.hasIncarnation(d.Incarnation) {
		u.disks.disposal = d
	}
}

// orderRemove orders the removal of the VM's files.
func (u *Unit) orderRemove(c Context) *Action {
	a := u.blockingAction(c, Remove)
	a.Disposal = u.allowedDisposal()
	return a
}

// allowedDisposal returns which files may be deleted, or nil if the cluster has not answered yet.
func (u *Unit) allowedDisposal() *logv1.Disposal {
	if u.Unclaimed() {
		return u.disks.disposal
	}
	return u.Want.GetDisposal()
}

// withMadeDisks returns w with Made set for each disk that was seen here, so that a lost disk is not
// recreated empty. The cluster may have sent w before the disk was reported.
func (u *Unit) withMadeDisks(w *logv1.Assignment) *logv1.Assignment {
	seen := func(d *logv1.DiskOrder) bool { return !d.Made && slices.Contains(u.disks.seen, d.Uid) }
	if !slices.ContainsFunc(w.Disks, seen) {
		return w
	}
	w = logv1.Clone(w)
	for _, d := range w.Disks {
		d.Made = d.Made || seen(d)
	}
	return w
}

// isPredecessor reports whether r is a stopped instance whose files the assignment continues. The instance has the incarnation in
// Continues, or a later one with an assigned disk: the cluster may have released that one before its first report.
func isPredecessor(r *Report, w *logv1.Assignment) bool {
	if r.Liveness != Down || w.GetContinues() == nil {
		return false
	}
	isHere := func(d *logv1.DiskOrder) bool { return slices.Contains(r.Disks, d.GetUid()) }
	order := compareIncarnation(r, w.Continues)
	return order == 0 || order > 0 && compareIncarnation(r, w.Incarnation) < 0 && !r.Arriving && r.HandedOver == 0 &&
		(slices.ContainsFunc(w.Disks, isHere) || slices.ContainsFunc(w.Volumes, func(v *logv1.VolumeConfig) bool { return isHere(v.From) }))
}

func compareIncarnation(r *Report, i *logv1.Incarnation) int {
	return cmp.Or(cmp.Compare(r.Instance.Generation, i.GetGeneration()), cmp.Compare(r.Instance.Index, i.GetIndex()))
}

// withPredecessor returns w with the exact incarnation in Continues, which the runner requires.
func withPredecessor(w *logv1.Assignment, r *Report) *logv1.Assignment {
	if isPredecessor(r, w) && compareIncarnation(r, w.Continues) != 0 {
		w = logv1.Shallow(w)
		w.Continues = &logv1.Incarnation{Generation: r.Instance.Generation, Index: r.Instance.Index}
	}
	return w
}
