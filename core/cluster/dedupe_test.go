package cluster

import (
	"bytes"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	expired = logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
	taken   = logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS
	unset   = logv1.ErrorCode_ERROR_CODE_UNSPECIFIED
)

const dedupeWindow = 600 * 1e9

// requestAs sends a request of a user under an id, and returns the code of the answer.
func (s *scene) requestAs(user, id string, cmd *logv1.Command) logv1.ErrorCode {
	cmd = proto.CloneOf(cmd)
	cmd.Principal = user
	cmd.RequestId = id
	return s.apply(cmd).GetError().GetCode()
}

func idOf(revision uint64, n int) string { return fmt.Sprintf("%d-%032x", revision, n) }

func TestRequestRevision(t *testing.T) {
	random := fmt.Sprintf("%032x", 0xabc)
	if r, ok := record.RequestRevision("184-" + random); r != 184 || !ok {
		t.Errorf("revision %d, %t", r, ok)
	}
	for _, bad := range []string{
		"", "1", "-" + random, "01-" + random, "+1-" + random, "1-" + random[1:], "1-" + random + "0", "1-A" + random[1:],
		"1_" + random, "18446744073709551616-" + random, "0198a0c0-0000-7000-8000-000000000000",
	} {
		if _, ok := record.RequestRevision(bad); ok {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func TestForgottenRequestIsRefused(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	ref := idOf(s.Revision(), 1)
	s.requestAs("ann", ref, createOp("a", 64, 1))
	s.now += 2 * dedupeWindow
	s.requestAs("ben", idOf(s.Revision(), 2), createOp("b", 64, 1)) // expires the first answer
	if code := s.requestAs("ann", ref, createOp("a", 64, 1)); code != expired {
		t.Errorf("a late duplicate got %v", code)
	}
	if code := s.requestAs("ann", idOf(s.Revision(), 3), createOp("c", 64, 1)); code != unset {
		t.Errorf("a new request got %v", code)
	}
	if code := s.requestAs("ben", idOf(1, 4), createOp("d", 64, 1)); code != unset {
		t.Errorf("a request of another user, who has no floor, got %v", code)
	}
}

// A client may send a refused request again with a new id. Duplicates of the refused
// one can arrive at any time later, also when the log has reached their revision.
func TestRefusedRequestIsNeverExecuted(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	ahead := idOf(s.Revision()+20, 1)
	for range 40 {
		if code := s.requestAs("ann", ahead, createOp("a", 64, 1)); code != expired {
			t.Fatalf("at %d, a request with id %s got %v", s.Revision(), ahead, code)
		}
		s.now += dedupeWindow // each answer is forgotten, or renewed
	}
	if code := s.requestAs("ann", idOf(s.Revision(), 2), createOp("a", 64, 1)); code != unset {
		t.Errorf("the same request with a new id got %v", code)
	}
}

func TestRestoredClusterRefusesEarlierRequests(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	known := idOf(s.Revision(), 1)
	unknown := idOf(s.Revision(), 2)
	s.requestAs("ann", known, createOp("a", 64, 1))
	s.index += RestoreGap
	s.apply(&logv1.RestoreOp{
		Node: &logv1.AddNodeOp{Name: "n2", Address: "b", Server: true, MaxClusterVersion: MaxClusterVersion},
	})
	if code := s.requestAs("ann", known, createOp("a", 64, 1)); code != unset {
		t.Errorf("a retry that the backup has an answer for got %v", code)
	}
	if code := s.requestAs("ann", unknown, createOp("b", 64, 1)); code != expired {
		t.Errorf("a request from before the restore got %v", code)
	}
	if code := s.requestAs("ann", idOf(s.Revision(), 3), createOp("b", 64, 1)); code != unset {
		t.Errorf("a request from after the restore got %v", code)
	}
}

func TestBusyUserForgetsOwnAnswers(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	wantEqual(t, s.retention.Answers, 200_000)
	s.retention.Answers = 40
	quiet := idOf(s.Revision(), 1)
	s.requestAs("quiet", quiet, createOp("a", 64, 1))
	busy := idOf(s.Revision(), 2)
	s.requestAs("busy", busy, createOp("b", 64, 1))
	refused := &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "none"}}}
	for i := range s.retention.Answers {
		s.now -= 1e9 - 1 // all within the window
		s.requestAs("busy", idOf(s.Revision(), i+10), refused)
	}
	if code := s.requestAs("quiet", quiet, createOp("a", 64, 1)); code != unset {
		t.Errorf("a retry of the quiet user got %v", code)
	}
	if code := s.requestAs("busy", busy, createOp("b", 64, 1)); code != expired {
		t.Errorf("a retry of the busy user's first request got %v", code)
	}
	if n := s.idx.AnswersByAge.Len(); n > s.retention.Answers+2 {
		t.Errorf("%d answers are remembered", n)
	}
}

