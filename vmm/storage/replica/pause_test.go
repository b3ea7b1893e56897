package replica

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// untilSuspension is the longest time for which a VM with the default lease runs after its host has lost the network.
const untilSuspension = 35 * tick

// loseNetwork cuts the link under a flush, and lets the writer run until its VM is suspended.
func (p *pair) loseNetwork() {
	p.isCut = true
	p.write(0, "n")
	p.beginFlush()
	p.run(untilSuspension)
}

// pause lets time pass in which the writer does not run.
func (p *pair) pause(duration int64) {
	p.now += duration
	p.writer.Tick(p.now)
}

func (p *pair) awaitFirstFlush() int64 {
	p.t.Helper()
	return p.await("the flush", func() bool { return p.flushes == 1 })
}

func TestMirrorIsNotDroppedBeforeTheVMIsSuspended(t *testing.T) {
	p := startPair(t)

	p.loseNetwork()

	p.wantChanges("OPEN")
}

func TestMirrorGetsAFullTimeoutAfterAPause(t *testing.T) {
	p := startPair(t)
	p.loseNetwork()

	p.pause(3600 * second)
	p.run(Timeout - 2*tick)
	p.isCut = false
	p.awaitFirstFlush()

	p.wantChanges("OPEN")
	p.wantContent("naaabbbbcccc", "naaabbbbcccc")
}

func TestStreamThatStaysSilentAfterAPauseIsReplaced(t *testing.T) {
	p := startPair(t)
	p.loseNetwork()
	p.queue = nil // TCP repeats these messages only after minutes

	p.pause(120 * second)
	p.isCut = false

	if waited := p.awaitFirstFlush(); waited > second/2 {
		t.Errorf("the flush has waited %d ms", waited/1e6)
	}
	p.wantChanges("OPEN")
	p.wantContent("naaabbbbcccc", "naaabbbbcccc")
}

// TCP repeats a lost message after about 3 s, and then only after 6 s.
func TestOutageOfAboutOneLeaseDropsNoMirror(t *testing.T) {
	for name, suspension := range map[string]int64{
		"the lease is renewed just in time":      0,
		"the suspension is too short to be seen": 2 * tick,
	} {
		t.Run(name, func(t *testing.T) {
			p := startPair(t)
			p.loseNetwork()
			p.queue = nil

			p.pause(suspension)
			p.isCut = false
			p.awaitFirstFlush()

			p.wantChanges("OPEN")
			p.wantContent("naaabbbbcccc", "naaabbbbcccc")
		})
	}
}

func TestMirrorThatIsSilentOnItsNewStreamIsDroppedInTime(t *testing.T) {
	p := startPair(t)
	p.messageTime = 3600 * second
	p.write(0, "n")

	if waited := p.flush(); waited > Timeout+2*tick {
		t.Errorf("the flush has waited %d ms", waited/1e6)
	}
	p.wantChanges("OPEN", "DROP")
}

// Only the daemon of the mirror's host could pass a new stream on, and it may not have returned yet.
func TestStreamThatAnswersAfterAPauseIsKept(t *testing.T) {
	p := startPair(t)
	stream := p.stream
	p.write(0, "n")
	p.beginFlush()

	p.pause(120 * second)
	p.awaitFirstFlush()
	p.run(2 * Timeout)

	if p.stream != stream {
		t.Error("the writer has replaced the stream")
	}
}

func TestMirrorThatReturnsLongAfterTheWriterCatchesUp(t *testing.T) {
	p := startPair(t)
	p.loseNetwork()

	p.pause(120 * second)
	if waited := p.awaitFirstFlush(); waited > Timeout+2*tick {
		t.Errorf("the flush has waited %d ms", waited/1e6)
	}
	p.run(20 * second)
	p.isCut = false
	p.awaitInSync()

	p.wantChanges("OPEN", "DROP", "ADD")
	p.wantContent("naaabbbbcccc", "naaabbbbcccc")
}

func TestPauseDoesNotStallACatchUp(t *testing.T) {
	p := startPair(t)
	p.dropMirror()

	p.pause(3600 * second)

	if got := p.condition(); got != logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED {
		t.Errorf("the mirror's condition is %v", got)
	}
}
