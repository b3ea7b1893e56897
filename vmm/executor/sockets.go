package executor

import (
	"context"
	"errors"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// The router relays the IPv6 clients of a published port at which a program listens only for IPv4. This file asks the
// agents for those ports.

// The time between two looks at the sockets of a guest grows with its age, and is longest once it listens.
const (
	minSocketsInterval   = 200 * time.Millisecond
	maxSocketsInterval   = 5 * time.Second
	ageToSocketsInterval = 20
)

var errGuestIsBusy = errors.New("the guest can't answer now")

// watchSockets passes the sockets of the containers with published ports to the router, until ctx ends. It runs outside the queue.
func (v *vm) watchSockets(ctx context.Context) {
	begin := time.Now()
	for interval := minSocketsInterval; ; {
		if !ctxtime.Sleep(ctx, interval) {
			return
		}

		interval = maxSocketsInterval
		for container, state := range v.h.router.Publishers(v.uid) {
			if state != router.HasListener {
				interval = min(max(time.Since(begin)/ageToSocketsInterval, minSocketsInterval), maxSocketsInterval)
			}
			if v.q.call(ctx, errGuestIsBusy, v.checkGuestAnswers) == nil {
				_, _ = v.h.listSockets(ctx, v.uid, container) // the guest may boot, or have no agent
			}
		}
	}
}

func (v *vm) checkGuestAnswers() error {
	isRunning := v.alive && v.ready && !v.paused
	if !isRunning || v.sending != nil || v.resyncing {
		return errGuestIsBusy
	}
	return nil
}

// inspect executes a Probe with Inspect.
func (h *Host) inspect(action vmm.Action) vmm.Done {
	done := vmm.Done{Action: action.ID, UID: action.Instance.UID}
	sockets, err := h.listSockets(h.ctx, done.UID, action.Container)
	if err != nil {
		done.Err = err.Error()
		return done
	}
	done.Sockets = vmm.Sockets{Listening: sockets.Listening, Connections: sockets.Connections}
	return done
}

// listSockets returns the servers of a container, after the router has got them.
func (h *Host) listSockets(ctx context.Context, uid, container string) (agent.Sockets, error) {
	sockets, err := h.agents.ListSockets(ctx, h.paths.runOf(uid), container)
	if err != nil {
		return sockets, err
	}

	listeners := router.Listeners{netplan.TCP: sockets.TCP, netplan.UDP: sockets.UDP}
	h.warnIfError("failed to pass the ports of a guest to the router", h.router.SetListeners(uid, container, listeners))
	return sockets, nil
}
