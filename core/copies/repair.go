package copies

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A repair gives all in-sync copies the version of one of them, the source. Each step is a verification of the
// extents that differ. A source that is the writer, or equal to it, needs only the last step.
//
//  1. The source is compared again, because the guest may have overwritten the differences, and need not restart then.
//  2. KEEP_MIRROR: the writer gets the source's version. The guest restarts, because its cache may have the old one.
//  3. KEEP_WRITER: the other mirrors get the writer's version.
//
// A source with the condition WRITER_UNREADABLE instead supplies the blocks that the writer can't read, until it is in sync.

func isRepairStep(v *logv1.Verification) bool { return len(v.GetExtents()) > 0 }

// canBeRepaired reports whether a mirror, which may be nil, has differences that a session can resolve.
func canBeRepaired(m *logv1.Mirror) bool { return staysInSync(m) && len(m.Differences) > 0 }

// Repair requests a repair from the copy on a host, or returns a refusal. g is the group of the volume.
func (e *Edit) Repair(g Group, from *logv1.Node) *logv1.Error {
	v := e.Volume
	if err := e.view.whyNotComparable(v); err != nil {
		return err
	}

	running := v.Replication.RepairFrom
	if running != 0 {
		if running == from.Id { // the request is repeated
			return nil
		}
		return text.FailedPrecondition("", text.RepairUnderWay, v.Name, e.view.Node(running).GetName())
	}

	if err := whyNotSource(v, from); err != nil {
		return err
	}
	source := On(v, from.Id).GetMirror() // nil for the writer
	if obstacle := g.repairObstacle(source); obstacle != nil {
		return text.FailedPrecondition("", obstacle, v.Name)
	}

	v.Replication.RepairFrom = from.Id
	switch {
	case source.GetCondition() == writerUnreadable:
		source.FillsUnreadable = true
	case canBeRepaired(source):
		e.startVerification(source, source.Differences, reportOnly)
	}
	return nil
}

// whyNotSource returns why the copy on a host can't be the source of a repair, or has nothing to repair, or nil.
func whyNotSource(v *logv1.ClusterVolume, from *logv1.Node) *logv1.Error {
	noSource := text.FailedPrecondition("", text.RepairWithoutSource, v.Name, from.Name)
	if !responds(from) {
		return noSource
	}

	// A mirror that supplies unreadable blocks is not in sync, and needs no differences.
	source := On(v, from.Id).GetMirror()
	if source.GetCondition() == writerUnreadable {
		if isFailing(source) {
			return noSource
		}
		return nil
	}

	isWriter := from.Id == v.NodeId
	if !isWriter && !staysInSync(source) {
		return noSource
	}

	hasDifferences := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return canBeRepaired(c.GetMirror()) })
	if !hasDifferences {
		return text.FailedPrecondition("", text.RepairNeedless, v.Name)
	}
	return nil
}

// repairObstacle returns the reason why the users of a volume prevent a repair, or nil. source is nil for the writer.
func (g Group) repairObstacle(source *logv1.Mirror) *text.Template {
	needsRestart := canBeRepaired(source) && source.Verification.GetResolution() != keepMirror
	switch {
	case g.Target != 0:
		return text.RepairDuringMigration
	case g.HasReader:
		return text.RepairWhileRead
	case g.IsPaused && needsRestart:
		return text.RepairWhilePaused
	}
	return nil
}

// continueRepair takes the next step of a repair, or cancels one that has become impossible.
func (e *Edit) continueRepair(g Group) {
	v := e.Volume
	from := v.Replication.RepairFrom
	if from == 0 {
		return
	}

	source := On(v, from).GetMirror()
	suppliesBlocks := source.GetFillsUnreadable() && source.AbsentSince == 0
	hasSource := from == v.NodeId || staysInSync(source) || suppliesBlocks
	if !hasSource || e.view.whyNotComparable(v) != nil {
		mark.Reach("copies: a repair loses its source or its writer")
		e.cancelRepair(text.CopiesHaveChanged.With())
		return
	}
	if obstacle := g.repairObstacle(source); obstacle != nil {
		mark.Reach("copies: a move, a reader or a pause interrupts a repair")
		e.cancelRepair(obstacle.With(v.Name))
		return
	}

	hasRunningStep := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return isRepairStep(c.GetMirror().GetVerification()) })
	if hasRunningStep || suppliesBlocks {
		return
	}

	if canBeRepaired(source) {
		e.repairWriter(source)
	} else {
		e.repairMirrors()
	}
}

// repairWriter tells the next session to take the version of a mirror.
func (e *Edit) repairWriter(source *logv1.Mirror) {
	// The other mirrors differ as soon as the writer changes, also if the repair is cancelled after that.
	for _, c := range e.Volume.Copies {
		if c.GetMirror() != source {
			inheritDifferences(c.GetMirror(), source)
		}
	}

	e.startVerification(source, source.Differences, keepMirror)
	e.MustRestartGuest = true
}

// inheritDifferences adds the differences of source to those of a mirror, which may be nil, before the version of
// source becomes the writer's.
func inheritDifferences(m, source *logv1.Mirror) {
	if m.IsCreated() {
		m.Differences = replica.UniteExtents(m.Differences, source.Differences)
	}
}

// repairMirrors gives the writer's version to each mirror that differs, and ends the repair if none does.
func (e *Edit) repairMirrors() {
	isDone := true
	for _, c := range e.Volume.Copies {
		if canBeRepaired(c.GetMirror()) {
			e.startVerification(c.GetMirror(), c.GetMirror().Differences, keepWriter)
			isDone = false
		}
	}

	if isDone {
		e.endRepair()
	}
}

// finishRepairStep reports the result of a step, which the mirror's differences already show. Plan takes the next step.
func (e *Edit) finishRepairStep(c *logv1.VolumeCopy, resolution logv1.Resolution) {
	v := e.Volume
	stillDiffers := len(c.GetMirror().Differences) > 0
	source := e.view.Node(v.Replication.RepairFrom).GetName()

	switch {
	case stillDiffers && resolution == reportOnly: // step 1 has confirmed the differences
		return
	case stillDiffers: // another attempt would fail in the same way
		e.cancelRepair(text.CopyStillDiffers.With(e.view.Node(c.NodeId).GetName()))
	case resolution == keepMirror:
		e.addEvent(vocab.EventCopyRepaired, v.NodeId, text.CopyRepaired, source)
	case resolution == keepWriter:
		e.addEvent(vocab.EventCopyRepaired, c.NodeId, text.CopyRepaired, source)
	default:
		e.addEvent(vocab.EventCopyRepaired, c.NodeId, text.CopyNoLongerDiffers)
	}
}

// cancelRepair ends an unfinished repair. why is a marker of package text.
func (e *Edit) cancelRepair(why string) {
	e.addEvent(vocab.EventRepairCancelled, e.Volume.Replication.RepairFrom, text.RepairCancelled, why)
	e.endRepair()
}

func (e *Edit) endRepair() {
	e.Volume.Replication.RepairFrom = 0
	for _, c := range e.Volume.Copies {
		m := c.GetMirror()
		if m == nil {
			continue
		}

		m.FillsUnreadable = false
		if isRepairStep(m.Verification) {
			clearVerification(m)
		}
	}
}
