package replica

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// old has three regions.
const old = "aaaabbbbcccc"

const (
	report     = logv1.Resolution_RESOLUTION_UNSPECIFIED
	keepWriter = logv1.Resolution_RESOLUTION_KEEP_WRITER
	keepMirror = logv1.Resolution_RESOLUTION_KEEP_MIRROR
)

func startPair(t *testing.T) *pair {
	p := newPair(t, smallConfig, old)
	p.start()
	return p
}

// dropMirror cuts the link until the mirror has fallen out of sync.
func (p *pair) dropMirror() {
	p.isCut = true
	p.writer.hasWritten = true // otherwise the flush waits for nothing
	p.flush()
}

func TestCleanStartComparesNothing(t *testing.T) {
	p := startPair(t)

	p.wantChanges("OPEN")
	if p.own.read+p.mirror.read > 0 {
		t.Errorf("the copies have read %d and %d bytes", p.own.read, p.mirror.read)
	}
}

func TestCrashReconcilesOnlyRecentRegions(t *testing.T) {
	for name, write := range map[string][]byte{"a write": []byte("n"), "a discard": nil} {
		t.Run(name, func(t *testing.T) {
			p := startPair(t)
			p.write(0, "A")
			p.run(15 * second)
			p.own.data[1] = 'R' // rots in a region that was written long ago
			if err := p.writer.Write(8, 1, write); err != nil {
				t.Fatal(err)
			}
			p.crash() // before the mirror has got the write
			p.forgetCounts()

			p.start()

			written := string(p.own.data[8:9])
			p.wantContent("ARaabbbb"+written+"ccc", "Aaaabbbb"+written+"ccc")
			p.wantChanges("OPEN")
			if p.mirror.read != 4 {
				t.Errorf("the mirror has read %d bytes, want one region", p.mirror.read)
			}
		})
	}
}

// Seed 5010545: the writer dropped healthy mirrors, only because many regions had recent writes.
func TestOnlyTimeLimitsTheComparisonAfterACrash(t *testing.T) {
	for name, c := range map[string]struct {
		messageTime int64
		want        []string
	}{
		"a fast mirror stays in sync": {want: []string{"OPEN"}},
		"a slow mirror is dropped":    {messageTime: second / 4, want: []string{"OPEN", "DROP"}},
	} {
		t.Run(name, func(t *testing.T) {
			const size = 400
			p := newPair(t, smallConfig, strings.Repeat("a", size))
			p.start()
			p.write(0, strings.Repeat("b", size))
			p.crash()
			p.forgetCounts()
			p.messageTime = c.messageTime

			p.start()

			p.wantChanges(c.want...)
		})
	}
}

func TestFailoverDoesNotWaitForAFencedHost(t *testing.T) {
	p := startPair(t)
	p.crash()
	p.promote()
	p.isCut = true
	p.peer.Fenced = true
	p.forgetCounts()

	before := p.now
	p.start()

	if waited := p.now - before; waited > second/2 {
		t.Errorf("the start has waited %d ms", waited/1e6)
	}
	p.wantChanges("OPEN", "DROP")
}

func TestFailoverUsesTheLogOfTheOldWriter(t *testing.T) {
	p := startPair(t)
	p.write(8, "n")
	p.crash()

	p.promote()
	p.start()

	p.wantContent(old, old)
}

func TestLogIsKeptForAnAbsentMirror(t *testing.T) {
	p := startPair(t)
	p.dropMirror()
	p.write(4, "n")
	p.run(60 * second)
	p.stop()
	p.own.data[0] = 'R'
	p.forgetCounts()

	p.isCut = false
	p.start()
	p.awaitInSync()

	p.wantContent("Raaanbbbcccc", "aaaanbbbcccc")
	if p.mirror.written != 2 {
		t.Errorf("the mirror has got %d bytes, want one chunk", p.mirror.written)
	}
}

