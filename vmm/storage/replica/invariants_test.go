package replica

import (
	"errors"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each test puts a session into a state that only a bug could cause.

func (p *pair) wantViolation() {
	p.t.Helper()
	if !errors.Is(p.err, ErrInvariant) {
		p.t.Errorf("the session has ended: %t, with the error %v, want ErrInvariant", p.isEnded, p.err)
	}
}

// openWithUncountedMirror returns an open session that no longer waits for its in-sync mirror, which lacks a write.
func openWithUncountedMirror(t *testing.T) *pair {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.start()
	p.isCut = true
	p.write(0, "bb")

	l := p.writer.links[0]
	l.counted = false
	l.mayJoinAt = p.now + probation
	return p
}

func TestFlushIsNotAnsweredWithoutAnInSyncMirror(t *testing.T) {
	p := openWithUncountedMirror(t)
	p.beginFlush()
	p.deliver()

	p.wantViolation()
	if p.flushes > 0 {
		t.Error("the flush was answered, although the in-sync mirror lacks its write")
	}
}

func TestSessionDoesNotEndCleanlyWithoutAnInSyncMirror(t *testing.T) {
	p := openWithUncountedMirror(t)
	p.writer.Close()
	p.await("the end", func() bool { return p.isEnded })

	p.wantViolation()
}

func TestFlushIsNotAnsweredWithoutAMirrorWhoseAddMayCommit(t *testing.T) {
	p := openWithUncountedMirror(t)
	p.writer.desired.Peers[0].InSync = false
	p.writer.propose(&logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD, Ref: p.peer.Ref})

	p.beginFlush()
	p.syncOwnFile()

	p.wantViolation()
}

func TestWriteIsNotDurableWithoutTheLocalFile(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.start()
	p.write(0, "bb")
	p.isOwnDiskBusy = true
	p.beginFlush()
	p.deliver()

	p.writer.assertDurable(p.writer.lastFlush)
	p.wantViolation()
}

func TestGuestDoesNotBeginWithoutAnInSyncMirror(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.isCut = true
	p.begin()
	p.deliver()

	p.writer.links[0].counted = false
	p.writer.Tick(p.now)

	p.wantViolation()
	if p.isOpen {
		t.Error("the guest may read, although the in-sync mirror has not been compared")
	}
}

func TestMirrorWithoutAFlushedWriteIsNotProposed(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.start()
	p.isCut = true
	p.write(0, "bb")
	p.flush()
	p.wantChanges("OPEN", "DROP")

	p.writer.links[0].counted = true
	p.writer.step()

	p.wantViolation()
	if p.proposal != nil {
		t.Errorf("the session proposes %v, want nothing", p.proposal.Kind)
	}
}
