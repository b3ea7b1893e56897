package check

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm"
)

// quietChecker checks that a converged cluster only renews leases and probes guests. The log doesn't
// grow, hosts issue no other action, and no message repeats a list that its receiver has.
//
// A VM that can't start is tried again from time to time, so one quiet period is enough.
type quietChecker struct {
	watching bool
	// The last step that was not quiet: its time, its machine and its description.
	busyAt int64
	who    *world.Machine
	what   string

	heartbeatAt map[*world.Machine]int64
}

const (
	// quietLimit is how long a converged cluster may stay busy.
	quietLimit = 3 * time.Minute
	// minRenewal is the least time between two heartbeats of a quiet host, unless the settings ask for more frequent renewals.
	minRenewal = 500 * time.Millisecond
)

func (ck *quietChecker) subscribe(w *env) {
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon.Machine, &e.Output) })
}

// awaitQuiet runs the world until each host has renewed its lease, and nothing else has happened.
func (ck *quietChecker) awaitQuiet(w *env) {
	w.checks["quiet"]++
	*ck = quietChecker{watching: true, busyAt: w.Now, heartbeatAt: map[*world.Machine]int64{}}

	period := time.Duration(w.Newest.Meta.GetSettings().GetRenewMs())*time.Millisecond + 2*time.Second
	isQuiet := func() bool { return w.Now-ck.busyAt > int64(period) }
	if !w.RunUntil(quietLimit, isQuiet) {
		w.FailRun("a converged cluster is quiet", "%v after the cluster has converged, %s still %s",
			quietLimit, world.NameOf(ck.who), ck.what)
	}
	ck.watching = false
}

func (ck *quietChecker) onStep(w *env, machine *world.Machine, out *core.Output) {
	if !ck.watching {
		return
	}
	if what := ck.describeWork(w, machine, out); what != "" {
		ck.busyAt = w.Now
		ck.who = machine
		ck.what = what
	}
}

// describeWork returns what a step does beyond renewals and probes, or "".
func (ck *quietChecker) describeWork(w *env, machine *world.Machine, out *core.Output) string {
	if len(out.Applied) > 0 {
		return "applies entries"
	}

	for _, action := range out.Actions {
		dir, hasDir := machine.Dirs.Get(action.Instance.UID)
		hasOrphan := hasDir && dir.Guest != nil && dir.Guest.Orphan
		if action.Verb == vmm.Rebind && w.Excuses(exemption.LeaseWithoutShim, hasOrphan) {
			continue
		}
		if action.Verb != vmm.Extend && action.Verb != vmm.Probe {
			return "issues " + action.Verb.String()
		}
	}

	for _, msg := range out.Messages {
		if grant := msg.Envelope.GetGrant(); hasLists(grant) {
			return "sends lists: " + grant.String()
		}

		heartbeat := msg.Envelope.GetHeartbeat()
		if heartbeat == nil || !machine.Daemon.Node.Status().Granted {
			continue
		}
		previous := ck.heartbeatAt[machine]
		ck.heartbeatAt[machine] = w.Now
		if len(heartbeat.Observations) > 0 || w.Now-previous < shortestRenewal(w) {
			return "sends more than renewals: " + heartbeat.String()
		}
	}
	return ""
}

// shortestRenewal returns the least real time between two renewals, in nanoseconds. A host's clock may be a fifth too fast.
func shortestRenewal(w *env) int64 {
	interval := int64(w.Newest.Meta.GetSettings().GetRenewMs()) * nanosPerMs
	return min(int64(minRenewal), interval*4/5)
}

// hasLists reports whether a Grant, which may be nil, has more than leases.
func hasLists(g *logv1.Grant) bool {
	return len(g.GetAssignments())+len(g.GetRoots())+len(g.GetVolumes())+len(g.GetSnapshots()) > 0
}