func TestShrunkWriterIsNotBelieved(t *testing.T) {
	t.Run("between sessions", func(t *testing.T) {
		p := newPair(t, smallConfig, old)
		p.own.data = nil
		p.start()
		p.wantEnd(ErrShrunk)
		p.wantChanges()
	})
	t.Run("while the start waits for the mirror", func(t *testing.T) {
		p := newPair(t, smallConfig, old)
		p.messageTime = second
		p.begin()
		p.run(second)
		p.own.data = nil
		p.run(Timeout)
		p.wantEnd(ErrShrunk)
		if p.isOpen {
			t.Error("the guest may read the file")
		}
	})
	t.Run("while the only good copy is silent", func(t *testing.T) {
		p := newPair(t, smallConfig, old)
		p.isCut = true
		p.begin()
		p.run(second)
		p.own.data = nil
		p.run(2 * Timeout)
		p.wantEnd(ErrShrunk)
		p.wantChanges("OPEN")
	})
	t.Run("under its guest", func(t *testing.T) {
		p := startPair(t)
		p.own.data = p.own.data[:4]
		_ = p.writer.Write(0, 1, []byte("n")) // the end of the session has the error too
		p.wantEnd(ErrShrunk)
		p.wantContent("aaaa", old)
	})
}

func TestShrunkMirrorIsFilledAgain(t *testing.T) {
	p := startPair(t)
	p.mirror.data = p.mirror.data[:4]

	p.write(0, "n")
	p.flush()
	p.awaitInSync()

	p.wantChanges("OPEN", "DROP", "ADD")
	p.wantContent("naaabbbbcccc", "naaabbbbcccc")
}

func TestWriterThatHasGoneBackYields(t *testing.T) {
	endings := map[string]func(*pair){
		"after a clean end": (*pair).stop,
		"after a crash": func(p *pair) {
			p.run(3 * second)
			p.crash()
		},
	}
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			p := startPair(t)
			p.write(0, "mon")
			p.flush()
			p.run(3 * second)
			putBack := p.own.snapshot() // in the middle of the session
			p.write(0, "fri")
			p.flush()
			end(p)

			putBack()
			p.start()

			p.wantEnd(ErrOutdated)
			p.wantContent("monabbbbcccc", "friabbbbcccc")
		})
	}
}

func TestNewerMirrorThatReturnsLateIsNotOverwritten(t *testing.T) {
	p := newPair(t, smallConfig, old)
	putBack := p.own.snapshot()
	p.start()
	p.write(0, "fri")
	p.stop()
	putBack()

	p.isCut = true
	p.start()
	p.write(0, "sat")
	p.stop()
	p.start() // the checkpoints of the writer are far ahead now
	p.isCut = false
	p.run(10 * second)

	p.wantContent("satabbbbcccc", "friabbbbcccc")
	if len(p.desired.Peers) > 0 {
		t.Errorf("the cluster has not learnt of the newer mirror: %v", p.changes)
	}
}

func TestMirrorThatHasGoneBackSavesWhatItLoses(t *testing.T) {
	p := newPair(t, smallConfig, old)
	putBack := p.mirror.snapshot()
	p.start()
	p.write(0, "fr")
	p.stop()
	putBack()
	p.own.data[8] = 'R' // no log tells this from a write
	p.forgetCounts()

	p.start()
	p.awaitInSync()

	p.wantChanges("OPEN", "DROP", "ADD")
	p.wantContent("fraabbbbRccc", "fraabbbbRccc")
	p.wantSaved(p.mirror, "0:aa", "8:cc")
}

func TestMirrorThatGoesBackDuringItsCatchUpIsNoticed(t *testing.T) {
	config := smallConfig
	config.MinUnsynced = 1 // a flush follows each message
	p := newPair(t, config, old)
	p.start()
	p.dropMirror()
	p.write(0, "nnnnnnnnnnnn")
	p.isCut = false
	p.messageTime = tick
	p.await("the first chunk", func() bool { return p.mirror.data[0] == 'n' })
	putBack := p.mirror.snapshot()
	p.await("the last chunk", func() bool { return p.mirror.data[11] == 'n' })

	putBack()
	p.writer.Disconnected(p.peer.Ref)
	p.awaitInSync()

	p.wantContent("nnnnnnnnnnnn", "nnnnnnnnnnnn")
}

