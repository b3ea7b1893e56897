package hostapi

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
)

// Replicator keeps the local store of artifacts in sync with the cluster. A server fetches every
// artifact in its local state. A host that is not a server only keeps what it has fetched for its
// VMs. Both delete artifacts that a linearizable read no longer lists.
type Replicator struct {
	// Client fetches from other nodes into its local Host.
	Client *Client
	// List returns the digests in the local store.
	List func() ([]string, error)
	Log  *slog.Logger

	retryAt        map[string]time.Time // by digest: the earliest next attempt
	orphanedAt     map[string]time.Time // by digest: since when the cluster has had no record
	verifyInterval time.Duration        // 0: verifyEvery
	grace          time.Duration        // 0: orphanGrace
}

const (
	replicateEvery = time.Second
	// verifyEvery is how often the store is checked even if the state has not changed.
	verifyEvery = time.Minute
	retryDelay  = 5 * time.Second
	// orphanGrace protects uploads that are stored but not yet announced.
	orphanGrace     = time.Hour
	parallelFetches = 2
)

// Run replicates until ctx ends, and idles while the node is not in a cluster.
func (r *Replicator) Run(ctx context.Context) {
	r.retryAt = map[string]time.Time{}
	r.orphanedAt = map[string]time.Time{}
	r.verifyInterval = cmp.Or(r.verifyInterval, verifyEvery)
	r.grace = cmp.Or(r.grace, orphanGrace)
	ticker := time.NewTicker(replicateEvery)
	defer ticker.Stop()
	var seen uint64
	var verifiedAt time.Time
	for {
		due := time.Since(verifiedAt) > r.verifyInterval
		switch st := r.Client.store.Status(); {
		case st.Identity.ClusterID == "" || st.Removed:
		case st.Identity.Server:
			view, err := r.Client.store.Read(ctx, true)
			if err != nil || view == nil {
				break
			}
			if view.Revision() != seen || len(r.retryAt) > 0 || due {
				seen = view.Revision()
				r.fetchMissing(ctx, view, st.Identity.ID)
			}
			if due {
				verifiedAt = time.Now()
				r.deleteOrphans(ctx, r.recordsInState)
			}
		case due:
			verifiedAt = time.Now()
			r.deleteOrphans(ctx, r.recordsAtServers)
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// fetchMissing downloads the artifacts that this server lacks, and announces its unrecorded copies.
func (r *Replicator) fetchMissing(ctx context.Context, view *cluster.State, self uint64) {
	var (
		wg    sync.WaitGroup
		slots = make(chan struct{}, parallelFetches)
		mu    sync.Mutex
	)
	now := time.Now()
	view.Artifacts(func(a *logv1.ArtifactRecord) bool {
		size, has := r.Client.local.Artifacts.Has(a.Digest)
		if has = has && size == a.Size; has && slices.Contains(a.Nodes, self) {
			return ctx.Err() == nil
		}
		mu.Lock()
		wait := r.retryAt[a.Digest].After(now)
		if !wait {
			delete(r.retryAt, a.Digest)
		}
		mu.Unlock()
		if wait {
			return true
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if err := r.replicateArtifact(ctx, view, a, self, has); err != nil && ctx.Err() == nil {
				r.Log.Warn("failed to copy an artifact; trying again", "digest", a.Digest, "error", err)
				mu.Lock()
				r.retryAt[a.Digest] = time.Now().Add(retryDelay)
				mu.Unlock()
			}
		})
		return ctx.Err() == nil
	})
	wg.Wait()
}

func (r *Replicator) replicateArtifact(ctx context.Context, view *cluster.State, a *logv1.ArtifactRecord, self uint64, has bool) error {
	if !has {
		if err := r.Client.Retrieve(ctx, view, a, a.Nodes...); err != nil && !r.searchHosts(ctx, view, a, self) {
			return err
		}
	}
	if slices.Contains(a.Nodes, self) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	_, err := r.Client.store.Announce(ctx, &logv1.AnnounceOp{Digest: a.Digest, Size: a.Size, NodeId: self})
	return err
}

// maxHostsAsked limits the hosts that one search asks.
const maxHostsAsked = 16

// searchHosts asks some hosts at random for an artifact, first those whose VMs need it, and reports whether it has stored
// the file. After a restore on a new machine, no recorded holder has it.
func (r *Replicator) searchHosts(ctx context.Context, view *cluster.State, a *logv1.ArtifactRecord, self uint64) bool {
	users := map[uint64]bool{}
	for name := range view.Usage().OfArtifact(a.Digest) {
		users[view.VM(name).GetPlacement().GetNodeId()] = true
	}
	var likely, others []uint64
	for n := range view.Nodes {
		switch {
		case n.Host == nil || n.Lost || n.Host.Unsearched || n.Host.Suspect:
		case n.Id == self || slices.Contains(a.Nodes, n.Id):
		case users[n.Id]:
			likely = append(likely, n.Id)
		default:
			others = append(others, n.Id)
		}
	}
	for _, ids := range [][]uint64{likely, others} {
		rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
		for _, id := range ids[:min(len(ids), maxHostsAsked/2)] {
			if r.Client.Retrieve(ctx, view, a, id) == nil { // the store rejects wrong content
				return true
			}
		}
	}
	return false
}

// deleteOrphans deletes artifacts that have had no record in the cluster for the grace period.
func (r *Replicator) deleteOrphans(ctx context.Context, loadRecords func(context.Context) (func(digest string) bool, error)) {
	all, err := r.List()
	if err != nil {
		r.Log.Warn("failed to list the artifacts", "error", err)
		return
	}
	if len(all) == 0 {
		return
	}
	isRecorded, err := loadRecords(ctx)
	if err != nil {
		return
	}
	now := time.Now()
	orphanedAt := map[string]time.Time{}
	for _, digest := range all {
		if isRecorded(digest) {
			continue
		}
		first, ok := r.orphanedAt[digest]
		if !ok {
			first = now
		}
		if now.Sub(first) < r.grace {
			orphanedAt[digest] = first
			continue
		}
		if err := r.Client.local.Artifacts.Delete(digest); err != nil {
			r.Log.Warn("failed to delete an unused artifact", "digest", digest, "error", err)
		}
	}
	r.orphanedAt = orphanedAt
}

// recordsInState returns a function that reports whether the cluster has an artifact. The read is
// linearizable, because a stale state could cause a wrong deletion.
func (r *Replicator) recordsInState(ctx context.Context) (func(digest string) bool, error) {
	view, err := r.Client.store.Read(ctx, false)
	if err != nil || view == nil {
		return nil, cmp.Or(err, errors.New("the node has no state yet"))
	}
	return func(digest string) bool { return view.Artifact(digest) != nil }, nil
}

// recordsAtServers is recordsInState for a host without a state.
func (r *Replicator) recordsAtServers(ctx context.Context) (func(digest string) bool, error) {
	c := client.Dial(backend.ServerAddresses(r.Client.store.Status()), r.Client.tls)
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	digests := map[string]bool{}
	for token := ""; ; {
		page, err := c.API.Image.ListImages(ctx, &blixardv1.ListImagesRequest{PageToken: token})
		if err != nil {
			return nil, err
		}
		for _, image := range page.Images {
			digests[image.Uid] = true
		}
		if token = page.NextPageToken; token == "" {
			return func(digest string) bool { return digests[digest] }, nil
		}
	}
}
