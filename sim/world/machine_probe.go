package world

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// startMachineProbe executes a ProbeMachines action. The kernel of a machine answers whether or not its daemon runs.
func (d *Daemon) startMachineProbe(a vmm.Action) {
	m := d.Machine
	d.RunLater(chance.Uniform(m.Rand, m.w.Rates.Latency, 2*m.w.Rates.Latency+time.Millisecond), func() {
		var reachable []uint64
		for _, probe := range a.MachineProbes {
			if m.ProbeSucceeds(m.w.ByAddress(probe.Address)) {
				reachable = append(reachable, probe.NodeId)
			}
		}

		if len(reachable) > 0 {
			m.w.CountEvent("MachineReachable")
			d.sendObservation(core.Observed{Reachable: reachable})
		}
	})
}

// ProbeSucceeds reports whether the kernel of another machine, which may be nil, would accept or refuse a connection now.
func (m *Machine) ProbeSucceeds(other *Machine) bool {
	if other == nil || !other.On || other.IsAsleep() {
		return false
	}

	net := m.w.Net
	cloggedUntil := max(net.Clog[Link{m.Index, other.Index}], net.Clog[Link{other.Index, m.Index}])
	return net.IsConnected(m.Index, other.Index) && cloggedUntil <= m.w.Now
}
