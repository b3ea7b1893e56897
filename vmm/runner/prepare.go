package runner

import (
	"context"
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
	p := &h.preparations
	before := p.done
	if p.stop != nil {
		p.stop()
	}
	ctx, cancel := context.WithCancel(h.ctx)
	p.stop = cancel
	p.done = make(chan struct{})
	done := p.done
	h.workers.Go(func() {
		defer close(done)
		if before != nil {
			<-before
		}
		h.prepareRunners(ctx, list)
	})
}

func (h *Host) prepareRunners(ctx context.Context, list []*logv1.Preparation) {
	wanted := map[string]*logv1.Preparation{}
	for _, p := range list {
		if storage.CheckUID(p.GetUid()) == nil && p.GetRunner().GetStorePath() != "" {
			wanted[p.Uid] = p
		}
	}
	have := map[string]string{}
	for name, paths := range h.cfg.Nix.Roots() {
		uid, owned := strings.CutPrefix(name, preparedPrefix)
		if !owned {
			continue
		}
		path := wanted[uid].GetRunner().GetStorePath()
		if slices.Contains(paths, path) {
			have[uid] = path
			paths = []string{path}
		} else {
			paths = nil
		}
		h.warnIfError("failed to release a prepared build", h.cfg.Nix.SetRoots(name, paths...))
	}
	for {
		h.reportPrepared(have)
		missing := false
		for uid, p := range wanted {
			if have[uid] != "" {
				continue
			}
			r, err := h.cfg.Nix.Build(ctx, nix.Order{UID: preparedPrefix + uid, Name: uid, Want: p.Runner, Addresses: p.Addresses})
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				err = h.cfg.Nix.SetRoots(preparedPrefix+uid, r.StorePath)
			}
			if err != nil {
				h.warnIfError("failed to prepare a build", err)
				missing = true
				continue
			}
			have[uid] = r.StorePath
			h.reportPrepared(have)
		}
		if !missing {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(prepareRetry):
		}
	}
}

// reportPrepared reports the prepared runners, if they have changed.
func (h *Host) reportPrepared(have map[string]string) {
	p := &h.preparations
	same := p.ready != nil && len(p.ready) == len(have)
	all := []*logv1.Prepared{}
	ready := map[string]string{}
	for uid, path := range have {
		ready[uid] = path
		same = same && p.ready[uid] == path
		all = append(all, &logv1.Prepared{Uid: uid, StorePath: path})
	}
	if same {
		return
	}
	p.ready = ready
	slices.SortFunc(all, func(a, b *logv1.Prepared) int { return strings.Compare(a.Uid, b.Uid) })
	h.sendObservation(vmm.Observed{Prepared: all})
}

func (h *Host) warnIfError(what string, err error) {
	if err != nil {
		h.cfg.Log.Warn(what, "err", err)
	}
}
