package shim

import (
	"testing"
)

// wantBinding requires a running VM under a page.
func (r *rig) wantBinding(page string, h Host, deadline uint64) {
	r.t.Helper()
	wantEqual(r.t, r.State(), State{
		Phase: Running, Instance: testStart("").Instance, Host: h, Page: page, Deadline: deadline, Started: startTime, VM: Process{PID: 42},
	})
}

func TestShimThatMayHaveVMKillsItselfAtDeadline(t *testing.T) {
	for _, phase := range []Phase{Forking, Running} {
		r := rigIn(t, phase)
		r.now = deadline
		r.wantOutputs(pageInput("/a", testHost, 2*deadline), Output{Kind: Die})
	}
}

func TestPageIsReadMoreOftenNearDeadline(t *testing.T) {
	for left, wait := range map[uint64]uint64{9 * second: pollMost, 3 * second / 2: second / 2, 1: pollLeast} {
		r := rigIn(t, Running)
		r.now = deadline - left
		r.wantOutputs(pageInput("/a", testHost, deadline), Output{Kind: Read, Path: "/a", At: r.now + wait})
	}
}

func TestOnlyLaterDeadlineOfOwnPageMovesTimer(t *testing.T) {
	r := rigIn(t, Running)
	extended := pageInput("/a", testHost, deadline+1)
	unreadable := extended
	unreadable.Err = "checksum"
	for _, in := range []Input{unreadable, pageInput("/a", testHost, deadline-1), pageInput("/a", laterHost, deadline+1)} {
		r.wantOutputs(in, pollOutput("/a"))
	}
	r.wantOutputs(pageInput("/b", testHost, deadline+1))
	r.wantOutputs(Input{Kind: Armed, Deadline: deadline + 1})

	r.wantOutputs(extended, Output{Kind: Arm, Deadline: deadline + 1})
	r.wantOutputs(Input{Kind: Armed, Err: "denied"}, pollOutput("/a"))
	r.wantOutputs(extended, Output{Kind: Arm, Deadline: deadline + 1})
	r.wantOutputs(extended, pollOutput("/a"))
	r.wantOutputs(requestInput(MsgRebind, 0, "/b"), replyOutput(ErrorPhase))
	r.wantOutputs(Input{Kind: Armed, Deadline: deadline})
	r.wantBinding("/a", testHost, deadline)
	r.wantOutputs(Input{Kind: Armed, Deadline: deadline + 1}, pollOutput("/a"))
	r.wantBinding("/a", testHost, deadline+1)
}

func TestRequestWithoutEffectIsAnsweredAtOnce(t *testing.T) {
	for request, err := range map[Request]string{
		{V: 1, Type: MsgStatus}:               "",
		{V: 1, Type: MsgRebind, Page: "/a"}:   "",
		{V: ProtocolMin - 1, Type: MsgStatus}: "unknown: version",
		{V: ProtocolMax + 1, Type: MsgStatus}: "unknown: version",
		{V: 1, Type: "pause"}:                 "unknown: type",
		{V: 1, Type: MsgKill}:                 "invalid: signal",
		{V: 1, Type: MsgKill, Signal: 32}:     "invalid: signal",
		{V: 1, Type: MsgRebind, Page: "b"}:    "invalid: page",
	} {
		r := rigIn(t, Running)
		request.ID = 9
		r.wantOutputs(Input{Kind: Asked, Conn: 5, Request: request}, replyOutput(err))
		r.wantBinding("/a", testHost, deadline)
	}
}

// rebindingRig returns a shim that was asked to move to the page /b.
func rebindingRig(t *testing.T) *rig {
	r := rigIn(t, Running)
	r.wantOutputs(requestInput(MsgRebind, 0, "/b"), Output{Kind: Read, Path: "/b"})
	return r
}