func TestScrubReportsRotAndNoWrite(t *testing.T) {
	p := startPair(t)
	p.own.data[9] = 'R'
	p.messageTime = tick

	p.verify(report)
	for i := 0; p.peer.Verification != nil; i++ {
		p.write(i%8, string(rune('0'+i%10)))
		p.step()
	}

	if d := p.peer.Differences; len(d) != 1 || d[0].Offset != 8 || d[0].Length != 2 {
		t.Errorf("the differences are %v, want the chunk at 8", d)
	}
	if string(p.own.data[8:]) != "cRcc" || string(p.mirror.data[8:]) != "cccc" {
		t.Errorf("the scrub has changed a copy: %q and %q", p.own.data, p.mirror.data)
	}
}

func TestRepairFromTheWriter(t *testing.T) {
	p := startPair(t)
	p.mirror.data[0] = 'R'
	p.mirror.data[9] = 'R'
	p.verify(report)
	p.awaitVerified()
	p.write(0, "nn") // so that this chunk does not differ any more

	p.verify(keepWriter)
	p.awaitVerified()

	p.wantContent("nnaabbbbcccc", "nnaabbbbcccc")
	p.wantSaved(p.mirror, "8:cR")
}

func TestRepairFromTheMirrorWaitsForTheNextStart(t *testing.T) {
	p := startPair(t)
	p.own.data[9] = 'R'

	p.verify(keepMirror)
	p.run(10 * second)
	p.wantContent("aaaabbbbcRcc", old)

	p.stop()
	p.messageTime = tick
	p.start()
	p.wantContent(old, old)
	p.wantSaved(p.own, "8:cR")
	p.awaitVerified()
}

func TestKnownDifferenceIsSavedWhenACrashResolvesIt(t *testing.T) {
	p := startPair(t)
	p.own.data[9] = 'R'
	p.verify(report)
	p.awaitVerified()
	p.write(11, "n")
	p.flush()
	p.crash()

	p.start()

	p.wantSaved(p.mirror, "8:cc")
}

func TestUnreadableBlockComesFromTheOtherCopy(t *testing.T) {
	t.Run("for the guest", func(t *testing.T) {
		p := startPair(t)
		p.own.data[5] = '!'
		p.writer.Fetch(1, 3, 4)
		p.deliver()
		if string(p.fetched) != "abbb" || len(p.writer.Healed()) != 1 {
			t.Errorf("the guest gets %q, and the healed copies are %v", p.fetched, p.writer.Healed())
		}
		p.wantContent(old, old)
	})
	t.Run("after a crash", func(t *testing.T) {
		p := startPair(t)
		p.write(4, "n")
		p.flush()
		p.crash()
		p.own.data[5] = '!'
		p.start()
		p.wantContent("aaaanbbbcccc", "aaaanbbbcccc")
		p.wantChanges("OPEN", "OPEN")
	})
	t.Run("in a scrub", func(t *testing.T) {
		p := startPair(t)
		p.own.data[5] = '!'
		p.mirror.data[9] = '!'
		p.verify(report)
		p.awaitVerified()
		p.wantContent(old, old)
		if len(p.peer.Differences) > 0 || len(p.writer.Healed()) != 2 {
			t.Errorf("the differences are %v, and the healed copies %v", p.peer.Differences, p.writer.Healed())
		}
	})
}

// Seed 2010420: the guest read a block that a power cut could have taken back.
func TestStartWaitsForTheSyncOfAFailedRewrite(t *testing.T) {
	p := startPair(t)
	p.write(5, "n")
	p.crash()
	p.own.data[5] = '!'
	p.own.writeErr = errBadBlock
	p.messageTime = tick

	p.begin()
	p.deliver()
	p.isOwnDiskBusy = true
	p.run(2 * second)

	p.wantContent(old, old)
	if p.isOpen {
		t.Error("the guest has begun before the rewritten block is durable")
	}

	p.isOwnDiskBusy = false
	p.await("the start", func() bool { return p.isOpen })
}