// Each request is executed at most once, however late or often it arrives. A request with a recent
// id is executed on its first arrival. The user "faulty" also sends revisions that the cluster
// hasn't reached.
func TestRequestsAreExecutedOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type request struct {
			user, id, vm string
			createdAt    uint64
			executed     bool
			arrived      bool
		}
		s := singleNodeScene(t)
		s.known.tampered = true
		s.bootHost("n1")
		var all []*request
		for i := range rapid.IntRange(1, 80).Draw(t, "steps") {
			s.now += uint64(rapid.SampledFrom([]int{0, 0, 0, 1, 200, 700}).Draw(t, "seconds")) * 1e9
			if len(all) == 0 || rapid.Bool().Draw(t, "new") {
				user := rapid.SampledFrom([]string{"ann", "ben", "faulty"}).Draw(t, "user")
				ahead := 0
				if user == "faulty" {
					ahead = rapid.IntRange(-30, 30).Draw(t, "ahead")
				}
				revision := uint64(max(0, int(s.Revision())+ahead))
				all = append(all, &request{
					user: user, id: idOf(revision, i), vm: fmt.Sprint("vm", i), createdAt: s.now,
				})
			}
			r := rapid.SampledFrom(all).Draw(t, "request")
			fresh := !r.arrived && r.user != "faulty" && s.now-r.createdAt < dedupeWindow/2
			before := s.VM(r.vm)
			code := s.requestAs(r.user, r.id, createOp(r.vm, 64, 1))
			switch now := s.VM(r.vm); {
			case before == nil && now != nil && r.executed:
				t.Fatalf("%s was executed twice", r.id)
			case before == nil && now != nil:
				r.executed = true
			case fresh:
				t.Fatalf("%s, which is new, got %v at %d", r.id, code, s.Revision())
			}
			r.arrived = true
			if r.executed && rapid.Bool().Draw(t, "remove") { // so that a second execution is seen
				s.lastTx().deleteRecord(vmKey(r.vm))
			}
		}
	})
}

func TestRetryGetsTheStoredAnswerUntilTheWindowEnds(t *testing.T) {
	for _, op := range []proto.Message{volumeOp("data", 5, ""), &logv1.DeleteVMOp{Name: "none"}} {
		s := equippedScene(t)
		cmd := commandOf(op)
		cmd.PayloadHash = []byte("first")
		first := s.request(cmd)
		deadline := s.now + dedupeWindow
		other := clone(cmd)
		other.PayloadHash = []byte("other")
		wantProto(t, s.apply(other).Error, text.Error(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED, "", text.RequestIDReused))
		s.setNextTime(deadline)
		wantProto(t, s.apply(cmd), first)
		wantEqual(t, getRecord[*logv1.DedupeRecord](s.State, dedupeKey(cmd)).Response.Error.GetMessage(), "") // the state has no sentences
		s.setNextTime(deadline + 1)
		wantProto(t, s.apply(cmd).Error, text.Error(expired, "", text.RequestIDExpired))
	}
}

func TestRevisionOfARequestLiesBetweenFloorAndEntry(t *testing.T) {
	s := equippedScene(t)
	send := func(id string) *logv1.Error {
		return s.apply(&logv1.Command{Principal: "ann", RequestId: id, Op: commandOf(&logv1.PlaceOp{}).Op}).Error
	}
	wantEqual(t, send(idOf(5, 1)), nil)
	floor := s.index
	s.now += dedupeWindow
	wantProto(t, send(idOf(floor-1, 2)), text.Error(expired, "", text.RequestIDExpired))
	wantEqual(t, send(idOf(floor, 3)), nil)
	wantEqual(t, send(idOf(s.index, 4)), nil)
	wantProto(t, send(idOf(s.index+1, 5)), text.Error(expired, "", text.RequestIDFromFuture))
	wantProto(t, send("x"), text.Error(codeInvalid, "", text.RequestIDInvalid))
}