func TestRebindTakesEffectWhenTimerIsSet(t *testing.T) {
	const earlier = deadline - second
	r := rebindingRig(t)
	r.wantOutputs(Input{Kind: Armed})
	r.wantOutputs(pageInput("/a", testHost, deadline+1), pollOutput("/a"))
	r.wantOutputs(pageInput("/b", laterHost, earlier), Output{Kind: Arm, Deadline: earlier})
	r.wantOutputs(pageInput("/b", laterHost, deadline))
	r.wantBinding("/a", testHost, deadline)
	r.wantOutputs(Input{Kind: Armed, Deadline: earlier}, Output{Kind: Publish}, replyOutput(""), pollOutput("/b"))
	r.wantBinding("/b", laterHost, earlier)

	r.wantOutputs(requestInput(MsgRebind, 0, ""), Output{Kind: Arm})
	r.wantOutputs(Input{Kind: Armed}, Output{Kind: Publish}, replyOutput(""))
	r.wantOutputs(pageInput("", laterHost, deadline))
	r.wantBinding("", laterHost, 0)
}

func TestFailedRebindKeepsOldPage(t *testing.T) {
	for err, in := range map[string]Input{
		"page: missing":        {Kind: Paged, Path: "/b", Err: "missing"},
		"page: the lease page": pageInput("/b", earlierHost, deadline),
		"lapsed":               pageInput("/b", laterHost, startTime),
		"timer: denied":        {Kind: Armed, Err: "denied"},
	} {
		r := rebindingRig(t)
		if in.Kind == Armed {
			r.Step(r.now, pageInput("/b", laterHost, deadline+1))
		}
		r.wantOutputs(in, replyOutput(err), pollOutput("/a"))
		wantEqual(t, r.StateMachine, rigIn(t, Running).StateMachine)
	}
}

func TestRebindToPageThatLapsesMeanwhileKillsShim(t *testing.T) {
	r := rebindingRig(t)
	r.wantOutputs(pageInput("/b", testHost, r.now+1), Output{Kind: Arm, Deadline: r.now + 1})
	r.now++
	r.wantOutputs(Input{Kind: Armed, Deadline: r.now}, Output{Kind: Die})
}

func TestExitIsRecordedAfterSweep(t *testing.T) {
	for _, c := range []struct {
		in   Input
		out  []Output
		exit Exit
	}{
		{exit: Exit{Reason: ReasonExited, Code: 3}},
		{exit: Exit{Reason: ReasonSignaled, Signal: 11}},
		{requestInput(MsgKill, 1, ""), []Output{{Kind: Signal, Signal: 1}, replyOutput("")}, Exit{Reason: ReasonKilled, Asked: 1, Code: 2}},
		{requestInput(MsgKill, 31, ""), []Output{{Kind: Signal, Signal: 31}, replyOutput("")}, Exit{Reason: ReasonKilled, Asked: 31}},
		{Input{Kind: Stopped, Signal: 15}, []Output{{Kind: Signal, Signal: 15}}, Exit{Reason: ReasonTerminated, Asked: 15, Signal: 9}},
	} {
		r := rigIn(t, Running)
		r.wantOutputs(c.in, c.out...)
		wantEqual(t, r.State().Asked, c.exit.Asked)
		r.wantOutputs(Input{Kind: Exited}, Output{Kind: Sweep}, pollOutput("/a"))
		r.wantOutputs(requestInput(MsgKill, 9, ""), replyOutput("phase: sweeping"))
		r.now = startTime + second
		c.exit.Start = startTime
		r.wantExit(Input{Kind: Swept, Status: Status{Code: c.exit.Code, Signal: c.exit.Signal}}, c.exit, CodeEnded)
	}
}

func TestSlowSweepFollowsPage(t *testing.T) {
	const extended = deadline + 15*second
	r := rigIn(t, Running)
	r.wantOutputs(Input{Kind: Exited}, Output{Kind: Sweep}, pollOutput("/a"))
	r.wantOutputs(pageInput("/a", testHost, extended), Output{Kind: Arm, Deadline: extended})
	r.wantOutputs(Input{Kind: Armed, Deadline: extended}, pollOutput("/a"))

	r.now = deadline
	r.wantExit(Input{Kind: Swept}, Exit{Reason: ReasonExited, Start: startTime}, CodeEnded)
}
