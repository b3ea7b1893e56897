package replica

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A round trip to a busy mirror waits behind the guest's flushes, so these tests count messages.

// hole has 1,000 runs of smallConfig.
var hole = strings.Repeat("\x00", 4000)

func (p *pair) wantSent(kind Kind, want int) {
	p.t.Helper()
	if p.sent[kind] != want {
		p.t.Errorf("the writer has sent %d messages of the kind %d, want %d", p.sent[kind], kind, want)
	}
}

func TestFirstCopyComparesAHoleInOneMessage(t *testing.T) {
	content := "aaaa" + hole + "bbbb" + hole
	p := newPair(t, smallConfig, content)
	p.mirror = &memoryCopy{label: &logv1.CopyLabel{Partial: true}}
	p.peer.InSync = false

	p.start()
	p.awaitInSync()

	p.wantContent(content, content)
	p.wantSent(Check, 4)
}

func TestScrubComparesAHoleInOneMessage(t *testing.T) {
	p := newPair(t, smallConfig, "aaaa"+hole+"bbbb"+hole)
	p.start()

	p.verify(report)
	p.awaitVerified()

	p.wantSent(Verify, 4)
	if len(p.peer.Differences) > 0 {
		t.Errorf("equal copies differ at %v", p.peer.Differences)
	}
}

func TestScrubFindsTheMirrorsDataInAHole(t *testing.T) {
	p := newPair(t, smallConfig, hole)
	p.start()
	for _, offset := range []int{0, 1001, 1004, 3999} {
		p.mirror.data[offset] = 'R'
	}

	p.verify(report)
	p.awaitVerified()

	var offsets []uint64
	for _, e := range p.peer.Differences {
		offsets = append(offsets, e.Offset)
	}
	if want := []uint64{0, 1000, 1004, 3998}; !slices.Equal(offsets, want) {
		t.Errorf("the differences are %v, want the chunks at %v", p.peer.Differences, want)
	}
	p.wantSent(Verify, 4)
}

func TestMissedDiscardIsSentInLongPieces(t *testing.T) {
	for name, c := range map[string]struct {
		differences []*logv1.Extent
		kind        Kind
		want        int
	}{
		"as writes":                        {kind: Write, want: 2},
		"after a scrub found a difference": {differences: []*logv1.Extent{{Length: 4000}}, kind: Replace, want: 32},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, smallConfig, strings.Repeat("a", len(hole)))
			p.peer.Differences = c.differences
			p.start()
			p.dropMirror()
			p.writer.Disconnected(p.peer.Ref)
			if err := p.writer.Write(0, p.config.Size, nil); err != nil {
				t.Fatal(err)
			}

			p.isCut = false
			p.awaitInSync()

			p.wantContent(hole, hole)
			p.wantSent(c.kind, c.want)
		})
	}
}

// The unanswered comparison of a long hole must not pass for progress that the rest of the catch-up never exceeds.
func TestCatchUpOverLongHolesKeepsItsProgress(t *testing.T) {
	content := hole + "bbbb" + hole
	p := newPair(t, smallConfig, content)
	p.mirror = &memoryCopy{data: bytes.Repeat([]byte("a"), len(content)), label: &logv1.CopyLabel{Partial: true}}
	p.peer.InSync = false

	p.messageTime = second / 20
	p.start()
	var percent uint32
	p.await("the mirror is in sync", func() bool {
		for _, progress := range p.writer.Progress() {
			if progress.Condition == logv1.CopyCondition_COPY_CONDITION_TOO_SLOW || progress.Percent+1 < percent {
				t.Fatalf("the writer reports %v after %d%%", progress, percent)
			}
			percent = progress.Percent
		}
		return p.peer.InSync
	})

	p.wantContent(content, content)
}

func TestInvalidAnswerAboutAHoleEndsTheStream(t *testing.T) {
	for name, ack := range map[string]Ack{
		"before the range":      {Offset: 0, Length: 8},
		"beyond the range":      {Offset: 4006},
		"a length that wraps":   {Offset: 8, Length: 1<<64 - 2},
		"no progress":           {Offset: 4},
		"a bit beyond the part": {Offset: 4, Length: 4, Differing: 1 << 2},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, smallConfig, "aaaa"+hole)
			p.start()
			p.run(15 * second) // until the stream is idle
			p.verify(report)
			p.handleNext() // the data

			ack.Kind = Verify
			p.writer.Acked(p.peer.Ref, ack)

			if len(p.writer.Unconnected()) == 0 {
				t.Error("the writer has accepted the answer")
			}
		})
	}
}
