package cluster

import (
	"bytes"
	"encoding/binary"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file stores the answers to requests, and keeps the floors that replace forgotten ones. core/decide.go describes
// how the two execute a request at most once.

// An answer counts once more for each answerBytes of its size: a small request can return a large VM.
const answerBytes = 1 << 10

func dedupeKey(cmd *logv1.Command) string {
	return dedupePrefix + cmd.GetPrincipal() + "\x00" + cmd.GetRequestId()
}

// Answer returns the stored answer to a request, or nil for an unknown request. The state has it after each entry of the request.
func (s *State) Answer(cmd *logv1.Command) *logv1.Response {
	if cmd.GetRequestId() == "" {
		return nil
	}
	answer := getRecord[*logv1.DedupeRecord](s, dedupeKey(cmd))
	if answer == nil {
		return nil
	}

	// Another request with the same id must not get this answer, because it was never executed.
	if !bytes.Equal(answer.PayloadHash, cmd.PayloadHash) {
		mark.Reach("requests: another request has the id of an executed one")
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED, text.RequestIDReused)
	}

	if answer.Response.GetError() == nil {
		return record.AnswerOf(answer, cmd)
	}
	mark.ReachIf(answer.Index < s.meta.Applied, "requests: a refused request is repeated")

	// rememberAnswer has stored the refusal without its sentences.
	refusal := clone(answer.Response)
	text.Fill(refusal.Error)
	return refusal
}

// checkRequestID refuses a request without a stored answer if it may have been executed before. An
// id whose revision is not below the entry's index is refused too. Such an id comes from a faulty
// client, or from before a restore.
func (tx *tx) checkRequestID() *logv1.Response {
	id := tx.cmd.GetRequestId()
	if id == "" {
		return nil
	}
	revision, isValid := record.RequestRevision(id)
	if !isValid {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.RequestIDInvalid)
	}

	// A restore also raises the floor, because the answers that were given after the backup are lost.
	userFloor := getRecord[*logv1.DedupeFloor](tx.State, floorPrefix+tx.cmd.GetPrincipal())
	floor := max(tx.meta.Restored, userFloor.GetIndex())
	if revision < floor {
		mark.ReachIf(revision < userFloor.GetIndex(), "requests: a request is older than a forgotten answer")
		mark.ReachIf(revision < tx.meta.Restored, "requests: a request from before a restore arrives")
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED, text.RequestIDExpired)
	}

	// The floor that later replaces this answer would not be above such a revision.
	if revision >= tx.index {
		return refuse(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED, text.RequestIDFromFuture)
	}
	return nil
}

// rememberAnswer stores the response to a request that has an id, for Answer.
func (tx *tx) rememberAnswer(cmd *logv1.Command, resp *logv1.Response) {
	if cmd.GetRequestId() == "" {
		return
	}

	// The state holds codes and arguments, and no sentences, because those may differ between releases.
	// At version 1, a node may run release 0.1.0, which would show nothing for a template that it lacks.
	if resp.GetError() != nil && tx.meta.Settings.GetClusterVersion() != 1 {
		resp = clone(resp)
		text.Strip(resp.Error)
	}

	key := dedupeKey(cmd)
	answer := record.NewAnswer(cmd, resp)
	answer.Key = strings.TrimPrefix(key, dedupePrefix)
	answer.PayloadHash = cmd.PayloadHash
	answer.LoggedTime = tx.meta.LoggedTime
	answer.Index = tx.meta.Applied
	tx.putRecord(key, answer)
}

// expireAnswers drops a few answers that are older than the window, and all that exceed their limit.
func (tx *tx) expireAnswers() {
	const maxExpiredPerEntry = 16
	windowNs := uint64(tx.meta.GetSettings().GetDedupeWindowMs()) * record.Millisecond

	for i := 0; ; i++ {
		oldestAgeKey, oldest, hasAnswers := tx.idx.AnswersByAge.Min()
		if !hasAnswers {
			return
		}

		loggedTime := leadingSortKey(oldestAgeKey)
		isExpired := loggedTime+windowNs < tx.meta.LoggedTime
		if isExpired && i < maxExpiredPerEntry {
			tx.expireAnswer(oldest)
			continue
		}

		if tx.answerCount <= tx.retention.Answers {
			return
		}

		// The busiest user loses an answer, so that a flood of requests doesn't shorten the window of other users.
		surplus := tx.oldestOfBusiest()
		if surplus == "" {
			return
		}
		mark.ReachIf(!isExpired, "requests: a flood displaces an answer within its window")
		tx.forgetAnswer(surplus)
	}
}

