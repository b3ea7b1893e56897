package executor

import (
	"context"
	"fmt"
	"time"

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
	if !v.alive || !v.isGuestRunning() {
		return
	}
	if !v.rec.SecretsDue || v.stopDelivery != nil {
		return
	}

	ctx, cancel := context.WithCancel(v.h.ctx)
	v.stopDelivery = cancel
	rec := *v.rec // a copy, because the delivery runs outside of the queue
	begin := time.Now()
	v.h.workers.Go(func() {
		err := v.sendSecrets(ctx, &rec)
		v.q.push(func() {
			if ctx.Err() != nil { // the instance has ended, or the next daemon repeats the delivery
				return
			}
			cancel()
			v.finishDelivery(&rec, begin, err)
		})
	})
}

// finishDelivery handles the result of sendSecrets. rec is the record from the beginning of the delivery.
func (v *vm) finishDelivery(rec *record, begin time.Time, err error) {
	v.stopDelivery = nil
	if err != nil && v.paused {
		return // the delivery is repeated after the pause
	}
	if err != nil && v.suspension.overlaps(begin) {
		v.deliverSecrets() // or after the thaw
		return
	}

	hasBootedHere := !rec.Resumed && v.rec.HandedOver == 0
	if err != nil && hasBootedHere {
		if killErr := v.killInstance(v.h.ctx, rec.Instance); killErr == nil {
			_ = v.failStart(vocab.BootFailed, fmt.Errorf("the guest has not received its secrets: %w", err)) // the report has the error
			v.sendReport()
			return
		}
	}

	v.h.warnIfError("failed to pass secrets to a guest", err)
	v.rec.SecretsDue = false
	v.saveRecord()
	v.sendReport()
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
	// A container, which has a token, always has an agent. startCommand has checked that of a Nix VM.
	hasAgent := r.Token != "" || r.Nix != nil
	return r.SecretsDue && !r.Resumed && !hasAgent
}
