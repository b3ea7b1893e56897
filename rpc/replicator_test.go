package rpc

import (
	"log/slog"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestReplicatorKeepsTimeOfRetry(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	digest := digestOf([]byte("kernel"))
	w.applyCommand(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest, Size: 6, NodeId: 1}}})
	view, _ := n.Read(t.Context(), true)
	r := &Replicator{Backend: n, Blobs: n.blobs, Fetcher: fetcherWith(nil), Log: slog.New(slog.DiscardHandler), retryAt: map[string]time.Time{}}
	r.fetchMissing(t.Context(), view, 1)
	retry := r.retryAt[digest]
	r.fetchMissing(t.Context(), view, 1)
	if retry.IsZero() || !r.retryAt[digest].Equal(retry) {
		t.Errorf("the retry moved from %v to %v", retry, r.retryAt[digest])
	}
}
