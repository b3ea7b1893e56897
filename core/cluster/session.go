package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A session is a client that does something in several steps. The session
// lists the temporary results as its items:
//
//	a paused VM   is resumed when the session ends
//	a snapshot    is deleted
//	a volume      is deleted, unless a VM uses it by then
//
// A session ends when its client says so, or when its client has not renewed it for
// sessionTTL of logged time: so a client that is killed leaves nothing behind. An item
// that cannot be removed yet keeps the record of its session, which the leader looks at
// again later.

const (
	sessionTTL = 20 * 1e9
	// sessionRetry is how long an item stays that could not be removed.
	sessionRetry = 5 * 1e9
	maxSessions  = 1000
)

func sessionKey(id uint64) string { return sessionPrefix + be(id) }

// Session returns a session by its id, or nil.
func (s *State) Session(id uint64) *logv1.Session {
	return get[*logv1.Session](s, sessionKey(id))
}

// Sessions calls f for every session, the oldest first, until f returns false.
func (s *State) Sessions(f func(*logv1.Session) bool) { ascend(s, sessionPrefix, "", f) }

// live refuses an entry whose session has ended: nothing would remove what it makes.
func (s *State) live(id uint64) *logv1.Response {
	if p := s.Session(id); id == 0 || p != nil && !p.Ended {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SessionEnded)
}

func (s *State) session(e *entry, op *logv1.SessionOp) *logv1.Response {
	if op.Id == 0 {
		return s.createSession(e)
	}
	old := s.Session(op.Id)
	if op.End {
		if old != nil && !old.Ended {
			s.endSession(e, old)
		}
		return nil
	}
	if resp := s.live(op.Id); resp != nil {
		return resp
	}
	p := clone(old)
	p.Deadline = s.meta.LoggedTime + sessionTTL
	s.put(sessionKey(p.Id), p)
	return sessionResponse(p)
}

func (s *State) createSession(e *entry) *logv1.Response {
	n := 0
	s.Sessions(func(*logv1.Session) bool { n++; return true })
	if n >= maxSessions {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManySessions)
	}
	p := &logv1.Session{Id: e.index, Owner: e.cmd.Principal, Deadline: s.meta.LoggedTime + sessionTTL}
	s.put(sessionKey(p.Id), p)
	return sessionResponse(p)
}

func sessionResponse(p *logv1.Session) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Session{Session: p}}
}

// addItem makes something end with the session of the entry, if it has one.
func (s *State) addItem(e *entry, item *logv1.SessionItem) {
	if old := s.Session(e.cmd.GetSession()); old != nil {
		p := clone(old)
		p.Items = append(p.Items, item)
		s.put(sessionKey(p.Id), p)
	}
}

// keepVolumes takes the volumes of a VM out of all sessions: they stay, whatever
// becomes of the VM.
func (s *State) keepVolumes(vm *logv1.VM) {
	uses := func(i *logv1.SessionItem) bool {
		return i.Volume != "" && slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == i.Uid })
	}
	if len(vm.Volumes) == 0 {
		return
	}
	var list []*logv1.Session
	s.Sessions(func(p *logv1.Session) bool {
		if slices.ContainsFunc(p.Items, uses) {
			list = append(list, p)
		}
		return true
	})
	for _, p := range list {
		p = clone(p)
		p.Items = slices.DeleteFunc(p.Items, uses)
		s.put(sessionKey(p.Id), p)
	}
}

// sessionDue reports whether a session ends at a logged time, and returns the first
// one that does.
func (s *State) sessionDue(loggedTime uint64) (due *logv1.Session) {
	s.Sessions(func(p *logv1.Session) bool {
		if p.Deadline < loggedTime {
			due = p
		}
		return due == nil
	})
	return due
}

// endSession removes the items of a session, the newest first.
func (s *State) endSession(e *entry, p *logv1.Session) {
	p = clone(p)
	items := p.Items
	p.Items, p.Ended, p.Deadline = nil, true, s.meta.LoggedTime+sessionRetry
	for _, i := range slices.Backward(items) {
		if !s.removeItem(e, p.Id, i) {
			p.Items = append(p.Items, i)
		}
	}
	if len(p.Items) == 0 {
		s.del(sessionKey(p.Id))
		return
	}
	slices.Reverse(p.Items)
	s.put(sessionKey(p.Id), p)
}

// removeItem reports whether nothing is left to do about an item.
func (s *State) removeItem(e *entry, session uint64, i *logv1.SessionItem) bool {
	switch {
	case i.Vm != "":
		if vm := s.VMByUID(i.Uid); vm.GetPauseSession() == session {
			s.setPaused(e, copyVM(vm), false)
		}
	case i.Snapshot != "":
		p := s.Snapshot(i.Snapshot)
		return p.GetUid() != i.Uid || s.deleteSnapshot(e, &logv1.DeleteSnapshotOp{Name: i.Snapshot}).Error == nil
	case i.Volume != "":
		if v := s.VolumeByUID(i.Uid); v != nil && !v.Deleting && s.inTheWay(v, "", false) == "" {
			s.condemn(e, v)
		}
	}
	return true
}
