package rpc

import (
	"log/slog"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestReplicatorKeepsTimeOfRetry(t *testing.T) {
	n := &node{}
	w := serve(t, noTLS, n)
	digest := digestOf([]byte("kernel"))
	w.apply(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest, Size: 6, NodeId: 1}}})
	view, _ := n.Read(t.Context(), true)
	r := &Replicator{Backend: n, Blobs: n.blobs, Fetcher: NewFetcher(nil), Log: slog.New(slog.DiscardHandler), missed: map[string]time.Time{}}
	r.fetch(t.Context(), view, 1)
	retry := r.missed[digest]
	r.fetch(t.Context(), view, 1)
	if retry.IsZero() || !r.missed[digest].Equal(retry) {
		t.Errorf("the retry moved from %v to %v", retry, r.missed[digest])
	}
}
