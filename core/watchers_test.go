package core

import (
	"testing"
)

func TestWatcherIsAnsweredOnceByNewerRevisionOrTimeout(t *testing.T) {
	r := newRig(t).follow()
	r.expect(r.step(Request{ID: 30, After: 1}).answered(), 30)
	for i := range uint64(3) {
		r.expectNone(r.step(Request{ID: 31 + i, After: diskRevision + i, Timeout: 5 * second}).answered())
	}
	r.expect(r.replicate(cordonCommand(1)).answered(), 31)
	r.expect(r.replicate(cordonCommand(2)).answered(), 32)
	r.expectAfter(5*second, r.tickAnswered, 33)
	r.expect(r.out.Replies[0].View.Revision(), diskRevision+2)
	r.expectNone(r.replicate(cordonCommand(3)).answered())
}
