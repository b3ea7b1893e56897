package hostapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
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
//
// A file whose record the node has seen is deleted soon after that record. Any other one gets a grace period, because it may
// be an upload that is not announced yet, or an image that a restored state lacks.
type Replicator struct {
	// Client fetches from other nodes into its local Host.
	Client *Client
	// List returns the digests in the local store.
	List func() ([]string, error)
	Log  *slog.Logger

	// retryMu guards retryAt while fetchMissing runs its downloads.
	retryMu        sync.Mutex
	retryAt        map[string]time.Time // by digest: the earliest next attempt
	orphanedAt     map[string]time.Time // by digest: since when the cluster has had no record
	recordedAt     map[string]time.Time // by digest: when the cluster last had a record, in this generation
	verifyInterval time.Duration        // 0: verifyEvery
	grace          time.Duration        // 0: orphanGrace

	generation      string    // the cluster and the generation of recordedAt
	fetchedRevision uint64    // of the state at the last fetchMissing
	verifiedAt      time.Time // of the last deleteOrphans
}

const (
	replicateEvery = time.Second
	// verifyEvery is how often the store is checked even if the state has not changed.
	verifyEvery = time.Minute
	retryDelay  = 5 * time.Second
	// orphanGrace protects uploads that are stored but not yet announced.
	orphanGrace     = time.Hour
	parallelFetches = 2
	// callTimeout bounds an announcement, and the listing of the images at a server.
	callTimeout = 30 * time.Second
)

