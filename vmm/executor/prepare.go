package executor

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
)

// preparations tracks the Nix runners that this host keeps ready for VMs on other hosts. Each Prepare
// has the full list, and replaces the previous one.
type preparations struct {
	stop  context.CancelFunc
	done  chan struct{}
	ready map[string]string // store path by uid, as last reported
}

// preparedPrefix separates the GC roots of prepared runners from the VM's own, which are released
// when the VM is removed here.
const preparedPrefix = "prepared."

// prepareRetry is the delay before a failed preparation is retried.
var prepareRetry = 30 * time.Second

// startPrepare cancels the previous Prepare, and processes list in the background once that has
// ended. The caller must be in hostQueue.
func (h *Host) startPrepare(list []*logv1.Preparation) {
	if h.cfg.Nix == nil {
		return
	}

	previousDone := h.preparations.done
	if h.preparations.stop != nil {
		h.preparations.stop()
	}

	ctx, cancel := context.WithCancel(h.ctx)
	done := make(chan struct{})
	h.preparations.stop = cancel
	h.preparations.done = done
	h.workers.Go(func() {
		defer close(done)
		if previousDone != nil {
			<-previousDone
		}
		h.prepareRunners(ctx, list)
	})
}

// prepareRunners keeps exactly the listed runners, and retries those that fail until ctx ends.
func (h *Host) prepareRunners(ctx context.Context, list []*logv1.Preparation) {
	wanted := map[string]*logv1.Preparation{}
	for _, preparation := range list {
		isValid := storage.CheckUID(preparation.GetUid()) == nil && preparation.GetRunner().GetStorePath() != ""
		if isValid {
			wanted[preparation.Uid] = preparation
		}
	}

	ready := h.releaseUnwantedRunners(wanted)
	for {
		h.reportPrepared(ready)
		h.buildMissingRunners(ctx, wanted, ready)
		if len(ready) == len(wanted) || ctx.Err() != nil {
			return
		}
		if !sleep(ctx, prepareRetry) {
			return
		}
	}
}

// releaseUnwantedRunners releases the prepared runners that are not wanted, and returns the store paths of the others by uid.
func (h *Host) releaseUnwantedRunners(wanted map[string]*logv1.Preparation) map[string]string {
	ready := map[string]string{}
	for name, paths := range h.cfg.Nix.Roots() {
		uid, isPrepared := strings.CutPrefix(name, preparedPrefix)
		if !isPrepared {
			continue
		}

		var kept []string
		if path := wanted[uid].GetRunner().GetStorePath(); slices.Contains(paths, path) {
			ready[uid] = path
			kept = []string{path}
		}
		h.warnIfError("failed to release a prepared build", h.cfg.Nix.SetRoots(name, kept...))
	}
	return ready
}

// buildMissingRunners tries once to get each wanted runner that is not ready. Each success is added to ready, and reported.
func (h *Host) buildMissingRunners(ctx context.Context, wanted map[string]*logv1.Preparation, ready map[string]string) {
	for uid, preparation := range wanted {
		if ready[uid] != "" {
			continue
		}

		root := preparedPrefix + uid
		request := nix.Request{UID: root, Name: uid, Want: preparation.Runner, Addresses: preparation.Addresses}
		runner, err := h.cfg.Nix.Build(ctx, request)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			h.warnIfError("failed to prepare a build", err)
			continue
		}
		if err := h.cfg.Nix.SetRoots(root, runner.StorePath); err != nil {
			h.warnIfError("failed to prepare a build", err)
			continue
		}

		ready[uid] = runner.StorePath
		h.reportPrepared(ready)
	}
}

// reportPrepared reports the prepared runners, unless the last report had the same ones.
func (h *Host) reportPrepared(ready map[string]string) {
	reported := h.preparations.ready
	if reported != nil && maps.Equal(reported, ready) {
		return
	}
	h.preparations.ready = maps.Clone(ready)

	prepared := []*logv1.Prepared{} // not nil, so that an empty list is a report too
	for _, uid := range slices.Sorted(maps.Keys(ready)) {
		prepared = append(prepared, &logv1.Prepared{Uid: uid, StorePath: ready[uid]})
	}
	h.sendObservation(vmm.Observed{Prepared: prepared})
}