func TestForgottenAnswerRaisesTheFloorAboveItsRevision(t *testing.T) {
	// The answer is stored by the entry 200, and is forgotten by the entry 210.
	for _, c := range []struct {
		revision, floor uint64
		evicted         bool
	}{{150, 200, false}, {205, 206, false}, {209, 210, false}, {210, 0, false}, {209, 210, true}} {
		s := equippedScene(t)
		s.index = 199
		cmd := &logv1.Command{Principal: "ann", RequestId: idOf(c.revision, 1)}
		s.apply(cmd)
		s.index = 209
		if c.evicted {
			s.retention.Answers = 0
		} else {
			s.now += dedupeWindow
		}
		s.apply(&logv1.PlaceOp{})
		wantEqual(t, getRecord[*logv1.DedupeFloor](s.State, floorPrefix+"ann").GetIndex(), c.floor)
		if answer := getRecord[*logv1.DedupeRecord](s.State, dedupeKey(cmd)); c.floor == 0 {
			wantFields(t, answer, fields{"LoggedTime": s.now, "Index": 200})
		} else {
			wantEqual(t, s.idx.AnswersByAge.Len()+s.idx.AnswersByUser.Len()+s.idx.AnswerCounts.Len(), 0)
		}
	}
}

func TestFloorNeverFalls(t *testing.T) {
	s := equippedScene(t)
	place := commandOf(&logv1.PlaceOp{})
	ahead := idOf(s.index+10, 1)
	s.requestAs("ann", ahead, place)
	s.requestAs("ann", idOf(s.index, 2), place)
	s.index = s.index + 20
	s.now = s.now + dedupeWindow
	wantEqual(t, s.requestAs("ann", ahead, place), expired)
}

func TestBusiestUserLosesExactlyTheOldestAnswer(t *testing.T) {
	s := newScene(t)
	s.retention.Answers = 5
	var sent []*logv1.Command
	for i, user := range []string{"ann", "cy", "bob", "cy", "bob", "bob"} {
		sent = append(sent, &logv1.Command{Principal: user, RequestId: idOf(s.index, i)})
		s.apply(sent[i])
	}
	s.apply(&logv1.PlaceOp{})
	for i, cmd := range sent {
		wantEqual(t, s.Answer(cmd) == nil, i == 2)
	}
}

func TestSplitDedupeKeyAcceptsDamagedKeys(t *testing.T) {
	for key, want := range map[string][2]string{"ann\x00id": {"ann", "id"}, "\x00id": {"", "id"}, "id": {"", "id"}} {
		user, id := splitDedupeKey(key)
		wantEqual(t, [2]string{user, id}, want)
	}
}

func TestOneEntryDropsAllAnswersAboveTheLimit(t *testing.T) {
	s := newScene(t)
	for i := range 100 {
		s.apply(&logv1.Command{Principal: "ann", RequestId: idOf(s.index, i)})
	}
	s.retention.Answers = 5
	s.apply(&logv1.PlaceOp{})
	wantEqual(t, s.answerCount, 5)
}

func TestRepeatedCreateGetsItsSpecsFromTheRequest(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	create := createOp("a", 64, 1)
	create.Principal = "ann"
	create.RequestId = idOf(s.Revision(), 1)
	first := proto.CloneOf(s.apply(proto.CloneOf(create)))
	copies := 0
	s.Records(func(_ string, value []byte) { copies += bytes.Count(value, []byte("/bin/true")) })
	if copies != 1 {
		t.Errorf("the state has %d copies of the program's name, want one", copies)
	}
	s.apply(&logv1.DeleteVMOp{Name: "a"})
	if again := s.apply(create); first.GetVm().GetSpec().GetProcess() == nil || !proto.Equal(again, first) {
		t.Errorf("got %v, want %v", again, first)
	}
}

// The limit is a tenth above the measured cost.
func TestPlacementStaysCheap(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	n := 0
	allocations := testing.AllocsPerRun(3, func() {
		n++
		cmd := createOp(fmt.Sprint("vm", n), 32, 1)
		cmd.RequestId = idOf(s.Revision(), n)
		if s.Apply(s.Revision()+1, 1, cmd).GetVm().GetPlacement() == nil {
			t.Fatal("the VM was not placed")
		}
	})
	if limit := 280.0; allocations > limit {
		t.Errorf("a create has %.0f allocations, want at most %.0f", allocations, limit)
	}
}

func TestFutureRefusalsAreDisplacedLast(t *testing.T) {
	s := equippedScene(t)
	s.retention.Answers = 0
	for i := range s.retention.FutureRefusals + 1 {
		s.apply(&logv1.Command{Principal: "ann", RequestId: idOf(9000+uint64(i), 1)})
		s.apply(&logv1.PlaceOp{})
		wantEqual(t, s.idx.AnswersByUser.Len(), min(i+1, s.retention.FutureRefusals))
	}
}
