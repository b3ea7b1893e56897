package executor

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// The cluster lists the store paths that this host must keep. One goroutine compares that list with the builder's roots:
// after a new list, a build or a copy, and at intervals, because a root or the whole store can disappear at any time.

const (
	// keptPrefix separates the GC roots of the list from those of VMs and snapshots.
	keptPrefix = "kept."
	// maxRootFetches leaves some of the builder's transfers to the VMs that wait for their system.
	maxRootFetches = 2
	// failuresToReport is the number of failed copies in a row from which the cluster gets the error.
	failuresToReport = 3
)

var (
	// rootCheckInterval is the longest time between two comparisons, and between two tries of a copy.
	rootCheckInterval = 30 * time.Second
	// firstRootRetry is the delay after the first failed copy. Each further failure doubles it.
	firstRootRetry = 2 * time.Second
)

// rootList is the newest ReconcileRoots.
type rootList struct {
	mu       sync.Mutex
	revision uint64
	roots    []*logv1.DesiredRoot
	wake     chan struct{} // nil until the first list
}

// setDesiredRoots passes a list to the goroutine, which the first call starts.
func (h *Host) setDesiredRoots(action vmm.Action) {
	list := &h.desiredRoots
	list.mu.Lock()
	list.revision = action.Revision
	list.roots = action.Roots
	if list.wake == nil {
		list.wake = make(chan struct{}, 1)
		keeper := &rootKeeper{h: h, wake: list.wake, fetches: map[string]*rootFetch{}, results: make(chan fetchResult, maxRootFetches)}
		h.workers.Go(keeper.run)
	}
	list.mu.Unlock()

	list.check()
}

// check requests a comparison.
func (l *rootList) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *rootList) newest() (revision uint64, roots []*logv1.DesiredRoot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.revision, l.roots
}

// keptHolder returns the holder of a listed path. Each path has its own, so that a copy that ends late can't undo a release.
func keptHolder(path string) string {
	sum := sha256.Sum256([]byte(path))
	return keptPrefix + hex.EncodeToString(sum[:16])
}

// rootKeeper is the state of the goroutine.
type rootKeeper struct {
	h        *Host
	wake     <-chan struct{}
	fetches  map[string]*rootFetch // by holder
	active   int
	results  chan fetchResult
	reported *logv1.RootReport
}

// rootFetch is the progress of copying one path.
type rootFetch struct {
	addresses []string
	cancel    context.CancelFunc // nil unless a copy is under way
	failures  int
	err       error
	retryAt   time.Time
}

type fetchResult struct {
	fetch *rootFetch
	err   error
}

func (k *rootKeeper) run() {
	for {
		select {
		case <-k.h.ctx.Done():
			return
		case <-k.wake:
		case result := <-k.results:
			k.finishFetch(result)
		case <-time.After(k.untilNextCheck()):
		}
		k.reconcile()
	}
}

func (k *rootKeeper) untilNextCheck() time.Duration {
	wait := rootCheckInterval
	for _, fetch := range k.fetches {
		mayStart := fetch.cancel == nil && len(fetch.addresses) > 0 && k.active < maxRootFetches
		if mayStart {
			wait = min(wait, time.Until(fetch.retryAt))
		}
	}
	return wait
}

// reconcile roots or fetches the listed paths, releases the others, and reports those that are missing.
func (k *rootKeeper) reconcile() {
	revision, roots := k.h.desiredRoots.newest()
	report := &logv1.RootReport{Revision: revision}

	var rooted map[string][]string
	if k.h.cfg.Nix != nil {
		rooted = k.h.cfg.Nix.Roots()
	}

	isListed := map[string]bool{}
	for _, root := range roots {
		holder := keptHolder(root.StorePath)
		isListed[holder] = true
		if missing := k.keep(holder, root, rooted[holder]); missing != nil {
			report.Missing = append(report.Missing, missing)
		}
	}
	k.releaseUnlisted(isListed, rooted)

	if !logv1.Equal(report, k.reported) {
		k.reported = report
		k.h.sendObservation(vmm.Observed{Roots: report})
	}
}

