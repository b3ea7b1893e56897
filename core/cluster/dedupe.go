package cluster

import (
	"bytes"
	"encoding/binary"
	"strings"

	"github.com/blixard/blixard/core/text"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A request id is REVISION-RANDOM: the log index that a server had applied when
// the client made the id, and 128 random bits in hexadecimal.
//
// The answer to each change is remembered for a window of logged time. Forgetting
// an answer raises the floor of its user to the index of the entry that gave it.
// So a request that was executed and forgotten has REVISION < index <= floor, and
// is refused from then on. Clocks of clients take no part in that.
//
// Refusals are remembered, too: a late duplicate of a refused request is not executed,
// and its client may send the request again with a new id.

// An answer counts once more for each answerBytes of its size: a small request can return a large VM.
const answerBytes = 1 << 10

func dedupeKey(cmd *logv1.Command) string {
	return dedupePrefix + cmd.GetPrincipal() + "\x00" + cmd.GetRequestId()
}

// recallAnswer returns the first answer to a repeated request, or nil for an unknown one.
func (s *State) recallAnswer(cmd *logv1.Command) *logv1.Response {
	if cmd.GetRequestId() == "" {
		return nil
	}
	d := getRecord[*logv1.DedupeRecord](s, dedupeKey(cmd))
	switch {
	case d == nil:
		return nil
	case !bytes.Equal(d.PayloadHash, cmd.PayloadHash):
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED, text.RequestIDReused)
	}

	if d.Response.GetError() == nil {
		return record.AnswerOf(d, cmd)
	}
	resp := clone(d.Response)
	text.Fill(resp.Error)
	return resp
}

// checkRequestID refuses a request without a stored answer if it may have been executed before. An
// id whose revision is not below the entry's index is refused too. Such an id comes from a faulty
// client, or from before a restore.
func (tx *tx) checkRequestID() *logv1.Response {
	id := tx.cmd.GetRequestId()
	if id == "" {
		return nil
	}

	revision, ok := record.RequestRevision(id)
	userFloor := getRecord[*logv1.DedupeFloor](tx.State, floorPrefix+tx.cmd.GetPrincipal())
	floor := max(tx.meta.Restored, userFloor.GetIndex())
	switch {
	case !ok:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.RequestIDInvalid)
	case revision < floor:
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED, text.RequestIDExpired)
	case revision >= tx.index:
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED, text.RequestIDFromFuture)
	}
	return nil
}

func (tx *tx) rememberAnswer(cmd *logv1.Command, resp *logv1.Response) {
	if cmd.GetRequestId() == "" {
		return
	}
	if resp.GetError() != nil {
		resp = clone(resp)
		text.Strip(resp.Error)
	}

	key := dedupeKey(cmd)
	d := record.NewAnswer(cmd, resp)
	d.Key = key[len(dedupePrefix):]
	d.PayloadHash = cmd.PayloadHash
	d.LoggedTime = tx.meta.LoggedTime
	d.Index = tx.meta.Applied
	tx.putRecord(key, d)
}

// expireAnswers drops a few answers that are older than the window, and all that exceed their limit.
func (tx *tx) expireAnswers() {
	const maxExpiredPerEntry = 16
	windowNs := uint64(tx.meta.GetSettings().GetDedupeWindowMs()) * record.Millisecond
	for i := 0; ; i++ {
		age, key, ok := tx.idx.AnswersByAge.Min()
		switch {
		case !ok:
			return
		case i < maxExpiredPerEntry && loggedAt(age)+windowNs < tx.meta.LoggedTime:
			tx.forgetAnswer(key, true)
		case tx.answerCount > tx.retention.Answers:
			key = tx.oldestOfBusiest()
			if key == "" {
				return
			}
			tx.forgetAnswer(key, false)
		default:
			return
		}
	}
}

// forgetAnswer drops one answer and raises the floor of its user above the revision
// of the request. With renew, the refusal of a revision that the log hasn't reached
// is kept: a late duplicate of that request would be executed once the log is there.
func (tx *tx) forgetAnswer(key string, renew bool) {
	d := getRecord[*logv1.DedupeRecord](tx.State, key)
	user, id := splitDedupeKey(d.Key)
	revision, _ := record.RequestRevision(id)
	if renew && revision >= tx.meta.Applied {
		d = clone(d)
		d.LoggedTime = tx.meta.LoggedTime
		tx.putRecord(key, d)
		return
	}

	tx.deleteRecord(key)

	// The floor never passes the log, because a request with a future revision would then block all new ids of its user.
	floor := max(d.Index, min(revision, tx.meta.Applied-1)+1)
	if getRecord[*logv1.DedupeFloor](tx.State, floorPrefix+user).GetIndex() < floor {
		tx.putRecord(floorPrefix+user, &logv1.DedupeFloor{Principal: user, Index: floor})
	}
}

// oldestOfBusiest returns the key of the oldest answer of the user with the most answers, or "".
// The first Limits.FutureRefusals refusals of future revisions are skipped, because no floor can replace them.
func (s *State) oldestOfBusiest() (key string) {
	busiest := ""
	most := 0
	s.idx.AnswerCounts.Scan(func(user string, n int) bool {
		if n > most {
			busiest = user
			most = n
		}
		return true
	})

	skipped := 0
	s.idx.AnswersByUser.Ascend(busiest+"\x00", func(_, k string) bool {
		user, id := splitDedupeKey(k[len(dedupePrefix):])
		if user != busiest {
			return false
		}

		revision, _ := record.RequestRevision(id)
		if revision < s.meta.Applied || skipped == s.retention.FutureRefusals {
			key = k
			return false
		}
		skipped++
		return true
	})
	return key
}

// indexAnswer adds a remembered answer to the indexes, or with sign = -1 removes it.
func (s *State) indexAnswer(key string, d *logv1.DedupeRecord, sign int) {
	if d == nil {
		return
	}

	user, _ := splitDedupeKey(d.Key)
	if sign < 0 {
		s.idx.AnswersByAge.Delete(ageKey(d))
		s.idx.AnswersByUser.Delete(user + "\x00" + sortKey(d.Index))
	} else {
		s.idx.AnswersByAge.Set(ageKey(d), key)
		s.idx.AnswersByUser.Set(user+"\x00"+sortKey(d.Index), key)
	}

	weight := sign * (1 + logv1.Size(d)/answerBytes)
	s.answerCount += weight
	count, _ := s.idx.AnswerCounts.Get(user)
	count += weight
	if count == 0 {
		s.idx.AnswerCounts.Delete(user)
	} else {
		s.idx.AnswerCounts.Set(user, count)
	}
}

// ageKey orders remembered answers, the oldest first.
func ageKey(d *logv1.DedupeRecord) string { return sortKey(d.LoggedTime) + sortKey(d.Index) }

func loggedAt(age string) uint64 { return binary.BigEndian.Uint64([]byte(age[:8])) }

func splitDedupeKey(key string) (user, id string) {
	i := max(strings.LastIndexByte(key, 0), 0) // damaged data may lack the separator
	return key[:i], strings.TrimPrefix(key[i:], "\x00")
}
