package torture

import (
	"reflect"
	"strings"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func span(fromSecond, toSecond int) Span {
	return Span{From: time.Duration(fromSecond) * time.Second, To: time.Duration(toSecond) * time.Second}
}

// checkVerdict requires a violation that contains a text, or none if the text is empty.
func checkVerdict(t *testing.T, verdict Verdict, want string) {
	t.Helper()
	got := strings.Join(verdict.Violations, "\n")
	if (got == "") != (want == "") || !strings.Contains(got, want) {
		t.Errorf("the violations are %q, want %q", got, want)
	}
}

func TestJudgeOfCommits(t *testing.T) {
	for _, c := range []struct {
		name   string
		ledger Ledger
		want   string
	}{
		{"a commit without a confirmation may be stored", Ledger{Confirmed: []int64{1, 3}, Stored: []int64{1, 2, 3}}, ""},
		{"a confirmed commit must be stored", Ledger{Confirmed: []int64{1, 2}, Stored: []int64{1}}, "lost 1 confirmed commits, first [2]"},
		{"damage fails without a loss", Ledger{Confirmed: []int64{1}, Stored: []int64{1}, Damage: []string{"bad index"}}, "bad index"},
		{"unreadable data fail", Ledger{Confirmed: []int64{1}, Unreadable: "refused"}, "can't be read"},
		{"a run without commits fails", Ledger{}, "proves nothing"},
	} {
		t.Run(c.name, func(t *testing.T) { checkVerdict(t, judgeCommits([]Ledger{c.ledger}), c.want) })
	}
}

// busy returns an instance whose guest uses CPU time in each second of some spans.
func busy(uid string, spans ...Span) Instance {
	instance := Instance{UID: uid, Name: uid}
	for _, s := range spans {
		for at := s.From; at < s.To; at += time.Second {
			instance.Samples = append(instance.Samples, Sample{Span: Span{From: at, To: at + time.Second}, Used: 500 * time.Millisecond})
		}
	}
	return instance
}

func TestJudgeOfInstances(t *testing.T) {
	target := busy("db", span(10, 20))
	target.Samples = append([]Sample{{Span: span(2, 3), Used: bookkeeping / 2}}, target.Samples...)

	lateWitness := busy("db", span(0, 5))
	lateWitness.Samples = append(lateWitness.Samples, Sample{Span: span(5, 15), Used: time.Second})

	for _, c := range []struct {
		name      string
		instances []Instance
		want      string
	}{
		{"one after the other", []Instance{busy("db", span(0, 10)), busy("db", span(10, 20))}, ""},
		{"different VMs", []Instance{busy("db", span(0, 10)), busy("web", span(0, 10))}, ""},
		{"the target of a live move resets its vCPU", []Instance{busy("db", span(0, 10)), target}, ""},
		{"a late reading accuses nobody", []Instance{lateWitness, busy("db", span(10, 20))}, ""},
		{"at the same time", []Instance{busy("db", span(0, 10)), busy("db", span(5, 20))}, "db has executed twice"},
		{"an old instance continues after its successor", []Instance{busy("db", span(0, 5), span(30, 31)), busy("db", span(10, 20))}, "twice"},
		{"a run without instances fails", []Instance{{UID: "db"}}, "proves nothing"},
	} {
		t.Run(c.name, func(t *testing.T) { checkVerdict(t, judgeInstances(c.instances), c.want) })
	}
}

func TestJudgeOfHistory(t *testing.T) {
	op := func(at int, verb Verb, value string, outcome Outcome) Operation {
		return Operation{Span: span(at, at+1), Verb: verb, Register: "x", Value: value, Expected: "a", Outcome: outcome}
	}
	read := func(at int, value string) Operation { return op(at, Read, value, Done) }
	writeB := op(10, Write, "b", Done)
	unknownB := op(10, Write, "b", Unknown)
	backup := Operation{Span: span(5, 6), Verb: Backup, Outcome: Done}
	restore := Operation{Span: span(15, 16), Verb: Restore, Outcome: Done}

	// Each history begins with a write of "a".
	const illegal = "no legal order"
	for _, c := range []struct {
		name    string
		history []Operation
		want    string
	}{
		{"a read during a write may return the old value", []Operation{writeB, read(10, "a")}, ""},
		{"a later read may not", []Operation{writeB, read(20, "a")}, `read "a": done  <- impossible`},
		{"an unanswered write may take effect late", []Operation{unknownB, read(20, "a"), read(30, "b")}, ""},
		{"an unanswered write may never take effect", []Operation{unknownB, read(20, "a")}, ""},
		{"no write takes effect twice", []Operation{unknownB, read(20, "b"), op(30, Write, "c", Done), read(40, "b")}, illegal},
		{"no write takes effect before its call", []Operation{read(5, "b"), unknownB}, illegal},
		{"a swap succeeds with the expected value", []Operation{op(20, Swap, "c", Done), read(30, "c")}, ""},
		{"a swap does not succeed after a change", []Operation{writeB, op(20, Swap, "c", Done)}, illegal},
		{"a conflict needs a change", []Operation{op(20, Swap, "c", Conflict)}, illegal},
		{"an unanswered write explains a conflict", []Operation{unknownB, op(20, Swap, "c", Conflict)}, ""},
		{"a restore returns to the backup", []Operation{backup, writeB, restore, read(20, "a")}, ""},
		{"a restore keeps no later write", []Operation{backup, writeB, restore, read(20, "b")}, illegal},
	} {
		t.Run(c.name, func(t *testing.T) { checkVerdict(t, judgeHistory(append(c.history, op(0, Write, "a", Done))), c.want) })
	}
	t.Run("a run without writes fails", func(t *testing.T) { checkVerdict(t, judgeHistory(nil), "proves nothing") })
}

func TestJudgeOfRecovery(t *testing.T) {
	before := []string{"process daemon", "file log"}
	for _, c := range []struct {
		name     string
		recovery Recovery
		want     string
	}{
		{"something may disappear", Recovery{Before: before, After: []string{"process daemon"}}, ""},
		{"nothing may appear", Recovery{Before: before, After: []string{"link tap0"}}, "left over: link tap0"},
		{"nothing may be doubled", Recovery{Before: before, After: []string{"process daemon", "process daemon"}}, "left over: process daemon"},
		{"a problem fails", Recovery{Problems: []string{"db is down"}}, "db is down"},
		{"a run without an inventory fails", Recovery{Before: before}, "proves nothing"},
	} {
		t.Run(c.name, func(t *testing.T) { checkVerdict(t, judgeRecovery(c.recovery), c.want) })
	}
}

func TestVMIsHealthyOnlyWithAllCopies(t *testing.T) {
	ready := &blixardv1.VolumeCopy{State: blixardv1.CopyState_COPY_STATE_READY}
	behind := &blixardv1.VolumeCopy{State: blixardv1.CopyState_COPY_STATE_CATCHING_UP}
	for _, c := range []struct {
		name      string
		copies    []*blixardv1.VolumeCopy
		isHealthy bool
	}{
		{"two are ready", []*blixardv1.VolumeCopy{ready, ready}, true},
		{"one is missing", []*blixardv1.VolumeCopy{ready}, false},
		{"one is behind", []*blixardv1.VolumeCopy{ready, behind}, false},
		{"one is too many", []*blixardv1.VolumeCopy{ready, ready, ready}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			problems := VMProblems(&blixardv1.VM{Status: &blixardv1.VMStatus{
				Phase:            blixardv1.VMPhase_VM_PHASE_RUNNING,
				SurvivesHostLoss: true,
				Volumes:          []*blixardv1.VMVolume{{Replication: &blixardv1.Replication{WantedCopies: 2, Copies: c.copies}}},
			}})
			if (len(problems) == 0) != c.isHealthy {
				t.Errorf("the problems are %q", problems)
			}
		})
	}
}

