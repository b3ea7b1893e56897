package shim

import (
	"math"
	"testing"
)

func TestStartIgnoresInputsOfOtherPhases(t *testing.T) {
	for _, step := range goodStart {
		r := rigIn(t, step.phase)
		for _, other := range goodStart {
			isPollOfFork := step.phase == Forking && other.in.Kind == Paged
			if other.in.Kind != step.in.Kind && !isPollOfFork {
				r.wantOutputs(other.in)
			}
		}
		r.wantOutputs(pageInput("/b", testHost, deadline))
		r.wantOutputs(Input{Kind: Armed, Deadline: deadline + 1})
		r.wantOutputs(requestInput(MsgKill, 9, ""), replyOutput("phase: "+string(step.phase)))
		r.wantOutputs(step.in, step.out...)
	}
}

func TestStartWithoutPageHasNoDeadline(t *testing.T) {
	r := rigIn(t, Loading)
	r.wantOutputs(Input{Kind: Loaded, Start: testStart(""), Boot: testBoot}, Output{Kind: Fork})
	r.now = math.MaxUint64
	r.wantOutputs(Input{Kind: Forked, PID: 42}, Output{Kind: Publish})
}

func TestShimWithoutLockWritesNothing(t *testing.T) {
	rigIn(t, Locking).wantOutputs(Input{Kind: Locked, Held: true}, Output{Kind: End, Code: CodeLocked})
	rigIn(t, Locking).wantOutputs(Input{Kind: Locked, Err: "denied"}, Output{Kind: End, Code: CodeTrouble})
}

func TestFailedStepRecordsItsCause(t *testing.T) {
	for i, c := range []struct {
		reason Reason
		code   int
	}{{ReasonStart, CodeStart}, {ReasonPage, CodePage}, {ReasonTimer, CodeTrouble}, {ReasonPage, CodePage}, {ReasonExec, CodeExec}} {
		step := goodStart[2+i] // from Loading on
		step.in.Err = "denied"
		rigIn(t, step.phase).wantExit(step.in, Exit{Reason: c.reason, Error: "denied"}, c.code)
	}
}

func TestStartNeedsExactlyItsBootAndEpoch(t *testing.T) {
	rigIn(t, Loading).wantExit(Input{Kind: Loaded, Start: testStart("/a"), Boot: "other"},
		Exit{Reason: ReasonStart, Error: "the order to start is for boot " + testBoot + "; this is other"}, CodeStart)
	for host, cause := range map[Host]string{
		laterHost: "the lease page and the order to start have different epochs",
		{"h2", 4, "other", 8}: "the lease page is for host h2 in boot other, generation 4, epoch 8; " +
			"the shim has h1 in boot " + testBoot + ", generation 3, epoch 7",
	} {
		for _, phase := range []Phase{Reading, Checking} {
			rigIn(t, phase).wantExit(pageInput("/a", host, deadline), Exit{Reason: ReasonPage, Error: cause}, CodePage)
		}
	}
}

func TestSlowForkFollowsPage(t *testing.T) {
	const extended = deadline + 15*second
	r := rigIn(t, Forking)
	r.wantOutputs(pageInput("/a", testHost, extended), Output{Kind: Arm, Deadline: extended})
	r.wantOutputs(Input{Kind: Armed, Deadline: extended}, pollOutput("/a"))

	r.now = deadline
	r.wantOutputs(Input{Kind: Forked, PID: 42}, Output{Kind: Publish}, Output{Kind: Read, Path: "/a", At: deadline + pollMost})
}

func TestStartEndsAtDeadline(t *testing.T) {
	for _, step := range goodStart[3:6] { // from Reading to Checking
		early := rigIn(t, step.phase)
		late := rigIn(t, step.phase)
		early.now = deadline - 1
		late.now = deadline
		wantEqual(t, early.Step(early.now, step.in)[0], step.out[0])
		late.wantExit(step.in, Exit{Reason: ReasonLapsed, Error: "the "}, CodeLapsed)
	}
}
