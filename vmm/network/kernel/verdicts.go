package kernel

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/ruleset"
)

const (
	// maxUnsettledChecks is how long the inspector waits for rules that keep changing, in calls of Check.
	maxUnsettledChecks = 10
	// samplesOfRange is the number of ports that stand for a longer range.
	samplesOfRange = 16
)

// inspector finds out which published ports the firewall of the host's owner admits. It only reports: the kernel
// applies that firewall by itself.
type inspector struct {
	rules     *ruleset.Ruleset
	legacy    []string // ruleset.LegacyFamilies
	entrances []entrance

	// The values of firewall.foreignVersion for rules, and at the previous call.
	version, previousVersion uint64
	unsettledChecks          int

	report  *logv1.HostFirewall
	isStale bool // the report is older than its sources
}

// inspect returns HostNetwork.firewall. After an error, that is the previous result.
func (n *inspector) inspect(plan *netplan.Plan, version uint64, extent scope) (*logv1.HostFirewall, error) {
	if extent == withRepair || n.report == nil {
		if err := n.readHost(); err != nil {
			return n.report, err
		}
	}
	if err := n.readRules(version); err != nil {
		return n.report, err
	}

	if n.isStale {
		n.isStale = false
		n.report = &logv1.HostFirewall{Filters: n.filters()}
		if n.report.Filters {
			for _, published := range plan.PublishedRanges() {
				n.report.Ports = append(n.report.Ports, n.judgeRange(plan, published))
			}
		}
	}
	return n.report, nil
}

func (n *inspector) setLegacy(families []string) {
	if !slices.Equal(families, n.legacy) {
		n.legacy = families
		n.isStale = true
	}
}

func (n *inspector) readHost() error {
	entrances, err := listEntrances()
	if err != nil {
		return err
	}

	if !slices.Equal(entrances, n.entrances) {
		n.entrances = entrances
		n.isStale = true
	}
	return nil
}

// readRules reads rules that have changed. It waits until they have settled, because a reload of ufw has many steps,
// and a report about one of them could move a floating address.
func (n *inspector) readRules(version uint64) error {
	isSettled := version == n.previousVersion
	n.previousVersion = version
	if n.rules != nil {
		if version == n.version {
			return nil
		}
		if !isSettled && n.unsettledChecks < maxUnsettledChecks {
			n.unsettledChecks++
			return nil
		}
	}

	rules, err := ruleset.Read(table.Name)
	if err != nil {
		return err
	}
	n.rules = rules
	n.version = version
	n.unsettledChecks = 0
	n.isStale = true
	return nil
}

// filters reports whether the firewall may keep a stranger from any published port.
func (n *inspector) filters() bool {
	return len(n.legacy) > 0 || slices.ContainsFunc(n.entrances, func(e entrance) bool {
		p := e.packetToGuest()
		p.FromStranger = true
		fate, _ := n.rules.Predict(p)
		return fate != ruleset.Passes
	})
}

func (n *inspector) judgeRange(plan *netplan.Plan, published netplan.PublishedRange) *logv1.PortVerdict {
	verdict := &logv1.PortVerdict{Ports: published.Ports}
	access := map[*family]logv1.PortAccess{}
	for _, forward := range published.Forwards {
		entrances := slices.DeleteFunc(slices.Clone(n.entrances), func(e entrance) bool { return !e.offers(forward.Listen, plan) })
		if len(entrances) == 0 {
			continue
		}
		f := familyOf(forward.Listen)
		for _, port := range samplePorts(forward.Ports) {
			access[f] = max(access[f], n.judgePort(verdict, entrances, forward, port))
		}
	}

	verdict.Access = max(access[ip], access[ip6], logv1.PortAccess_PORT_ACCESS_OPEN)
	hasBothFamilies := len(access) == len(families)
	switch {
	case hasBothFamilies && access[ip] > access[ip6]:
		verdict.IpVersion = 4
	case hasBothFamilies && access[ip6] > access[ip]:
		verdict.IpVersion = 6
	}
	return verdict
}

// samplePorts returns all ports of a short range, and evenly spread ones of a long range, with its first and last.
func samplePorts(r netplan.Ports) (ports []uint16) {
	for i := range samplesOfRange {
		ports = append(ports, r.First+uint16(int(r.Last-r.First)*i/(samplesOfRange-1)))
	}
	return slices.Compact(ports)
}

// judgePort returns the access to one port in one family, and adds its closed subnets and its chains to verdict.
func (n *inspector) judgePort(verdict *logv1.PortVerdict, entrances []entrance, forward netplan.Forward, port uint16) logv1.PortAccess {
	access := logv1.PortAccess_PORT_ACCESS_OPEN
	familyName := map[*family]string{ip: "ip", ip6: "ip6"}[familyOf(forward.Listen)]
	if slices.Contains(n.legacy, familyName) {
		access = logv1.PortAccess_PORT_ACCESS_UNKNOWN
		addChain(verdict, &logv1.FirewallChain{Program: string(vocab.IptablesLegacy), Family: familyName, Table: "filter", Name: "FORWARD", ByRule: true})
	}

	for _, e := range mainEntrances(entrances) {
		p := e.packetTo(forward, port)
		p.FromStranger = true
		fate, obstacles := n.rules.Predict(p)
		switch fate {
		case ruleset.Dropped:
			access = logv1.PortAccess_PORT_ACCESS_LIMITED
		case ruleset.Passes | ruleset.Dropped:
			access = max(access, logv1.PortAccess_PORT_ACCESS_UNKNOWN)
		}
		for _, o := range obstacles {
			addChain(verdict, describeObstacle(o))
		}
	}

	// The port is blocked only if no client passes at any interface.
	isBlocked := true
	for _, e := range entrances {
		subnet := e.address.Masked().String()
		if fate, _ := n.rules.Predict(e.packetTo(forward, port)); fate != ruleset.Dropped {
			isBlocked = false
		} else if !e.address.IsSingleIP() && !slices.Contains(verdict.ClosedSubnets, subnet) {
			verdict.ClosedSubnets = append(verdict.ClosedSubnets, subnet)
		}
	}
	if isBlocked {
		return logv1.PortAccess_PORT_ACCESS_BLOCKED
	}
	return access
}

func describeObstacle(o ruleset.Obstacle) *logv1.FirewallChain {
	return &logv1.FirewallChain{
		Program: string(o.Chain.Program()),
		Family:  o.Chain.Table.FamilyName(),
		Table:   o.Chain.Table.Name,
		Name:    o.Chain.Name,
		ByRule:  o.ByRule,
	}
}

func addChain(verdict *logv1.PortVerdict, chain *logv1.FirewallChain) {
	if !slices.ContainsFunc(verdict.Chains, func(other *logv1.FirewallChain) bool { return logv1.Equal(other, chain) }) {
		verdict.Chains = append(verdict.Chains, chain)
	}
}