func TestFetchDoesNotUndoAWrite(t *testing.T) {
	p := startPair(t)
	p.own.data[5] = '!'
	p.messageTime = tick

	p.writer.Fetch(1, 5, 1)
	p.write(5, "n")
	p.own.data[5] = '!'
	p.run(second)

	p.wantContent("aaaab!bbcccc", "aaaabnbbcccc")
}

func TestUnreadableBlockWithoutASourceEndsNoGuest(t *testing.T) {
	p := startPair(t)
	p.dropMirror()
	p.write(0, "nnnnnnnn")
	p.stop()
	p.own.data[7] = '!'

	p.isCut = false
	p.start()
	p.write(8, "n")
	p.flush()
	p.run(60 * second)

	if p.isEnded || p.condition() != logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE {
		t.Errorf("the session has ended: %t (%v), and the mirror's condition is %v", p.isEnded, p.err, p.condition())
	}
	if p.mirror.label.Partial || string(p.mirror.data) != old {
		t.Errorf("the mirror has %q with the label %v, and can't serve a recovery", p.mirror.data, p.mirror.label)
	}

	p.peer.FillsUnreadable = true
	p.messageTime = tick
	p.reorder()
	p.await("the mirror is in sync", func() bool {
		if p.condition() == logv1.CopyCondition_COPY_CONDITION_TOO_SLOW {
			t.Fatal("the wait for the writer's block counts against the mirror")
		}
		return p.peer.InSync
	})
	p.wantContent("nnnnnnnbnccc", "nnnnnnnbnccc")
}

func TestMirrorIsPartialWhileItHasAMixture(t *testing.T) {
	p := startPair(t)
	p.dropMirror()
	p.write(0, "nnnnnnnnnnnn")

	p.isCut = false
	p.messageTime = tick
	p.await("the mirror is in sync", func() bool {
		has := string(p.mirror.data)
		if isMixed := has != old && has != string(p.own.data); isMixed && !p.mirror.label.Partial {
			t.Fatalf("the mirror has %q, and is not partial", has)
		}
		return p.peer.InSync
	})

	if p.mirror.label.Partial {
		t.Error("the mirror is in sync, and partial")
	}
}

const mib = 1 << 20

// startLargePair returns a pair with real limits, and the data for one large write.
func startLargePair(t *testing.T, mibs int) (p *pair, data string) {
	config := DefaultConfig(0)
	config.HasGuest = true
	p = newPair(t, config, string(make([]byte, mibs*mib)))
	p.start()
	return p, strings.Repeat("n", mib)
}

// The times in these tests are simulated.
func TestSlowMirrorSlowsTheGuestAndStaysInSync(t *testing.T) {
	for name, speed := range map[string]int64{"4 Mbit/s": 500_000, "8 MB/s": 8_000_000} {
		t.Run(name, func(t *testing.T) {
			p, data := startLargePair(t, 4)
			p.speed = speed
			for i := range 60 {
				p.write(i%4*mib, data)
				if i%20 == 19 {
					p.write(0, "small")
					p.flush()
				}
			}
			p.wantChanges("OPEN")
		})
	}
}

func TestMirrorThatAnswersDropByDropIsDropped(t *testing.T) {
	p := startPair(t)
	p.messageTime = 2 * second
	for range 20 {
		p.write(0, "n")
	}

	if waited := p.flush(); waited > Timeout+2*tick {
		t.Errorf("the flush has waited %d ms", waited/1e6)
	}
	p.wantChanges("OPEN", "DROP")
}

