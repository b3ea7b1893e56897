package check

import (
	"errors"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// damageChecker checks that a disk that misbehaves does not destroy a good copy:
//   - A cold sector, which no guest writes, is overwritten with another value only after its value was saved.
//   - A copy that has gone back in time does not open beside a clearly newer in-sync copy. The newer copy is neither
//     overwritten nor deleted, until a user recovers the volume or the cluster is restored.
//   - An unreadable sector ends no replication session.
//
// The checker reads no checkpoint and no activity log. It measures the age of a copy in rounds: acknowledged flushes that are
// at least roundGap apart. It also tells replicasChecker which copies a fault has taken writes from.
type damageChecker struct {
	copies  map[*blocks.Copy]*copyHistory
	volumes map[string]*volumeHistory // by uid
}

// volumeHistory is what has happened to all copies of a volume.
type volumeHistory struct {
	lastRoundAt, lastWriteAt int64
	// coldRoundsLeft is the number of rounds with all copies in sync for which a write to the cold region stays recent.
	// Only the restore of a snapshot and the fill of an unreadable sector write there.
	coldRoundsLeft int
	// hasLostWrites is set once a replication session has begun on a copy that had gone back in time.
	hasLostWrites bool
}

// copyHistory is what has happened to one file.
type copyHistory struct {
	// rounds has the times of the rounds in which the copy was intact, and in sync.
	rounds []int64
	// completeAt is when the copy was first seen intact, and in sync; 0: not yet, or it has shrunk since.
	completeAt int64
	// wentBackAt is when the last rollback has ended the block servers.
	wentBackAt int64
	// isNewer is set once a session has opened on a clearly older copy.
	isNewer bool
	// twin is the same copy on the clone of the host, or on its original.
	twin mirrors.Disk
	damage
}

// damage is a loss of writes by a fault. The zero value is an intact copy.
type damage struct {
	// isDamaged is set until a writer must have noticed the loss.
	isDamaged bool
	// isRefilled is set once a stream has brought all lost writes. The label may still be old.
	isRefilled bool
	// hasStream is set once the copy has accepted a stream from a writer.
	hasStream bool
	// roundsLeft is the number of rounds until a writer must have noticed the loss.
	roundsLeft int
	// backTo is the earliest time to which the copy has returned; 0: it has only shrunk.
	backTo int64
}

const (
	savesLoser  = "the losing version of a region is saved"
	keepsNewer  = "an older copy never replaces a newer one"
	survivesBad = "an unreadable block ends no guest"

	// roundGap is more than the time between two checkpoints.
	roundGap = 1500 * time.Millisecond
	// clearRounds is the number of rounds that make a copy clearly newer. The loss of fewer looks like a power cut (docs/spec/promises.md).
	clearRounds = 4
	// noticeRounds is the number of rounds for which a damaged copy may stay in sync.
	noticeRounds = 3
	// recentRounds outlast the 10 s for which a write is recent (docs/spec/promises.md), and the next checkpoint.
	recentRounds = 10
)

func (ck *damageChecker) subscribe(w *env) {
	*ck = damageChecker{copies: map[*blocks.Copy]*copyHistory{}, volumes: map[string]*volumeHistory{}}

	on(w, func(e mirrors.Shrinking) { ck.historyOf(e.Volume.Blocks).shrink() })
	on(w, func(e mirrors.GoingBack) {
		history := ck.historyOf(e.Volume.Blocks)
		history.wentBackAt = w.Now
		history.goBack(e.To)
	})
	on(w, func(e mirrors.Cloned) { ck.onClone(w, e) })
	on(w, func(e mirrors.Replaced) {
		ck.volume(e.Volume.UID).coldRoundsLeft = recentRounds
		ck.forgetHistory(w, e.Volume.UID)
	})
	on(w, func(e mirrors.StreamAccepted) { ck.onStream(w, e.Mirror) })
	on(w, func(e mirrors.Changed) { ck.noteRefills(w, e.UID) })
	on(w, func(e mirrors.Acknowledged) { ck.onAcknowledgement(w, e) })
	on(w, func(e mirrors.Closed) { ck.onClose(w, e) })
	on(w, func(e mirrors.SessionStarting) {
		if ck.hasGoneBack(e.Volume.Blocks) {
			ck.volume(e.Volume.UID).hasLostWrites = true
		}
	})
	on(w, func(e mirrors.Opening) { ck.onOpening(w, e) })
	on(w, func(e mirrors.Overwriting) { ck.checkOverwrite(w, e) })

	on(w, func(world.ClusterRestored) {
		for _, d := range mirrors.Disks(w.World) {
			ck.forgetHistory(w, d.Volume().UID)
		}
	})
	on(w, func(e world.VolumeDeleted) {
		if ck.historyOf(e.Volume.Blocks).isNewer && !w.volumes.deleted[e.Volume.UID] {
			w.FailRun(keepsNewer, "%s deletes its copy of volume %s, which has writes that the writer has lost",
				e.Machine.Name, e.Volume.Name)
		}
	})
	on(w, func(e mirrors.SessionEnded) {
		if errors.Is(e.Err, blocks.ErrUnreadable) {
			w.FailRun(survivesBad, "a session of the volume %s ends: %v", e.UID, e.Err)
		}
	})
}

func (ck *damageChecker) historyOf(c *blocks.Copy) *copyHistory {
	if ck.copies[c] == nil {
		ck.copies[c] = &copyHistory{}
	}
	return ck.copies[c]
}

func (ck *damageChecker) volume(uid string) *volumeHistory {
	if ck.volumes[uid] == nil {
		ck.volumes[uid] = &volumeHistory{}
	}
	return ck.volumes[uid]
}

// mayLackWrites reports whether a fault has taken writes from a copy, and no writer had to notice that yet.
func (ck *damageChecker) mayLackWrites(c *blocks.Copy) bool {
	h := ck.historyOf(c)
	return h.isDamaged && !h.isRefilled
}

// isDamaged reports whether a fault has shrunk a copy or set it back, and its label may still show that.
func (ck *damageChecker) isDamaged(c *blocks.Copy) bool { return ck.historyOf(c).isDamaged }

// hasGoneBack reports whether the label of a copy may be an earlier one.
func (ck *damageChecker) hasGoneBack(c *blocks.Copy) bool { return ck.historyOf(c).backTo != 0 }

// mayBeOrphaned reports whether the cluster may keep a file for a user, because it is damaged or may be the newest.
func (ck *damageChecker) mayBeOrphaned(file *world.Volume) bool {
	return ck.isDamaged(file.Blocks) || ck.volume(file.UID).hasLostWrites
}

func (h *copyHistory) shrink() {
	h.damage = damage{isDamaged: true, roundsLeft: noticeRounds, backTo: h.backTo}
	h.rounds = nil
	h.completeAt = 0
	h.isNewer = false
}

func (h *copyHistory) goBack(to int64) {
	if h.hasLostWrites() {
		to = min(to, h.backTo)
	}
	h.damage = damage{isDamaged: true, roundsLeft: noticeRounds, backTo: to}
	h.rounds = slices.DeleteFunc(h.rounds, func(at int64) bool { return at >= to })
	if h.completeAt >= to {
		h.completeAt = 0
	}
	h.isNewer = false
}

// noteComplete records that the copy is intact and in sync, unless it has been since an earlier time.
func (h *copyHistory) noteComplete(now int64) {
	if h.completeAt == 0 {
		h.completeAt = now
	}
}

// hasLostWrites reports whether the copy has gone back in time, and has not got the later writes again.
func (h *copyHistory) hasLostWrites() bool { return h.backTo != 0 && !h.isRefilled }

// isClearlyNewer reports whether h has many writes that another copy has lost by going back in time.
func (h *copyHistory) isClearlyNewer(than *copyHistory) bool {
	if !than.hasLostWrites() || len(h.rounds) < clearRounds {
		return false
	}
	return h.rounds[len(h.rounds)-clearRounds] > than.backTo
}

// forgetHistory accepts that a user has chosen the content of a volume.
func (ck *damageChecker) forgetHistory(w *env, uid string) {
	for _, c := range w.filesOf(uid) {
		h := ck.historyOf(c)
		h.rounds = nil
		h.isNewer = false
	}
}

// onFound accepts that a restored cluster chooses a copy without the writes of a rollback, which has also taken the only label
// that showed them. The chosen copy then counts as having gone back too.
func (ck *damageChecker) onFound(w *env, volume *logv1.ClusterVolume) {
	chosen := w.writerFileOf(volume)
	if chosen == nil || chosen.Ledger.Lacks(chosen) == "" {
		return
	}

	for _, c := range w.filesOf(volume.Uid) {
		if history := ck.historyOf(c); history.hasLostWrites() {
			w.Excuse(exemption.RestoreBelievesLabels)
			ck.historyOf(chosen).goBack(history.backTo)
		}
	}
}

// writerFileOf returns the file that the record of a volume names as its writer, or nil.
func (w *env) writerFileOf(v *logv1.ClusterVolume) *blocks.Copy {
	return w.fileOf(v, writerRef(v))
}

// filesOf returns the labelled files of a volume on all machines.
func (w *env) filesOf(uid string) (files []*blocks.Copy) {
	for _, m := range w.Machines {
		if v := m.Volumes[uid]; v != nil && v.Blocks != nil {
			files = append(files, v.Blocks)
		}
	}
	return files
}

// machineOf returns the name of the machine that has a file.
func (w *env) machineOf(uid string, c *blocks.Copy) string {
	for _, m := range w.Machines {
		if v := m.Volumes[uid]; v != nil && v.Blocks == c {
			return m.Name
		}
	}
	return "a machine that has lost the file"
}

// onClone records that the clone's file stays at this moment, while the original's continues.
func (ck *damageChecker) onClone(w *env, e mirrors.Cloned) {
	original := ck.historyOf(e.Original.Volume().Blocks)
	clone := ck.historyOf(e.Clone.Volume().Blocks)
	original.twin = e.Clone
	clone.twin = e.Original
	clone.damage = original.damage
	clone.goBack(w.Now)
}

// leaveTwinBehind records that a copy gets the writes from now on, and its twin does not.
func (ck *damageChecker) leaveTwinBehind(w *env, h *copyHistory) {
	if h.twin.Exists() {
		ck.historyOf(h.twin.Volume().Blocks).goBack(w.Now)
	}
}

func (ck *damageChecker) onStream(w *env, mirror *blocks.Copy) {
	h := ck.historyOf(mirror)
	h.hasStream = true
	ck.leaveTwinBehind(w, h)
}

// noteRefills ends the exemption of each damaged mirror that has all writes again. That includes the
// unacknowledged ones, because the mirror's answer from before the fault may still complete a flush.
func (ck *damageChecker) noteRefills(w *env, uid string) {
	for _, mirror := range w.filesOf(uid) {
		history := ck.historyOf(mirror)
		isBeingRefilled := ck.mayLackWrites(mirror) && history.hasStream
		if !isBeingRefilled {
			continue
		}
		if mirror.Label.GetPartial() || mirror.Ledger.Lacks(mirror) != "" {
			continue
		}

		differsFromMirror := func(writer *blocks.Copy) bool {
			return writer.Session != nil && !haveSameWrites(writer.Content(), mirror.Content())
		}
		history.isRefilled = !slices.ContainsFunc(w.filesOf(uid), differsFromMirror)
	}
}

// haveSameWrites reports whether two files are equal, except in rotten sectors.
func haveSameWrites(a, b blocks.Content) bool {
	return slices.EqualFunc(a[:], b[:], func(x, y uint32) bool { return x == y || blocks.IsRotten(x) || blocks.IsRotten(y) })
}

// hasDamagedDisk reports whether a fault has taken writes from a file that a guest has open.
func (ck *damageChecker) hasDamagedDisk(g *world.Guest) bool {
	return slices.ContainsFunc(g.Mounts, func(c *logv1.VolumeConfig) bool {
		file := g.Machine.Volumes[c.Volume.Uid]
		return file != nil && ck.mayLackWrites(file.Blocks)
	})
}

// inSyncHistories returns the histories of the in-sync copies, or nil if the cluster has replaced the replication session of a writer.
func (ck *damageChecker) inSyncHistories(w *env, name, uid string, writer *blocks.Copy) (histories []*copyHistory) {
	volume := w.Newest.Volumes[name]
	if volume.GetUid() != uid || replica.CompareEpochs(writer.Label.Session, volume.Replication.GetEpoch()) != 0 {
		return nil
	}

	for _, ref := range inSyncCopies(volume) {
		if file := w.fileOf(volume, ref); file != nil {
			histories = append(histories, ck.historyOf(file))
		}
	}
	return histories
}

// onAcknowledgement counts a round.
func (ck *damageChecker) onAcknowledgement(w *env, e mirrors.Acknowledged) {
	volume := ck.volume(e.UID)
	volume.lastWriteAt = w.Now
	if w.Now-volume.lastRoundAt < int64(roundGap) {
		return
	}
	volume.lastRoundAt = w.Now

	inSync := ck.inSyncHistories(w, e.Name, e.UID, e.Writer)
	areAllInSync := len(inSync) > len(w.Newest.Volumes[e.Name].GetCopies())
	volume.ageColdWrite(areAllInSync)

	for _, history := range inSync {
		switch {
		case !history.isDamaged:
			history.rounds = append(history.rounds, w.Now)
			history.noteComplete(w.Now)
		case history.twin.Exists(): // the twin may have answered
		case history.roundsLeft > 1:
			history.roundsLeft--
		default: // the writer must have noticed the loss by now
			history.damage = damage{}
		}
	}
}

// ageColdWrite counts a round. A write stays recent while a copy is out of sync.
func (v *volumeHistory) ageColdWrite(areAllInSync bool) {
	switch {
	case v.coldRoundsLeft == 0:
	case areAllInSync:
		v.coldRoundsLeft--
	default:
		v.coldRoundsLeft = recentRounds
	}
}

// onClose makes the in-sync copies clearly newer than any that lacks the last write, however few the writes were.
func (ck *damageChecker) onClose(w *env, e mirrors.Closed) {
	for _, h := range ck.inSyncHistories(w, e.Name, e.UID, e.Writer) {
		if !h.isDamaged {
			h.rounds = slices.Repeat([]int64{ck.volume(e.UID).lastWriteAt}, clearRounds)
			h.noteComplete(w.Now)
		}
	}
}

// onOpening accepts the loss of the writes that a rollback has taken from a writer, unless an in-sync copy is clearly newer.
func (ck *damageChecker) onOpening(w *env, e mirrors.Opening) {
	writer := ck.historyOf(e.Writer)
	ck.leaveTwinBehind(w, writer)

	if writer.hasLostWrites() && e.Writer.Ledger.Lacks(e.Writer) != "" {
		w.Excuse(exemption.RollbackWithoutWitness)
		ck.findNewerCopies(w, e)
		for sector, value := range e.Writer.Content() {
			e.Writer.Ledger.Permit(sector, value)
		}
	}

	// The ledger permits each rotten value.
	if content := e.Writer.Content(); slices.ContainsFunc(content[:], blocks.IsRotten) {
		w.Excuse(exemption.RottenBlock)
	}

	writer.damage = damage{}
	writer.isNewer = false
}

// findNewerCopies marks the copies that are clearly newer than a writer that opens. None of them may be in sync.
func (ck *damageChecker) findNewerCopies(w *env, e mirrors.Opening) {
	writer := ck.historyOf(e.Writer)
	volume := w.Newest.Volumes[e.Name]
	for _, file := range w.filesOf(e.UID) {
		history := ck.historyOf(file)
		if file == e.Writer || !history.isClearlyNewer(writer) {
			continue
		}

		history.isNewer = true
		isThisFile := func(ref *logv1.CopyRef) bool { return w.fileOf(volume, ref) == file }
		isInSync := volume.GetUid() == e.UID && slices.ContainsFunc(inSyncCopies(volume), isThisFile)
		if isInSync {
			w.FailRun(keepsNewer, "volume %s opens on %s, which has gone back in time, and %s is in sync: %s",
				e.Name, w.machineOf(e.UID, e.Writer), w.machineOf(e.UID, file), e.Writer.Ledger.Lacks(e.Writer))
		}
	}
}

// sourceOf returns the history of the data that a replication session has sent. The session may be nil. The last messages of one that
// a rollback has ended are not outdated.
func (ck *damageChecker) sourceOf(s *blocks.ReplicationSession) *copyHistory {
	if s == nil || s.StartedAt < ck.historyOf(s.Copy()).wentBackAt {
		return &copyHistory{}
	}
	return ck.historyOf(s.Copy())
}

// checkOverwrite checks a sector that gets the value of another copy.
func (ck *damageChecker) checkOverwrite(w *env, e mirrors.Overwriting) {
	w.checks["damage"]++
	source := ck.sourceOf(e.Source)
	target := ck.historyOf(e.Target)

	// An older copy must not overwrite a newer one. findNewerCopies may have marked the target when a session opened.
	wasMarkedNewer := target.isNewer
	isNewerThanSource := target.isClearlyNewer(source)
	if wasMarkedNewer || isNewerThanSource {
		w.FailRun(keepsNewer, "volume %s: sector %d on %s has %x, and gets %x from a copy that has lost later writes",
			e.Name, e.Sector, w.machineOf(e.UID, e.Target), e.Old, e.New)
	}

	ck.checkOldValueSaved(w, e)
	ck.permitFillOfUnreadable(w, e)

	// A writer whose rollback looks like a power cut overwrites its mirrors before its session opens. The target then
	// lacks the same writes as the source.
	if source.hasLostWrites() {
		target.goBack(source.backTo)
	}
}

// checkOldValueSaved checks that the value of a cold sector is saved before it is overwritten.
func (ck *damageChecker) checkOldValueSaved(w *env, e mirrors.Overwriting) {
	// An unreadable sector has no value that could be saved.
	hasColdValue := e.Sector < e.Target.Ledger.ColdSectors && !e.Target.IsUnreadable(e.Sector)
	if !hasColdValue || e.Target.HasSaved(e.Sector, e.Old) {
		return
	}

	isBeingFilled := e.Source != nil && ck.historyOf(e.Target).completeAt == 0
	switch {
	case isBeingFilled:
		w.Excuse(exemption.NewCopySavesNothing)
	case ck.volume(e.UID).coldRoundsLeft > 0:
		w.Excuse(exemption.ColdRegionWasWritten)
	default:
		w.FailRun(savesLoser, "volume %s: no guest writes sector %d. On %s it has %x, which is not saved, and gets %x",
			e.Name, e.Sector, w.machineOf(e.UID, e.Target), e.Old, e.New)
	}
}

// permitFillOfUnreadable handles a sector that the writer can't read, and gets from a mirror. If a user has accepted
// the mirror's version, guests may find that value from now on, even if it is outdated.
func (ck *damageChecker) permitFillOfUnreadable(w *env, e mirrors.Overwriting) {
	userAccepts := slices.ContainsFunc(e.Target.Desired.GetPeers(), (*logv1.CopyPeer).GetFillsUnreadable)
	if !userAccepts || !e.Target.IsUnreadable(e.Sector) {
		return
	}

	w.Excuse(exemption.AcceptedBlock)
	e.Target.Ledger.Permit(e.Sector, e.New)
	if e.Sector < e.Target.Ledger.ColdSectors {
		ck.volume(e.UID).coldRoundsLeft = recentRounds
	}
}