// expireAnswer forgets an answer that is older than the window. But the refusal of a revision that the log
// hasn't reached is kept for another window: a late duplicate of that request would be executed once the log is there.
func (tx *tx) expireAnswer(key string) {
	answer := getRecord[*logv1.DedupeRecord](tx.State, key)
	_, id := splitDedupeKey(answer.Key)
	revision, _ := record.RequestRevision(id)
	if revision < tx.meta.Applied {
		tx.forgetAnswer(key)
		return
	}

	renewed := clone(answer)
	renewed.LoggedTime = tx.meta.LoggedTime
	tx.putRecord(key, renewed)
}

// forgetAnswer drops one answer, and raises the floor of its user above the revision of the request.
func (tx *tx) forgetAnswer(key string) {
	answer := getRecord[*logv1.DedupeRecord](tx.State, key)
	user, id := splitDedupeKey(answer.Key)
	revision, _ := record.RequestRevision(id)
	tx.deleteRecord(key)

	// The floor never passes the log, because a request with a future revision would then block all new ids of its user.
	highestRefused := min(revision, tx.meta.Applied-1)
	floor := max(answer.Index, highestRefused+1)

	stored := getRecord[*logv1.DedupeFloor](tx.State, floorPrefix+user)
	if floor > stored.GetIndex() {
		tx.putRecord(floorPrefix+user, &logv1.DedupeFloor{Principal: user, Index: floor})
	}
}

// oldestOfBusiest returns the key of the oldest answer of the user with the most answers, or "".
// The first Limits.FutureRefusals refusals of future revisions are skipped, because no floor can replace them.
func (s *State) oldestOfBusiest() string {
	busiest := s.userWithMostAnswers()

	oldest := ""
	skipped := 0
	s.idx.AnswersByUser.Ascend(busiest+"\x00", func(_, key string) bool {
		user, id := splitDedupeKey(key[len(dedupePrefix):])
		if user != busiest {
			return false
		}

		revision, _ := record.RequestRevision(id)
		isFromFuture := revision >= s.meta.Applied
		if isFromFuture && skipped != s.retention.FutureRefusals {
			skipped++
			return true
		}

		oldest = key
		return false
	})
	return oldest
}

// userWithMostAnswers returns the user whose answers count the most, and the first by name among equals.
func (s *State) userWithMostAnswers() string {
	busiest := ""
	most := 0
	s.idx.AnswerCounts.Scan(func(user string, count int) bool {
		if count > most {
			busiest = user
			most = count
		}
		return true
	})
	return busiest
}

// indexAnswer adds a remembered answer to the indexes, or with sign = -1 removes it.
func (s *State) indexAnswer(key string, answer *logv1.DedupeRecord, sign int) {
	if answer == nil {
		return
	}

	user, _ := splitDedupeKey(answer.Key)
	if sign < 0 {
		s.idx.AnswersByAge.Delete(ageKey(answer))
		s.idx.AnswersByUser.Delete(user + "\x00" + sortKey(answer.Index))
	} else {
		s.idx.AnswersByAge.Set(ageKey(answer), key)
		s.idx.AnswersByUser.Set(user+"\x00"+sortKey(answer.Index), key)
	}

	weight := sign * (1 + proto.Size(answer)/answerBytes)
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

// leadingSortKey returns the number whose sortKey begins an index key.
func leadingSortKey(key string) uint64 { return binary.BigEndian.Uint64([]byte(key[:8])) }

// splitDedupeKey returns the parts of a DedupeRecord.key.
func splitDedupeKey(key string) (user, id string) {
	separator := strings.LastIndexByte(key, 0)
	if separator < 0 { // damaged data
		return "", key
	}
	return key[:separator], key[separator+1:]
}
