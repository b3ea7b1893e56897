package sim

import (
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/hosttest"
)

// judgeContract holds simulated hosts to the contract of the real runner (package vmm/hosttest).
// Reports must be consistent with the actions and with earlier reports.
type judgeContract struct {
	hosts map[*Machine]*hosttest.Contract
}

func (j *judgeContract) subscribe(w *env) {
	j.hosts = map[*Machine]*hosttest.Contract{}
	on(w, func(e DaemonStarted) { j.contractOf(e.Daemon.m).Begins() })
	on(w, func(e ActionOrdered) { j.contractOf(e.Daemon.m).Ordered(e.Action) })
	on(w, func(e HostObserved) { j.onObservation(w, e.Machine, e.Observed) })
	on(w, func(e MachineCloned) { delete(j.hosts, e.Clone) }) // its earlier reports were about other files
}

// onObservation checks a host's observation before the node gets it.
func (j *judgeContract) onObservation(w *env, m *Machine, o core.Observed) {
	w.checks["contract"]++
	for _, why := range j.contractOf(m).Observed(vmm.Observed(o)) {
		w.failRun("a host keeps its contract", "%s: %s", m.Name, why)
	}
}

func (j *judgeContract) contractOf(m *Machine) *hosttest.Contract {
	if j.hosts[m] == nil {
		j.hosts[m] = &hosttest.Contract{}
	}
	return j.hosts[m]
}
