package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A switch gives a running NixOS guest another system. It is a shortcut for a requested restart, so the VM restarts
// whenever the switch is not possible or fails.
//
// Invariant: before the guest is asked to activate a system, the cluster has recorded its runner, and the instance durably
// has its generation and a GC root for it. So no later start takes an older system to data that the new one has written.
//
// Suppose that web runs generation 3 on n1, and a deploy requests the switch to 4. The Switch action records 4, and the
// executor then asks the guest to activate it. If n1 loses power now, web boots with 4, there or on its standby. If
// only the daemon ends, the next one asks again. The guest activates a generation once, and answers whether it runs it.

// switchRetry is the delay before a Switch without effect is repeated.
const switchRetry = 5 * second

// switchesInstead reports whether the live instance is to activate the assigned spec, in place of a restart.
func (u *Unit) switchesInstead() bool {
	isRequested := u.Want.SwitchFrom != 0 && u.Want.SwitchFrom == u.Seen.SpecGeneration

	// A guest that boots, switches or is in emergency mode may never answer, and neither does a paused one.
	hasBooted := u.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTED
	return isRequested && hasBooted && !u.Want.Paused
}

// isSwitchDue reports whether a requested switch can begin.
func (u *Unit) isSwitchDue() bool {
	isRecorded := u.isBuilt() && u.Want.Runner != nil
	return u.switchesInstead() && isRecorded && u.isGuestRunning()
}

// planSwitch withdraws a replica, and issues the Switch. Most connections survive it, so they get only a short time.
func (u *Unit) planSwitch(now int64, c Context) *Action {
	if action, waits := u.whole.planWithdrawal(now, c, shortWithdrawal); waits {
		return action
	}
	if u.waitsUntil(now, u.switchRetryAt) {
		return nil
	}

	u.switchRetryAt = now + switchRetry
	return u.blockingAction(c, Switch)
}

// observeSwitch follows a switch of the live instance. u.Seen is still the previous report.
func (u *Unit) observeSwitch(now int64, r Report) {
	hasBegun := r.Instance == u.Seen.Instance && r.SpecGeneration != u.Seen.SpecGeneration
	if hasBegun {
		mark.Reach("nix: a guest begins a switch")

		// The checks of the earlier system don't count. Until the new one passes its own, clients prefer other replicas.
		u.whole.health = health{}
		u.whole.replica = u.whole.replica.forNextInstance()
		u.whole.replica.takesClients = true
	}
	if hasBegun || u.Seen.Switching {
		u.whole.health.bootingAt = now // the start period begins after the switch
	}

	// A guest that shuts down can't finish its switch, and boots the new system next.
	isStopping := u.stopDeadline != 0 || r.Shutdown
	if r.SwitchError != "" && u.Seen.SwitchError == "" && !isStopping {
		mark.Reach("nix: a VM restarts because its switch has failed")
		failure := &Exit{Reason: vocab.SwitchFailed, Message: r.SwitchError}
		u.status.lastFailure = u.asFailure(failure, r.Instance.Attempt)
	}
}
