package runner

import (
	"context"
	"fmt"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// prefetchSecrets gets missing values in the background, so that a later start needs no server.
func (v *vm) prefetchSecrets(mounts []*blixardv1.SecretMount) {
	if len(mounts) > 0 && v.rec != nil {
		v.h.workers.Go(func() { _, _ = v.secrets.Get(v.h.ctx, mounts) }) // a start reports the error
	}
}

// deliverSecrets passes the secrets to a running guest in the background, once. A guest that has booted without them is ended.
func (v *vm) deliverSecrets() {
	if !v.alive || !v.rec.SecretsDue || v.stopDelivery != nil || !v.ready || v.paused {
		return
	}
	ctx, cancel := context.WithCancel(v.h.ctx)
	v.stopDelivery = cancel
	rec := *v.rec
	v.h.workers.Go(func() {
		err := v.sendSecrets(ctx, &rec)
		v.q.push(func() {
			if ctx.Err() != nil { // the instance has ended, or the next daemon repeats the delivery
				return
			}
			cancel()
			v.stopDelivery = nil
			switch {
			case err != nil && v.paused: // repeated after the pause
			case err != nil && !rec.Resumed && v.rec.HandedOver == 0 && v.killInstance(v.h.ctx, rec.Instance) == nil:
				_ = v.failStart(vocab.BootFailed, fmt.Errorf("the guest has not received its secrets: %w", err))
				v.sendReport()
			default:
				v.h.warnIfError("failed to pass secrets to a guest", err)
				v.rec.SecretsDue = false
				v.saveRecord()
				v.sendReport()
			}
		})
	})
}

func (v *vm) sendSecrets(ctx context.Context, rec *record) error {
	list, err := v.secrets.Get(ctx, rec.Secrets)
	if err != nil {
		return err
	}
	return v.h.agents.SetSecrets(ctx, v.paths.Run, list, !rec.mayLackAgent())
}

// mayLackAgent reports whether a guest needs secrets, and has not shown that it can take them. Such a VM does not count as running.
func (r *record) mayLackAgent() bool {
	return r.SecretsDue && !r.Resumed && r.Token == "" && r.Nix == nil
}
