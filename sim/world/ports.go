package world

import (
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Another program may use a port that the flake of a starting VM forwards: during one start (PortBusy), or
// permanently (PortTaken). Healing doesn't release a port. The cluster has no record of such programs.

func forwardedPorts(spec *blixardv1.VMSpec) (ports []uint32) {
	for _, p := range spec.GetFlake().GetConfig().GetPorts() {
		ports = append(ports, p.HostPort)
	}
	return ports
}

// openPorts returns an error text if another program uses a port of a spec.
func (m *Machine) openPorts(spec *blixardv1.VMSpec) string {
	for _, port := range forwardedPorts(spec) {
		if _, taken := m.w.DrawFailpoint("PortTaken", m.Place(), m.w.Rates.PortTaken, 0, 0); taken {
			m.takenPorts = append(m.takenPorts, port)
			m.reportNetwork()
		}

		_, busy := m.w.DrawFailpoint("PortBusy", m.Place(), m.w.Rates.PortTaken, 0, 0)
		if busy || slices.Contains(m.takenPorts, port) {
			return fmt.Sprintf("port %d of its host is in use by another program", port)
		}
	}
	return ""
}

// HasTakenPort reports whether another program permanently uses a port that a spec forwards.
func (m *Machine) HasTakenPort(spec *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(forwardedPorts(spec), func(p uint32) bool { return slices.Contains(m.takenPorts, p) })
}
