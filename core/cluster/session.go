package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// A session owns the temporary results of a client's multi-step operation, as its items:
//
//	a temporary VM, a snapshot       is deleted
//	a volume, a network, a secret    is deleted, unless a VM uses it by then
//	a populated volume of a restore  is deleted later: see backup_restore_kept.go
//
// A session ends on request, or after sessionTTL of logged time without a renewal. A killed client
// therefore leaves nothing behind. If an item can't be removed yet, the session's record stays and
// the leader retries later.

const (
	sessionTTL = 20 * record.Second
	// sessionRetry is the time between attempts to remove an item.
	sessionRetry = 5 * record.Second
)

func sessionKey(id uint64) string { return sessionPrefix + sortKey(id) }

// Session returns a session by its id, or nil.
func (s *State) Session(id uint64) *logv1.Session {
	return getRecord[*logv1.Session](s, sessionKey(id))
}

// Sessions calls f for every session, the oldest first, until f returns false.
func (s *State) Sessions(f func(*logv1.Session) bool) { ascendRecords(s, sessionPrefix, "", f) }

// checkSession refuses an entry whose session has ended, because its results would never be cleaned
// up.
func (s *State) checkSession(id uint64) *logv1.Response {
	if id == 0 {
		return nil
	}

	// A restore may have undone steps that the client of an older session takes as done.
	isOfThisGeneration := id > s.meta.Restored
	if session := s.Session(id); session != nil && !session.Ended && isOfThisGeneration {
		return nil
	}
	mark.Reach("requests: an operation arrives after the end of its session")
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SessionEnded)
}

// applySessionOp creates, ends or renews a session.
func (tx *tx) applySessionOp(op *logv1.SessionOp) *logv1.Response {
	if op.Id == 0 {
		return tx.createSession(op.Lock)
	}

	old := tx.Session(op.Id)
	if op.End {
		if old != nil && !old.Ended {
			tx.endSession(old)
		}
		return nil
	}

	if resp := tx.checkSession(op.Id); resp != nil {
		return resp
	}
	renewed := clone(old)
	renewed.Deadline = tx.meta.LoggedTime + sessionTTL
	tx.putRecord(sessionKey(renewed.Id), renewed)
	return sessionResponse(renewed)
}

// createSession creates a session. Unless lock is empty, no other session can get that lock until this one ends.
func (tx *tx) createSession(lock string) *logv1.Response {
	// The name of a lock follows the rules for the value of a label.
	if err := vmspec.ValidateLabels("lock", map[string]string{"lock": lock}); err != nil {
		return &logv1.Response{Error: err}
	}

	// Backups and deploys need a session, so the sessions of others don't count for a server or an admin.
	countsAll := tx.isRestricted(tx.cmd.Credential)
	count := 0
	for other := range tx.Sessions {
		if countsAll || other.Owner == tx.cmd.Principal {
			count++
		}
		holdsLock := other.Lock == lock && !other.Ended
		if lock != "" && holdsLock {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.LockHeld, lock, other.Owner)
		}
	}
	if count >= tx.retention.OpenSessions {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManySessions)
	}

	session := &logv1.Session{
		Id:       tx.index,
		Owner:    tx.cmd.Principal,
		Lock:     lock,
		Deadline: tx.meta.LoggedTime + sessionTTL,
	}
	tx.putRecord(sessionKey(session.Id), session)
	return sessionResponse(session)
}

func sessionResponse(session *logv1.Session) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Session{Session: session}}
}

// addSessionItem adds item to the entry's session, if it has one.
func (tx *tx) addSessionItem(item *logv1.SessionItem) {
	old := tx.Session(tx.cmd.GetSession())
	if old == nil {
		return
	}

	session := clone(old)
	session.Items = append(session.Items, item)
	tx.putRecord(sessionKey(session.Id), session)
}

// keepVolumes removes a VM's volumes from all sessions, which makes them permanent.
func (tx *tx) keepVolumes(vm *logv1.VM) {
	if len(vm.Spec.Volumes) == 0 || onlyChecksVolumes(vm) {
		return
	}

	isVolumeOfVM := func(item *logv1.SessionItem) bool {
		holdsItem := func(hold *logv1.VolumeHold) bool { return hold.Uid == item.Uid }
		return item.Volume != "" && slices.ContainsFunc(vm.Volumes, holdsItem)
	}

	// Collect the sessions first, because the table must not change during an iteration.
	var owners []*logv1.Session
	for session := range tx.Sessions {
		if slices.ContainsFunc(session.Items, isVolumeOfVM) {
			owners = append(owners, session)
		}
	}

	for _, session := range owners {
		session = clone(session)
		session.Items = slices.DeleteFunc(session.Items, isVolumeOfVM)
		tx.putRecord(sessionKey(session.Id), session)
	}
}