func TestMirrorThatReconnectsAllTheTimeIsDropped(t *testing.T) {
	p := startPair(t)
	p.messageTime = second
	p.write(0, "n")

	p.beginFlush()
	waited := p.await("the flush", func() bool {
		if p.now%(15*tick) == 0 {
			p.writer.Disconnected(p.peer.Ref)
		}
		return p.flushes == 1
	})

	if waited > Timeout+2*tick {
		t.Errorf("the flush has waited %d ms", waited/1e6)
	}
}

func TestCatchUpOntoASlowDiskKeepsItsProgress(t *testing.T) {
	p, data := startLargePair(t, 64)
	p.dropMirror()
	for i := range 64 {
		p.write(i*mib, data)
	}

	p.isCut = false
	p.speed = 8_000_000
	p.await("half of the data", func() bool { return p.mirror.written > 32*mib })
	p.writer.Disconnected(p.peer.Ref)
	p.awaitInSync()

	if p.mirror.written > 74*mib {
		t.Errorf("the mirror has written %d MiB for 64 missing ones", p.mirror.written/mib)
	}
}

func TestCatchUpNeverStallsTheGuest(t *testing.T) {
	p, data := startLargePair(t, 16)
	p.dropMirror()
	p.isCut = false
	p.speed = 20_000 // a write takes 50 s

	for i := range 200 {
		if waited := p.write(i%16*mib, data) + p.flush(); waited > 2*(Timeout+2*tick) {
			t.Fatalf("write %d has waited %d ms", i, waited/1e6)
		}
		p.run(2 * tick)
	}

	if c := p.condition(); c != logv1.CopyCondition_COPY_CONDITION_TOO_SLOW && c != logv1.CopyCondition_COPY_CONDITION_UNREACHABLE {
		t.Errorf("the mirror's condition is %v", c)
	}
}

func TestUnreachableMirrorIsReported(t *testing.T) {
	p := startPair(t)
	p.dropMirror()
	p.run(stallTime + second)
	if p.condition() != logv1.CopyCondition_COPY_CONDITION_UNREACHABLE {
		t.Errorf("the mirror's condition is %v", p.condition())
	}

	p.isCut = false
	p.awaitInSync()
	if list := p.writer.Progress(); len(list) > 0 {
		t.Errorf("the report about an in-sync mirror is %v", list)
	}
}

func TestCatchUpKeepsItsRateAndItsTurn(t *testing.T) {
	p, data := startLargePair(t, 32)
	p.dropMirror()
	for i := range 32 {
		p.write(i*mib, data)
	}
	p.desired.CatchUpBytesPerSecond = mib
	p.peer.Queued = true
	p.reorder()
	p.isCut = false

	p.run(60 * second)
	if p.mirror.written > 0 || p.condition() != logv1.CopyCondition_COPY_CONDITION_CATCHING_UP {
		t.Errorf("the queued mirror has got %d bytes, and has the condition %v", p.mirror.written, p.condition())
	}

	p.peer.Queued = false
	p.reorder()
	p.run(10 * second)
	if got := bytes.Count(p.mirror.data, []byte("n")); got == 0 || got > 11*mib {
		t.Errorf("the mirror has got %d bytes, want some, and at most 11 MiB", got)
	}
}

// Seed 900146: a restored cluster waited for a copy that had been removed long before.
func TestLabelForgetsRemovedCopy(t *testing.T) {
	p := startPair(t)

	p.desired.Peers = nil
	p.reorder()

	if inSyncCopies := p.own.label.InSyncCopies; len(inSyncCopies) != 1 {
		t.Errorf("the label lists %v, want only the writer", inSyncCopies)
	}
}

func TestMirrorThatClaimsToBeNewerUnderAGuestIsDropped(t *testing.T) {
	p := startPair(t)
	p.run(3 * second)
	earlierEpoch := &logv1.Incarnation{Index: p.desired.Epoch.Index - 1}
	p.mirror.label = &logv1.CopyLabel{Confirmed: &logv1.Checkpoint{Epoch: earlierEpoch, Count: 1 << 63}}
	p.writer.Disconnected(p.peer.Ref)

	p.write(0, "n")
	p.flush()

	if !slices.Contains(p.changes, "DROP") || p.isEnded {
		t.Errorf("the session has proposed %v, and has ended with %v", p.changes, p.err)
	}
}

