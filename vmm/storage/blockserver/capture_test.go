package blockserver

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/testtier"
)

// startWritingGuest returns a guest whose session is open.
func startWritingGuest(t *testing.T) (*rig, *guest) {
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "open")
	return r, g
}

// takeInto returns a capture that holds back the guest's writes.
func (r *rig) takeInto(scratchPath string, g *guest, parentToken string) (*Capture, *hostv1.CapturedVolume) {
	disk, err := os.Open(r.writer.disk())
	check(r.t, err)
	scratch, err := os.OpenFile(scratchPath, os.O_RDWR|os.O_CREATE, 0o600)
	check(r.t, err)
	capture, err := r.writer.daemon.Load().PrepareCapture(g.name, disk, scratch)
	check(r.t, err)
	r.t.Cleanup(func() { capture.Close(); disk.Close(); scratch.Close() })

	description, err := capture.Take(parentToken)
	check(r.t, err)
	return capture, description
}

func (r *rig) capture(g *guest, parentToken string) (*Capture, *hostv1.CapturedVolume) {
	capture, description := r.takeInto(r.t.TempDir()+"/scratch", g, parentToken)
	check(r.t, capture.Check())
	return capture, description
}

func TestCaptureIgnoresConcurrentWrites(t *testing.T) {
	r, g := startWritingGuest(t)
	for range 5 {
		want := r.writer.content()
		capture, _ := r.capture(g, "")
		compare := func() {
			got := make([]byte, len(want))
			_, err := capture.ReadAt(got, 0)
			if err := errors.Join(err, capture.Check()); err != nil || !bytes.Equal(got, want) {
				t.Errorf("the capture does not have the content of its moment: %v", err)
			}
		}

		var reader sync.WaitGroup
		reader.Go(compare)
		for range 20 {
			g.write(rand.Uint64N(7<<20), strings.Repeat("new", 30_000))
			g.send(nbd.Trim, rand.Uint64N(7<<20), 200_000, nil)
			g.expect(nbd.OK, nil)
		}
		reader.Wait()
		compare()
	}
}

func TestSessionTracksChangesOnlySinceItsOwnCaptures(t *testing.T) {
	r, g := startWritingGuest(t)
	_, first := r.capture(g, "")
	g.write(2*hostv1.PieceBytes-1, "in pieces 1 and 2")
	_, second := r.capture(g, first.Token)
	r.restartWritersDaemon()
	g.send(nbd.Trim, 5*hostv1.PieceBytes, hostv1.PieceBytes, nil)
	g.expect(nbd.OK, nil)

	for parent, want := range map[string]byte{first.Token: 1<<1 | 1<<2 | 1<<5, second.Token: 1 << 5} {
		if _, got := r.capture(g, parent); !got.Tracked || !bytes.Equal(got.Changed, []byte{want}) {
			t.Errorf("since %s: got %v, want the pieces %b", parent, got, want)
		}
	}

	// After the end of its session, another process may write to the file.
	capture, last := r.capture(g, "")
	r.with(func() { r.guest = "" })
	await(t, "the capture fails", func() bool { return capture.Check() != nil })

	next := r.activate(r.startGuest())
	next.write(0, "open")
	if _, got := r.capture(next, last.Token); got.Tracked {
		t.Error("the next session claims to know all changes")
	}
}

func TestCaptureHoldsWritesOnlyBriefly(t *testing.T) {
	r, g := startWritingGuest(t)
	holdWrite := func() *Capture {
		capture, _ := r.takeInto(t.TempDir()+"/scratch", g, "")
		g.send(nbd.Write, 0, 4, []byte("held"))
		g.expectSilence(100 * time.Millisecond)
		return capture
	}

	check(t, holdWrite().Check())
	g.expect(nbd.OK, nil)

	holdWrite().Close() // as when the daemon is killed
	g.expect(nbd.OK, nil)

	if testtier.IsSlow() {
		stalled := holdWrite()
		g.expect(nbd.OK, nil)
		if stalled.Check() == nil {
			t.Error("the capture is valid, although the guest may have written to another disk since")
		}
	}
}

func TestFullScratchFileFailsOnlyTheCapture(t *testing.T) {
	r, g := startWritingGuest(t)
	capture, _ := r.takeInto("/dev/full", g, "")
	check(t, capture.Check())

	g.write(0, "still written")
	if err := capture.Check(); err == nil || !strings.Contains(err.Error(), "no space") {
		t.Errorf("the capture has the error %v", err)
	}
	if !bytes.HasPrefix(r.writer.content(), []byte("still written")) {
		t.Error("the disk lacks the write")
	}
}
