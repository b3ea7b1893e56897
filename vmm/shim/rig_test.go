package shim

import (
	"errors"
	"reflect"
	"strings"
	"testing"
)

const (
	startTime = 100 * second
	deadline  = 115 * second
)

// goodStart has the steps of a start under the page /a. Each input arrives in its phase.
var goodStart = []struct {
	phase Phase
	in    Input
	out   []Output
}{
	{Fresh, Input{Kind: Begin}, []Output{{Kind: Lock}}},
	{Locking, Input{Kind: Locked}, []Output{{Kind: Load}}},
	{Loading, Input{Kind: Loaded, Start: testStart("/a"), Boot: testBoot}, []Output{{Kind: Read, Path: "/a"}}},
	{Reading, pageInput("/a", testHost, deadline), []Output{{Kind: Arm, Deadline: deadline}}},
	{Arming, Input{Kind: Armed, Deadline: deadline}, []Output{{Kind: Read, Path: "/a"}}},
	{Checking, pageInput("/a", testHost, deadline+second), []Output{{Kind: Fork}, pollOutput("/a")}},
	{Forking, Input{Kind: Forked, PID: 42}, []Output{{Kind: Publish}, pollOutput("/a")}},
}

var (
	laterHost   = Host{"h1", 3, testBoot, 8}
	earlierHost = Host{"h1", 3, testBoot, 6}
)

func pageInput(path string, h Host, deadline uint64) Input {
	return Input{Kind: Paged, Path: path, Page: Page{Host: h, Lease: 15 * second, Deadline: deadline}}
}

func pollOutput(path string) Output { return Output{Kind: Read, Path: path, At: startTime + pollMost} }

func requestInput(kind string, signal int, page string) Input {
	return Input{Kind: Asked, Conn: 5, Request: Request{V: 1, ID: 9, Type: kind, Signal: signal, Page: page}}
}

func replyOutput(err string) Output { return Output{Kind: Reply, Conn: 5, ID: 9, Error: err} }

// rig is a StateMachine with a clock.
type rig struct {
	StateMachine
	t   *testing.T
	now uint64
}

// rigIn follows goodStart up to a phase.
func rigIn(t *testing.T, phase Phase) *rig {
	t.Helper()
	r := &rig{t: t, now: startTime}
	for i := 0; r.Phase != phase; i++ {
		r.wantOutputs(goodStart[i].in, goodStart[i].out...)
	}
	return r
}

// wantOutputs makes a step. An expected error only has to be the beginning of the actual one. A step
// without outputs must change nothing.
func (r *rig) wantOutputs(in Input, want ...Output) {
	r.t.Helper()
	before := string(EncodeLine(r.StateMachine))
	got := r.Step(r.now, in)
	shorten := func(got *string, want string) {
		if want != "" && strings.HasPrefix(*got, want) {
			*got = want
		}
	}
	for i := range min(len(got), len(want)) {
		shorten(&got[i].Error, want[i].Error)
		if got[i].Exit != nil && want[i].Exit != nil {
			shorten(&got[i].Exit.Error, want[i].Exit.Error)
		}
	}
	wantEqual(r.t, string(EncodeLine(got)), string(EncodeLine(want)))
	if len(want) == 0 {
		wantEqual(r.t, string(EncodeLine(r.StateMachine)), before)
	} else if last := want[len(want)-1].Kind; last == End || last == Die {
		r.wantOutputs(requestInput(MsgStatus, 0, ""))
	}
}

// wantExit requires that the shim records the exit, and ends with the code.
func (r *rig) wantExit(in Input, exit Exit, code int) {
	r.t.Helper()
	exit.Version = ExitVersion
	exit.Instance = testStart("").Instance
	exit.End = r.now
	r.wantOutputs(in, Output{Kind: Record, Exit: &exit}, Output{Kind: End, Code: code})
}

func wantEqual[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func wantError(t *testing.T, err, kind error, cause string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.HasPrefix(err.Error(), kind.Error()+": "+cause) {
		t.Errorf("got %v, want %v: %s", err, kind, cause)
	}
}
