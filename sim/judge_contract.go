package sim

import (
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
)

// judgeContract holds simulated hosts to the contract of the real runner (package vmm/hosttest).
// Reports must be consistent with the actions and with earlier reports.
type judgeContract struct{}

func (judgeContract) onDaemonStart(m *Machine) { m.contract.Begins() }

// onAction records an action before the host gets it.
func (judgeContract) onAction(m *Machine, a vmm.Action) { m.contract.Ordered(a) }

// onObservation checks a host's observation before the node gets it.
func (judgeContract) onObservation(w *World, m *Machine, o core.Observed) {
	w.judges.judged["contract"]++
	for _, why := range m.contract.Observed(vmm.Observed(o)) {
		w.failRun("a host keeps its contract", "%s: %s", m.Name, why)
	}
}
