package world

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// ClaimedAddress belongs to a server outside the cluster. Root on a machine may add it to an interface.
const ClaimedAddress = "198.51.100.10/32"

// Firewall is the set of published ports that the owner of a machine blocks: "odd", "even", "all", or "" for none.
type Firewall string

func (f Firewall) blocks(port uint32) bool {
	if port%2 == 0 {
		return f == "even" || f == "all"
	}
	return f == "odd" || f == "all"
}

// firewallReport returns HostNetwork.firewall. The machine must have a table.
func (m *Machine) firewallReport() *logv1.HostFirewall {
	if m.IsRootless() {
		return nil
	}
	if m.Firewall == "" {
		return &logv1.HostFirewall{}
	}

	report := &logv1.HostFirewall{Filters: true}
	for _, published := range m.Table.Plan.PublishedRanges() {
		verdict := &logv1.PortVerdict{Ports: published.Ports, Access: logv1.PortAccess_PORT_ACCESS_OPEN}
		if m.Firewall.blocks(published.Ports.HostPort) {
			verdict.Access = logv1.PortAccess_PORT_ACCESS_BLOCKED
			verdict.ClosedSubnets = []string{LAN}
			verdict.IpVersion = 4
			verdict.Chains = []*logv1.FirewallChain{{
				Program: string(vocab.Ufw),
				Family:  "ip",
				Table:   "filter",
				Name:    "FORWARD",
				ByRule:  true,
			}}
		}
		report.Ports = append(report.Ports, verdict)
	}
	return report
}
