package replica

import "testing"

func (p *pair) wantFlushes(want uint64) {
	p.t.Helper()
	if p.flushes != want {
		p.t.Errorf("%d flushes are answered, want %d", p.flushes, want)
	}
}

func TestSyncAnswersOnlyTheFlushesFromBeforeItsBeginning(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.start()
	p.isOwnDiskBusy = true
	p.write(0, "bb")
	p.beginFlush()

	p.mustSync = false
	p.writer.BeginSync()
	for _, text := range []string{"cc", "dd"} {
		p.write(0, text)
		p.beginFlush()
	}
	p.deliver()
	if p.mustSync {
		t.Error("a second sync is requested during the first one")
	}

	p.writer.EndSync(nil)
	p.wantFlushes(1)
	p.syncOwnFile()
	p.wantFlushes(3)
}

func TestFlushWithoutWritesNeedsNoSession(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.begin()
	p.beginFlush()
	p.wantFlushes(1)
}

func TestFailedSyncAnswersNoFlush(t *testing.T) {
	p := newPair(t, smallConfig, "aaaaaaaa")
	p.start()
	p.isOwnDiskBusy = true
	p.write(0, "bb")
	p.beginFlush()
	p.deliver()

	p.writer.BeginSync()
	p.writer.EndSync(errBadBlock)
	p.beginFlush()

	p.wantEnd(errBadBlock)
	p.wantFlushes(0)
}