// Run replicates until ctx ends, and idles while the node is not in a cluster.
func (r *Replicator) Run(ctx context.Context) {
	r.retryAt = map[string]time.Time{}
	r.orphanedAt = map[string]time.Time{}
	r.verifyInterval = cmp.Or(r.verifyInterval, verifyEvery)
	r.grace = cmp.Or(r.grace, orphanGrace)

	ticker := time.NewTicker(replicateEvery)
	defer ticker.Stop()
	for {
		r.replicateOnce(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// replicateOnce does the work that is due.
func (r *Replicator) replicateOnce(ctx context.Context) {
	mustVerify := time.Since(r.verifiedAt) > r.verifyInterval
	status := r.Client.store.Status()
	if status.Identity.ClusterID == "" || status.Removed {
		return
	}

	generation := fmt.Sprint(status.Identity.ClusterID, "/", status.Identity.Generation)
	if generation != r.generation {
		r.generation = generation
		r.recordedAt = map[string]time.Time{}
	}

	loadRecords := r.recordsAtServers
	if status.Identity.Server {
		loadRecords = r.recordsInState

		view, err := r.Client.store.Read(ctx, staleRead)
		if err != nil || view == nil {
			return
		}
		mayLackArtifacts := view.Revision() != r.fetchedRevision || len(r.retryAt) > 0
		if mayLackArtifacts || mustVerify {
			r.fetchedRevision = view.Revision()
			r.fetchMissing(ctx, view, status.Identity.ID)
			mustVerify = r.noteRecords(view) || mustVerify
		}
	}

	if mustVerify {
		r.verifiedAt = time.Now()
		r.deleteOrphans(ctx, loadRecords)
	}
}

// noteRecords updates recordedAt from the local state of a server, and reports whether a record has just been deleted.
func (r *Replicator) noteRecords(view *cluster.State) (hasDeletion bool) {
	for digest := range r.recordedAt {
		_, isKnownOrphan := r.orphanedAt[digest]
		if view.Artifact(digest) == nil && !isKnownOrphan {
			hasDeletion = true
		}
	}

	now := time.Now()
	for artifact := range view.Artifacts {
		r.recordedAt[artifact.Digest] = now
	}
	return hasDeletion
}

// fetchMissing downloads the artifacts that this server lacks, and announces its unrecorded copies.
func (r *Replicator) fetchMissing(ctx context.Context, view *cluster.State, self uint64) {
	var fetches sync.WaitGroup
	defer fetches.Wait()
	slots := make(chan struct{}, parallelFetches)

	r.forgetExpiredRetries(time.Now())
	for artifact := range view.Artifacts {
		size, exists := r.Client.local.Artifacts.Has(artifact.Digest)
		isStored := exists && size == artifact.Size
		isDone := isStored && slices.Contains(artifact.Nodes, self)

		if !isDone && !r.waitsForRetry(artifact.Digest) {
			slots <- struct{}{}
			fetches.Go(func() {
				defer func() { <-slots }()
				err := r.replicateArtifact(ctx, view, artifact, self, isStored)
				if err != nil && ctx.Err() == nil {
					r.retryLater(artifact.Digest, err)
				}
			})
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// forgetExpiredRetries forgets the failures whose delay has passed. That includes artifacts that were deleted or have
// arrived meanwhile, because any entry makes each round look at all artifacts.
func (r *Replicator) forgetExpiredRetries(now time.Time) {
	r.retryMu.Lock()
	defer r.retryMu.Unlock()
	maps.DeleteFunc(r.retryAt, func(_ string, at time.Time) bool { return !at.After(now) })
}

func (r *Replicator) waitsForRetry(digest string) bool {
	r.retryMu.Lock()
	defer r.retryMu.Unlock()
	_, waits := r.retryAt[digest]
	return waits
}

func (r *Replicator) retryLater(digest string, err error) {
	r.Log.Warn("failed to copy an artifact; trying again", "digest", digest, "error", err)

	r.retryMu.Lock()
	defer r.retryMu.Unlock()
	r.retryAt[digest] = time.Now().Add(retryDelay)
}

// replicateArtifact fetches an artifact unless it is stored, and announces this server's copy unless it is recorded.
func (r *Replicator) replicateArtifact(ctx context.Context, view *cluster.State, artifact *logv1.ArtifactRecord, self uint64, isStored bool) error {
	if !isStored {
		err := r.Client.Retrieve(ctx, view, artifact, artifact.Nodes...)
		if err != nil && !r.searchHosts(ctx, view, artifact, self) {
			return err
		}
	}
	if slices.Contains(artifact.Nodes, self) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// The record may have been deleted during the transfer, and is then created from this announcement.
	op := &logv1.AnnounceArtifactOp{Digest: artifact.Digest, Size: artifact.Size, DiskBytes: artifact.DiskBytes, NodeId: self}
	_, err := r.Client.store.Announce(ctx, op)
	return err
}

// maxHostsAsked limits the hosts that one search asks.
const maxHostsAsked = 16

// searchHosts asks some hosts at random for an artifact, first those whose VMs need it, and reports whether it has stored
// the file. After a restore on a new machine, no recorded holder has it.
func (r *Replicator) searchHosts(ctx context.Context, view *cluster.State, artifact *logv1.ArtifactRecord, self uint64) bool {
	likely, others := hostsToAsk(view, artifact, self)
	for _, ids := range [][]uint64{likely, others} {
		rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
		chosen := ids[:min(len(ids), maxHostsAsked/2)]

		// Any host may be asked, because the store rejects wrong content.
		for _, id := range chosen {
			if err := r.Client.Retrieve(ctx, view, artifact, id); err == nil {
				return true
			}
		}
	}
	return false
}

// hostsToAsk returns the ids of the hosts that may have an unrecorded copy of an artifact. The likely ones have a VM that uses it.
func hostsToAsk(view *cluster.State, artifact *logv1.ArtifactRecord, self uint64) (likely, others []uint64) {
	hasUser := map[uint64]bool{}
	for vm := range view.Usage().OfArtifact(artifact.Digest) {
		hasUser[view.VM(vm).GetPlacement().GetNodeId()] = true
	}

	for node := range view.Nodes {
		if node.Host == nil || node.Lost {
			continue
		}
		// Such a host has not reported since the restore, or has stopped responding.
		if node.Host.InventoryPending || node.Host.Suspect {
			continue
		}
		wasAsked := slices.Contains(artifact.Nodes, node.Id)
		if node.Id == self || wasAsked {
			continue
		}

		if hasUser[node.Id] {
			likely = append(likely, node.Id)
		} else {
			others = append(others, node.Id)
		}
	}
	return likely, others
}

// recordSet reports whether the cluster has the record of an artifact.
type recordSet func(digest string) bool

// deleteOrphans deletes the artifacts whose record was deleted, and those that have had none for the grace period.
func (r *Replicator) deleteOrphans(ctx context.Context, loadRecords func(context.Context) (recordSet, error)) {
	stored, err := r.List()
	if err != nil {
		r.Log.Warn("failed to list the artifacts", "error", err)
		return
	}
	if len(stored) == 0 {
		clear(r.recordedAt)
		return
	}

	now := time.Now()
	isRecorded, err := loadRecords(ctx)
	if err != nil {
		return // nothing is deleted without a current list, and the next round asks again
	}

	orphanedAt := map[string]time.Time{}
	recordedAt := map[string]time.Time{}
	for _, digest := range stored {
		if isRecorded(digest) {
			recordedAt[digest] = now
			continue
		}

		orphanedAt[digest] = cmp.Or(r.orphanedAt[digest], now)
		lastSeen, wasSeen := r.recordedAt[digest]
		if wasSeen {
			recordedAt[digest] = lastSeen
		}

		// A pull finds an existing file, and announces it only then. So a file that was stored again must stay, although the
		// list lacks it.
		safeBefore := now.Add(-callTimeout)
		isInGrace := now.Sub(orphanedAt[digest]) < r.grace
		if isInGrace && !wasSeen {
			continue
		}
		if isInGrace && lastSeen.Before(safeBefore) {
			safeBefore = lastSeen
		}
		if err := r.Client.local.Artifacts.Delete(digest, safeBefore); err != nil {
			r.Log.Warn("failed to delete an unused artifact", "digest", digest, "error", err)
		}
	}
	r.orphanedAt = orphanedAt
	r.recordedAt = recordedAt
}

// recordsInState returns the artifacts that the cluster has. The read is linearizable, because a stale state could
// cause a wrong deletion.
func (r *Replicator) recordsInState(ctx context.Context) (recordSet, error) {
	view, err := r.Client.store.Read(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}
	if view == nil {
		return nil, errors.New("the node has no state yet")
	}
	return func(digest string) bool { return view.Artifact(digest) != nil }, nil
}

// recordsAtServers is recordsInState for a host without a state.
func (r *Replicator) recordsAtServers(ctx context.Context) (recordSet, error) {
	addresses := backend.ServerAddresses(r.Client.store.Status())
	servers := client.Dial(addresses, r.Client.tls)
	defer servers.Close()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	digests := map[string]bool{}
	token := ""
	for {
		page, err := servers.API.Image.ListImages(ctx, &blixardv1.ListImagesRequest{PageToken: token})
		if err != nil {
			return nil, err
		}
		for _, image := range page.Images {
			digests[image.Uid] = true
		}

		token = page.NextPageToken
		if token == "" {
			return func(digest string) bool { return digests[digest] }, nil
		}
	}
}