// keep takes the next step for a listed path, and returns nil if the host holds it. rooted has the complete paths of its holder.
func (k *rootKeeper) keep(holder string, root *logv1.DesiredRoot, rooted []string) *logv1.MissingRoot {
	missing := &logv1.MissingRoot{StorePath: root.StorePath}
	if k.h.cfg.Nix == nil {
		missing.Error = "the host has no usable Nix"
		return missing
	}

	fetch := k.fetches[holder]
	if fetch != nil && fetch.cancel != nil { // only the end of the copy shows that the path is synced
		return withFailure(missing, fetch)
	}
	if slices.Contains(rooted, root.StorePath) || k.rootExisting(holder, root.StorePath) {
		delete(k.fetches, holder)
		return nil
	}

	// The failures of other sources say nothing about the new ones.
	if fetch == nil || !slices.Equal(fetch.addresses, root.Addresses) {
		fetch = &rootFetch{addresses: root.Addresses}
		k.fetches[holder] = fetch
	}
	isDue := len(fetch.addresses) > 0 && !time.Now().Before(fetch.retryAt)
	if isDue && k.active < maxRootFetches {
		k.startFetch(holder, root.StorePath, fetch)
	}
	return withFailure(missing, fetch)
}

func withFailure(missing *logv1.MissingRoot, fetch *rootFetch) *logv1.MissingRoot {
	const maxErrorBytes = 300 // each heartbeat repeats the report
	if fetch.failures >= failuresToReport {
		message := strings.Join(strings.Fields(fetch.err.Error()), " ")
		missing.Error = strings.ToValidUTF8(message[:min(len(message), maxErrorBytes)], "")
	}
	return missing
}

// rootExisting roots a path that a build, an upload or an earlier list has left in the store, and reports whether it could.
func (k *rootKeeper) rootExisting(holder, path string) bool {
	if _, err := os.Lstat(path); err != nil { // this saves a run of Nix for each path that nobody has built yet
		return false
	}
	return k.h.cfg.Nix.SetRoots(holder, path) == nil
}

func (k *rootKeeper) startFetch(holder, path string, fetch *rootFetch) {
	ctx, cancel := context.WithCancel(k.h.ctx)
	fetch.cancel = cancel
	k.active++

	k.h.workers.Go(func() {
		defer cancel()
		err := k.h.cfg.Nix.Fetch(ctx, holder, path, fetch.addresses)
		if err != nil && ctx.Err() == nil {
			k.h.cfg.Log.Warn("failed to copy a Nix system that this host should keep", "path", path, "err", err)
		}
		k.results <- fetchResult{fetch: fetch, err: err}
	})
}

func (k *rootKeeper) finishFetch(result fetchResult) {
	fetch := result.fetch
	fetch.cancel = nil
	k.active--

	// A success also gets a delay, in case the path is gone again at once.
	const maxDoublings = 8
	fetch.retryAt = time.Now().Add(min(firstRootRetry<<min(fetch.failures, maxDoublings), rootCheckInterval))
	if result.err != nil {
		fetch.failures++
		fetch.err = result.err
	}
}

// releaseUnlisted releases the paths of earlier lists. A copy is cancelled first, and its end causes the next comparison.
func (k *rootKeeper) releaseUnlisted(isListed map[string]bool, rooted map[string][]string) {
	for holder, fetch := range k.fetches {
		switch {
		case isListed[holder]:
		case fetch.cancel != nil:
			fetch.cancel()
		default:
			delete(k.fetches, holder)
		}
	}

	for holder := range rooted {
		if strings.HasPrefix(holder, keptPrefix) && !isListed[holder] && k.fetches[holder] == nil {
			k.h.warnIfError("failed to release a Nix system", k.h.cfg.Nix.SetRoots(holder))
		}
	}
}

// releaseKeptRoots releases the list of an earlier host. The cluster sends no list to a new host until that has something to keep.
func (h *Host) releaseKeptRoots() {
	if h.cfg.Nix == nil {
		return
	}
	for holder := range h.cfg.Nix.Roots() {
		if strings.HasPrefix(holder, keptPrefix) {
			h.warnIfError("failed to release a Nix system", h.cfg.Nix.SetRoots(holder))
		}
	}
}
