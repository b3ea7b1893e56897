package world

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// startKnock executes a Knock. The kernel of a machine answers whether or not its daemon runs.
func (d *Daemon) startKnock(a vmm.Action) {
	m := d.Machine
	d.RunLater(chance.Uniform(m.Rand, m.w.Rates.Latency, 2*m.w.Rates.Latency+time.Millisecond), func() {
		var heard []uint64
		for _, knock := range a.Knocks {
			if m.Hears(m.w.ByAddress(knock.Address)) {
				heard = append(heard, knock.NodeId)
			}
		}

		if len(heard) > 0 {
			m.w.CountEvent("MachineHeard")
			d.sendObservation(core.Observed{Heard: heard})
		}
	})
}

// Hears reports whether the kernel of another machine, which may be nil, would accept or refuse a connection now.
func (m *Machine) Hears(other *Machine) bool {
	if other == nil || !other.On || other.IsAsleep() {
		return false
	}

	net := m.w.Net
	cloggedUntil := max(net.Clog[Link{m.Index, other.Index}], net.Clog[Link{other.Index, m.Index}])
	return net.IsConnected(m.Index, other.Index) && cloggedUntil <= m.w.Now
}
