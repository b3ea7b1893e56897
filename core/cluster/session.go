package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A session owns the temporary results of a client's multi-step operation, as its items:
//
//	a paused VM   is resumed when the session ends
//	a snapshot    is deleted
//	a volume      is deleted, unless a VM uses it by then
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
	if session := s.Session(id); session != nil && !session.Ended {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SessionEnded)
}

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
	p := clone(old)
	p.Deadline = tx.meta.LoggedTime + sessionTTL
	tx.putRecord(sessionKey(p.Id), p)
	return sessionResponse(p)
}

func (tx *tx) createSession(lock string) *logv1.Response {
	if err := vmspec.ValidateLabels("lock", map[string]string{"lock": lock}); err != nil {
		return &logv1.Response{Error: err}
	}

	count := 0
	for other := range tx.Sessions {
		count++
		if lock != "" && other.Lock == lock && !other.Ended {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.LockHeld, lock, other.Owner)
		}
	}
	if count >= tx.retention.OpenSessions {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManySessions)
	}

	p := &logv1.Session{Id: tx.index, Owner: tx.cmd.Principal, Lock: lock, Deadline: tx.meta.LoggedTime + sessionTTL}
	tx.putRecord(sessionKey(p.Id), p)
	return sessionResponse(p)
}

func sessionResponse(p *logv1.Session) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Session{Session: p}}
}

// addSessionItem adds item to the entry's session, if it has one.
func (tx *tx) addSessionItem(item *logv1.SessionItem) {
	if old := tx.Session(tx.cmd.GetSession()); old != nil {
		p := clone(old)
		p.Items = append(p.Items, item)
		tx.putRecord(sessionKey(p.Id), p)
	}
}

// keepVolumes removes a VM's volumes from all sessions, which makes them permanent.
func (tx *tx) keepVolumes(vm *logv1.VM) {
	uses := func(i *logv1.SessionItem) bool {
		return i.Volume != "" && slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == i.Uid })
	}
	if len(vm.Spec.Volumes) == 0 {
		return
	}
	var list []*logv1.Session
	tx.Sessions(func(p *logv1.Session) bool {
		if slices.ContainsFunc(p.Items, uses) {
			list = append(list, p)
		}
		return true
	})
	for _, p := range list {
		p = clone(p)
		p.Items = slices.DeleteFunc(p.Items, uses)
		tx.putRecord(sessionKey(p.Id), p)
	}
}

// expiredSession returns the first session that has expired at loggedTime, or nil.
func (s *State) expiredSession(loggedTime uint64) (due *logv1.Session) {
	s.Sessions(func(p *logv1.Session) bool {
		if p.Deadline < loggedTime {
			due = p
		}
		return due == nil
	})
	return due
}

// endSession removes the items of a session, the newest first.
func (tx *tx) endSession(p *logv1.Session) {
	p = clone(p)
	items := p.Items
	p.Items = nil
	p.Ended = true
	p.Deadline = tx.meta.LoggedTime + sessionRetry
	for _, i := range slices.Backward(items) {
		if !tx.removeItem(p.Id, i) {
			p.Items = append(p.Items, i)
		}
	}

	if len(p.Items) == 0 {
		tx.deleteRecord(sessionKey(p.Id))
		return
	}
	slices.Reverse(p.Items)
	tx.putRecord(sessionKey(p.Id), p)
}

// removeItem cleans up an item, and reports whether it is done.
func (tx *tx) removeItem(session uint64, i *logv1.SessionItem) bool {
	switch {
	case i.Vm != "":
		if vm := tx.VMByUID(i.Uid); vm.GetPauseSession() == session {
			tx.setPaused(copyVM(vm), false)
		}
	case i.Snapshot != "":
		p := tx.Snapshot(i.Snapshot)
		return p.GetUid() != i.Uid || tx.deleteSnapshot(&logv1.DeleteSnapshotOp{Name: i.Snapshot}).Error == nil
	case i.Volume != "":
		if v := tx.VolumeByUID(i.Uid); v != nil && !v.Deleting && tx.otherUser(v, "") == "" {
			tx.startVolumeDeletion(v)
		}
	}
	return true
}