// Each failed read may take seconds, in which the guest waits.
func TestUnreadableBlockIsReadRarely(t *testing.T) {
	p := startPair(t)
	p.dropMirror()
	p.write(0, "nnnn")
	p.own.data[3] = '!'

	p.isCut = false
	for range 60 {
		p.run(60 * second)
		p.reorder()
	}

	if p.own.failedReads > 20 {
		t.Errorf("%d reads have failed in an hour", p.own.failedReads)
	}
}

// Each new region costs the mirror a sync of its label.
func TestScatteredWritesKeepASlowMirrorInSync(t *testing.T) {
	p := newPair(t, smallConfig, strings.Repeat("o", 400))
	p.start()
	p.messageTime = tick

	for region := range 100 {
		p.write(4*region, "n")
	}
	p.flush()

	p.wantChanges("OPEN")
}

func TestMirrorWithSlowSyncsStaysInSync(t *testing.T) {
	p := newPair(t, smallConfig, strings.Repeat("o", 400))
	p.start()
	p.syncTime = 3 * tick

	// The guest does not wait for its flushes, as with several processes.
	for region := range 100 {
		p.write(4*region, "n")
		p.beginFlush()
	}
	p.await("the last flush", func() bool { return p.flushes == 100 })

	p.wantChanges("OPEN")
}

// The mirror got a log in a history that the writer has lost, and has never been in sync.
func TestLogOfALostHistoryIsNotBelieved(t *testing.T) {
	p := newPair(t, smallConfig, old)
	putBack := p.own.snapshot()
	p.start()
	p.write(0, "fr")
	p.stop()
	p.mirror.label.Confirmed = nil
	putBack()
	p.isCut = true
	p.start()
	p.run(3 * second)

	p.isCut = false
	p.awaitInSync()

	p.wantContent(old, old)
	p.wantSaved(p.mirror, "0:fr")
}

// One sync of all that a guest can put into the cache would take so long that the disk passes for a hung one.
func TestSlowDiskUnderTheWriterSlowsTheGuest(t *testing.T) {
	p, data := startLargePair(t, 4)
	p.isOwnDiskBusy = true

	written := 0
	for ; written < 100 && p.writer.CanWrite(mib); written++ {
		p.write(0, data)
		p.step()
	}
	if written > 17 {
		t.Errorf("the guest has written %d MiB that its disk has not synced", written)
	}

	p.isOwnDiskBusy = false
	p.write(0, data)
}

// Seed 1347052 of the profile disks: the mirror could not show that it was newer.
func TestCheckpointIsConfirmedWhileTheNextOneWaitsForTheDisk(t *testing.T) {
	p := startPair(t)
	p.write(0, "n")
	p.await("the second checkpoint", func() bool { return p.mirror.label.Checkpoint.GetCount() == 2 })

	p.isOwnDiskBusy = true
	p.write(0, "m")
	p.run(3 * second)

	if confirmed := p.mirror.label.Confirmed; isBefore(confirmed, p.mirror.label.Checkpoint) {
		t.Errorf("the mirror has confirmed only %v", confirmed)
	}
}

// Seed 6022813: the writer's file went back to the time when it was a new mirror, and the VM never left it.
func TestPartialCopyIsOutdatedOnlyAsTheWriter(t *testing.T) {
	for isWriter, want := range map[bool]logv1.FileFault{
		true:  logv1.FileFault_FILE_FAULT_OUTDATED,
		false: logv1.FileFault_FILE_FAULT_UNSPECIFIED,
	} {
		desired := &logv1.DesiredReplication{Writer: isWriter}
		if got, _ := Fault(NewLabel(desired), desired, 0); got != want {
			t.Errorf("with writer %t, the fault is %v, want %v", isWriter, got, want)
		}
	}
}
