package sim

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
)

// judgeQuiet checks that a converged cluster only renews leases and probes guests. The log doesn't
// grow, hosts order nothing else, and no message repeats a list that its receiver has.
//
// A VM that can't start is tried again from time to time, so one quiet period is enough.
type judgeQuiet struct {
	watching bool
	busyAt   int64
	who      *Machine
	what     string
	syncedAt map[*Machine]int64
}

const (
	// quietLimit is how long a converged cluster may stay busy.
	quietLimit = 3 * time.Minute
	// minRenewal is less than the shortest interval between renewals that the simulator sets.
	minRenewal = 500 * time.Millisecond
)

func (j *judgeQuiet) subscribe(w *env) {
	on(w, func(e NodeStepped) { j.onStep(w, e.Daemon.m, &e.Output) })
}

// awaitQuiet runs the world until each host has renewed its lease, and nothing else has happened.
func (j *judgeQuiet) awaitQuiet(w *env) {
	w.checks["quiet"]++
	*j = judgeQuiet{watching: true, busyAt: w.now, syncedAt: map[*Machine]int64{}}
	period := time.Duration(w.newest.meta.GetSettings().GetRenewMs())*time.Millisecond + 2*time.Second
	if !w.RunUntil(quietLimit, func() bool { return w.now-j.busyAt > int64(period) }) {
		w.failRun("a converged cluster is quiet", "%v after the cluster has converged, %s still %s", quietLimit, machineName(j.who), j.what)
	}
	j.watching = false
}

func (j *judgeQuiet) onStep(w *env, m *Machine, out *core.Output) {
	if !j.watching {
		return
	}
	if what := j.describeWork(w, m, out); what != "" {
		j.busyAt, j.who, j.what = w.now, m, what
	}
}

// describeWork returns what a step does beyond renewals and probes, or "".
func (j *judgeQuiet) describeWork(w *env, m *Machine, out *core.Output) string {
	if len(out.Applied) > 0 {
		return "applies entries"
	}
	for _, a := range out.Actions {
		if dir, ok := m.dirs.Get(a.Instance.UID); ok && dir.shim == nil && a.Verb == vmm.Rebind {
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
		if s == nil || !m.daemon.node.Status().Granted {
			continue
		}
		previous := j.syncedAt[m]
		if j.syncedAt[m] = w.now; len(s.Observations) > 0 || w.now-previous < int64(minRenewal) {
			return "sends more than renewals: " + s.String()
		}
	}
	return ""
}