func TestOutageLastsFromAnswerToAnswer(t *testing.T) {
	service := Service{Requests: []Request{
		{Span: span(0, 1)},
		{Span: span(1, 2), Failed: true},
		{Span: span(5, 6)},
		{Span: span(6, 7)},
		{Span: span(7, 12)}, // slow
		{Span: span(12, 20), Failed: true},
	}}
	want := []Span{span(1, 6), span(7, 12), span(12, 20)}
	if got := service.Outages(); !reflect.DeepEqual(got, want) {
		t.Errorf("the outages are %v, want %v", got, want)
	}
}

func TestPageAndSummaryShowTheRun(t *testing.T) {
	ids := make([]int64, 1005)
	record := &Record{
		Length:    time.Minute,
		Faults:    []Injection{{Span: span(1, 9), Kind: "isolate", Detail: "<n2>"}},
		Services:  []Service{{Name: "PostgreSQL", Requests: []Request{{Span: span(0, 1)}, {Span: span(11, 12)}}}},
		Ledgers:   []Ledger{{Confirmed: ids, Stored: ids}},
		Instances: []Instance{busy("db", span(0, 10))},
		History:   []Operation{{Verb: Write, Register: "x", Value: "a", Outcome: Done}},
		Recovery:  Recovery{Before: []string{"process daemon"}, After: []string{"process daemon"}},
	}

	const summary = "1 faults; 1,005 confirmed commits, 0 lost; never two instances; history linearizable; " +
		"healthy, nothing left over; longest outage 11.0 s"
	var page strings.Builder
	if err := WritePage(&page, record, Judge(record), []string{"n1.log"}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{summary, "isolate, from 1.0 s to 9.0 s: &lt;n2&gt;", `class="outage"`, `class="latency"`, "db: instances", `href="n1.log"`} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}