// expiredSession returns the first session that has expired at loggedTime, or nil.
func (s *State) expiredSession(loggedTime uint64) *logv1.Session {
	for session := range s.Sessions {
		if session.Deadline < loggedTime {
			return session
		}
	}
	return nil
}

// endSession removes the items of a session, the newest first.
func (tx *tx) endSession(old *logv1.Session) {
	session := clone(old)
	if !session.Ended {
		session.KeepUntil = tx.meta.LoggedTime + tx.retention.StagedAge
	}

	// The temporary VMs use the other items, which would therefore count as permanent.
	areVMsGone := tx.deleteTemporaryVMs(session)

	var remaining []*logv1.SessionItem
	keptCount := 0
	for _, item := range slices.Backward(session.Items) {
		if tx.keepsItem(session, item) {
			remaining = append(remaining, item)
			keptCount++
			continue
		}

		isDone := areVMsGone && tx.removeItem(item)
		if !isDone {
			remaining = append(remaining, item)
		}
	}
	if len(remaining) == 0 {
		tx.deleteRecord(sessionKey(session.Id))
		return
	}

	// The session expires again soon, which is the next attempt to remove these items.
	slices.Reverse(remaining)
	session.Items = remaining
	session.Ended = true
	session.Deadline = tx.meta.LoggedTime + sessionRetry
	switch keptCount {
	case 0:
		session.KeepUntil = 0
	case len(remaining):
		session.Deadline = session.KeepUntil
	}
	tx.putRecord(sessionKey(session.Id), session)
}

// deleteTemporaryVMs requests the deletion of the temporary VMs of a session, and reports whether all are gone.
func (tx *tx) deleteTemporaryVMs(session *logv1.Session) (areGone bool) {
	areGone = true
	for _, item := range session.Items {
		if item.Vm == "" {
			continue
		}

		// The data are deleted too, so the guest needs no time to shut down.
		op := &logv1.DeleteVMOp{Name: item.Vm, Uid: item.Uid, StopGraceMs: new(uint32(0))}
		tx.deleteVMAs(session.Owner, logv1.DeletionCause_DELETION_CAUSE_TEMPORARY, op)
		areGone = areGone && tx.VMByUID(item.Uid) == nil
	}
	return areGone
}

// removeItem cleans up an item, and reports whether it is done. The temporary VMs are gone already.
func (tx *tx) removeItem(item *logv1.SessionItem) bool {
	switch {
	case item.Snapshot != "":
		isGone := tx.Snapshot(item.Snapshot).GetUid() != item.Uid
		if isGone {
			return true
		}

		// The deletion is refused while a VM starts from the snapshot.
		resp := tx.deleteSnapshot(&logv1.DeleteSnapshotOp{Name: item.Snapshot})
		return resp.Error == nil

	case item.Volume != "":
		if tx.isBorrowed(item.Uid) {
			return false
		}
		if volume := tx.VolumeByUID(item.Uid); tx.isDeletable(volume) {
			tx.startVolumeDeletion(volume, tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_TEMPORARY))
		}

	// These deletions are refused if a VM uses the item, which then stays.
	case item.Network != "" && tx.Network(item.Network).GetUid() == item.Uid:
		tx.deleteNetwork(&logv1.DeleteNetworkOp{Name: item.Network})
	case item.Secret != "" && tx.Secret(item.Secret).GetUid() == item.Uid:
		tx.deleteSecret(item.Secret)
	}
	return true
}

// onlyChecksVolumes reports whether a VM is temporary and writes no volume, as the check in 'backup verify'.
// Such a VM only borrows the volumes of a session. What any other VM writes must outlive the session, also with --rm.
func onlyChecksVolumes(vm *logv1.VM) bool {
	writes := func(mount *blixardv1.VolumeMount) bool { return !mount.ReadOnly }
	return vm.Spec.DeleteAfterEnd && !slices.ContainsFunc(vm.Spec.Volumes, writes)
}

// isBorrowed reports whether a VM that only checks it holds the volume with a uid.
func (s *State) isBorrowed(volume string) bool {
	for vm := range s.VolumeUses(volume) {
		if onlyChecksVolumes(vm) {
			return true
		}
	}
	return false
}
