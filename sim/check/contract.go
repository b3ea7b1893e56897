package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/executor/hosttest"
)

// contractChecker holds simulated hosts to the contract of the real executor (package vmm/executor/hosttest).
// Reports must be consistent with the actions and with earlier reports.
type contractChecker struct {
	hosts map[*world.Machine]*hosttest.Contract
}

func (ck *contractChecker) subscribe(w *env) {
	ck.hosts = map[*world.Machine]*hosttest.Contract{}
	generations := map[*world.Machine]uint64{}
	on(w, func(e world.DaemonStarted) {
		machine := e.Daemon.Machine
		if generations[machine] != machine.Generation { // a restore brings deleted VMs back
			generations[machine] = machine.Generation
			ck.hosts[machine] = nil
		}
		ck.contractOf(machine).Begins()
	})
	on(w, func(e world.StopperStarted) { ck.contractOf(e.Daemon.Machine).Begins() })
	on(w, func(e world.ActionIssued) { ck.contractOf(e.Daemon.Machine).Issued(e.Action) })
	on(w, func(e world.HostObserved) { ck.onObservation(w, e.Machine, e.Observed) })
	on(w, func(e world.MachineCloned) { delete(ck.hosts, e.Clone) }) // its earlier reports were about other files
}

// onObservation checks a host's observation before the node gets it.
func (ck *contractChecker) onObservation(w *env, m *world.Machine, o core.Observed) {
	w.checks["contract"]++
	for _, why := range ck.contractOf(m).Observed(vmm.Observed(o)) {
		// A violation names its VM by the uid, which may also be the start of another VM's or a volume's uid.
		words := strings.FieldsFunc(why, func(r rune) bool { return strings.ContainsRune(" @,:()", r) })
		isAboutDamagedVM := slices.ContainsFunc(words, func(word string) bool { return m.DamagedRecords[word] })
		if !w.Excuses(exemption.DamagedRecord, isAboutDamagedVM) {
			w.FailRun("a host keeps its contract", "%s: %s", m.Name, why)
		}
	}
}

func (ck *contractChecker) contractOf(m *world.Machine) *hosttest.Contract {
	if ck.hosts[m] == nil {
		ck.hosts[m] = &hosttest.Contract{}
	}
	return ck.hosts[m]
}
