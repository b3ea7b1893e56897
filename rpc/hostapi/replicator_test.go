package hostapi_test

import (
	"bytes"
	"log/slog"
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/rpctest"
)

// Servers and hosts keep recorded artifacts, and delete the others after the grace period.
func TestReplicatorDeletesUnrecordedArtifacts(t *testing.T) {
	a := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, host)
	c := rpctest.Dial(t, nil, a)
	ctx := t.Context()
	known := []byte("known")
	stray := []byte("forgotten")
	if _, err := rpctest.UploadImage(ctx, c, known, rpctest.DigestOf(known), len(known), ""); err != nil {
		t.Fatal(err)
	}
	nodes := []*rpctest.Node{a, host}
	for _, n := range nodes {
		for _, data := range [][]byte{known, stray} {
			if err := n.Artifacts.Put(ctx, bytes.NewReader(data), rpctest.DigestOf(data), uint64(len(data))); err != nil {
				t.Fatal(err)
			}
		}
	}
	begin := time.Now()
	const grace = 3 * time.Second
	for _, n := range nodes {
		rpctest.StartReplicator(t, n, func(r *hostapi.Replicator) { r.SetIntervals(time.Millisecond, grace) })
	}
	for _, n := range nodes {
		for has := true; has; time.Sleep(20 * time.Millisecond) {
			if _, has = n.Artifacts.Has(rpctest.DigestOf(stray)); has && time.Since(begin) > 2*time.Minute {
				t.Fatalf("%s keeps what nobody knows", n.Name)
			}
		}
		if _, ok := n.Artifacts.Has(rpctest.DigestOf(known)); !ok {
			t.Errorf("%s has deleted what is known", n.Name)
		}
	}
	if took := time.Since(begin); took < grace {
		t.Errorf("it was deleted after %s: what is just being uploaded is not known either", took)
	}
}

func TestReplicatorKeepsTimeOfRetry(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	digest := rpctest.DigestOf([]byte("kernel"))
	w.Apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: digest, Size: 6, NodeId: 1}}})
	view, _ := n.Read(t.Context(), true)
	r := &hostapi.Replicator{Client: n.Server.Hosts, Log: slog.New(slog.DiscardHandler)}
	first := r.FetchMissing(t.Context(), view, digest)
	if second := r.FetchMissing(t.Context(), view, digest); first.IsZero() || !second.Equal(first) {
		t.Errorf("the retry moved from %v to %v", first, second)
	}
}

func TestReplicatorForgetsRetryOfDeletedArtifact(t *testing.T) {
	digest := rpctest.DigestOf([]byte("deleted"))
	r := &hostapi.Replicator{}
	r.SetRetry(digest, time.Now())
	if at := r.FetchMissing(t.Context(), cluster.New(), digest); !at.IsZero() {
		t.Errorf("the retry at %v remains", at)
	}
}
