package check

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm"
)

// quietChecker checks that a converged cluster only renews leases and probes guests. The log doesn't
// grow, hosts order nothing else, and no message repeats a list that its receiver has.
//
// A VM that can't start is tried again from time to time, so one quiet period is enough.
type quietChecker struct {
	watching bool
	busyAt   int64
	who      *world.Machine
	what     string
	syncedAt map[*world.Machine]int64
}

const (
	// quietLimit is how long a converged cluster may stay busy.
	quietLimit = 3 * time.Minute
	// minRenewal is less than the shortest interval between renewals that the simulator sets.
	minRenewal = 500 * time.Millisecond
)

func (ck *quietChecker) subscribe(w *env) {
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon.Machine, &e.Output) })
}

// awaitQuiet runs the world until each host has renewed its lease, and nothing else has happened.
func (ck *quietChecker) awaitQuiet(w *env) {
	w.checks["quiet"]++
	*ck = quietChecker{watching: true, busyAt: w.Now, syncedAt: map[*world.Machine]int64{}}
	period := time.Duration(w.Newest.Meta.GetSettings().GetRenewMs())*time.Millisecond + 2*time.Second
	if !w.RunUntil(quietLimit, func() bool { return w.Now-ck.busyAt > int64(period) }) {
		w.FailRun("a converged cluster is quiet", "%v after the cluster has converged, %s still %s", quietLimit, world.NameOf(ck.who), ck.what)
	}
	ck.watching = false
}

func (ck *quietChecker) onStep(w *env, m *world.Machine, out *core.Output) {
	if !ck.watching {
		return
	}
	if what := ck.describeWork(w, m, out); what != "" {
		ck.busyAt = w.Now
		ck.who = m
		ck.what = what
	}
}

// describeWork returns what a step does beyond renewals and probes, or "".
func (ck *quietChecker) describeWork(w *env, m *world.Machine, out *core.Output) string {
	if len(out.Applied) > 0 {
		return "applies entries"
	}
	for _, a := range out.Actions {
		if dir, ok := m.Dirs.Get(a.Instance.UID); ok && dir.Shim == nil && a.Verb == vmm.Rebind {
			continue // the lease of a guest that has survived its shim can't change, and the host keeps trying
		}
		if a.Verb != vmm.Extend && a.Verb != vmm.Probe {
			return "orders " + a.Verb.String()
		}
	}
	for _, msg := range out.Messages {
		if g := msg.Envelope.GetGrant(); len(g.GetAssignments())+len(g.GetPreparations())+len(g.GetVolumes())+len(g.GetSnapshots()) > 0 {
			return "sends lists: " + g.String()
		}
		s := msg.Envelope.GetSync()
		if s == nil || !m.Daemon.Node.Status().Granted {
			continue
		}
		previous := ck.syncedAt[m]
		ck.syncedAt[m] = w.Now
		if len(s.Observations) > 0 || w.Now-previous < int64(minRenewal) {
			return "sends more than renewals: " + s.String()
		}
	}
	return ""
}
