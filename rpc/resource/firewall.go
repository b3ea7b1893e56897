package resource

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// maxFirewalls is the number of hosts that one call of CheckFirewalls covers.
const maxFirewalls = 64

// Firewalls returns the response of CheckFirewalls. The node of the request must exist, if it names one.
func Firewalls(view *cluster.State, req *blixardv1.CheckFirewallsRequest) *blixardv1.CheckFirewallsResponse {
	resp := &blixardv1.CheckFirewallsResponse{}
	hosts := []*logv1.Node{view.NodeByName(req.Node)}
	if req.Node == "" {
		hosts, resp.Incomplete = filteringHosts(view)
	}

	for _, ports := range rangesToCheck(view, req.Vms, hosts) {
		findings := firewallFindings(hosts, ports)
		if len(findings) > 0 && req.Node == "" {
			findings[len(findings)-1].Message += stillOpenClause(view, ports)
		}
		resp.Findings = append(resp.Findings, findings...)
	}
	return resp
}

// stillOpenClause names those of the first nodes that admit a range, so that nobody takes it for closed everywhere.
func stillOpenClause(view *cluster.State, ports *blixardv1.PortForward) string {
	var names []string
	seen := 0
	for node := range view.Nodes {
		seen++
		if seen > maxFirewalls {
			break
		}
		hasRoot := node.Host.GetNetwork().GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT
		if hasRoot && !node.Lost && network.VerdictOf(node, ports).GetAccess() == logv1.PortAccess_PORT_ACCESS_OPEN {
			names = append(names, node.Name)
		}
	}

	if len(names) == 0 || ports.Address != "" { // other hosts don't have that address
		return ""
	}
	return "; clients are still admitted through " + strings.Join(names, ", ")
}

func filteringHosts(view *cluster.State) (hosts []*logv1.Node, hasMore bool) {
	for id := range view.Addresses().FilteringHosts() {
		if len(hosts) == maxFirewalls {
			return hosts, true
		}
		if host := view.Node(id); nodePhase(host) == blixardv1.NodePhase_NODE_PHASE_READY {
			hosts = append(hosts, host)
		}
	}
	return hosts, false
}

// rangesToCheck returns the distinct ranges of some VMs, or without VMs those that the hosts have checked, by host port.
func rangesToCheck(view *cluster.State, vms []string, hosts []*logv1.Node) (list []*blixardv1.PortForward) {
	for _, name := range vms {
		vm, _ := bootspec.SplitName(name)
		list = append(list, network.PublicPorts(view.VM(vm))...)
	}
	if len(vms) == 0 {
		for _, host := range hosts {
			list = append(list, Each(host.Host.GetNetwork().GetFirewall().GetPorts(), (*logv1.PortVerdict).GetPorts)...)
		}
	}

	compare := func(a, b *blixardv1.PortForward) int {
		return cmp.Or(
			cmp.Compare(a.HostPort, b.HostPort),
			cmp.Compare(a.Protocol, b.Protocol),
			cmp.Compare(a.Address, b.Address),
			cmp.Compare(a.GuestPort, b.GuestPort),
			cmp.Compare(a.Count, b.Count),
		)
	}
	slices.SortFunc(list, compare)
	return slices.CompactFunc(list, func(a, b *blixardv1.PortForward) bool { return compare(a, b) == 0 })
}

// firewallResult is a finding without its hosts. The format of the message has a place for their names.
type firewallResult struct {
	reason          vocab.FirewallReason
	format, command string
}

// firewallFindings returns a finding for each group of hosts that treat a range alike, unless they admit it.
func firewallFindings(hosts []*logv1.Node, ports *blixardv1.PortForward) (list []*blixardv1.FirewallFinding) {
	groups := map[firewallResult]*blixardv1.FirewallFinding{}
	for _, host := range hosts {
		verdict := network.VerdictOf(host, ports)
		if verdict.GetAccess() == logv1.PortAccess_PORT_ACCESS_OPEN {
			continue
		}

		result := describeVerdict(host, ports, verdict)
		if groups[result] == nil {
			groups[result] = &blixardv1.FirewallFinding{Ports: ports, Reason: string(result.reason), Command: result.command}
			list = append(list, groups[result])
		}
		groups[result].Nodes = append(groups[result].Nodes, host.Name)
	}

	for result, finding := range groups { // any order: each has its own finding
		finding.Message = fmt.Sprintf(result.format, strings.Join(finding.Nodes, ", "))
	}
	return list
}

// describeVerdict describes a verdict that is not OPEN, or nil.
func describeVerdict(host *logv1.Node, ports *blixardv1.PortForward, verdict *logv1.PortVerdict) firewallResult {
	what := "port " + vmspec.FormatPorts(vmspec.HostPorts(ports))
	if ports.Count > 1 {
		what = "ports in " + vmspec.FormatPorts(vmspec.HostPorts(ports))
	}
	if ports.Address != "" {
		what += " at " + ports.Address
	}
	if version := verdict.GetIpVersion(); version != 0 {
		what += fmt.Sprint(" for IPv", version)
	}

	cannotTell := "Blixard can't tell whether the firewall of %s admits " + what
	checked := host.Host.GetNetwork().GetFirewall().GetPorts()
	isBeyondList := len(checked) == netplan.MaxPublishedRanges && ports.HostPort >= checked[len(checked)-1].Ports.HostPort
	switch {
	case verdict == nil && isBeyondList:
		return firewallResult{vocab.FirewallUnknown, fmt.Sprintf("%s, because hosts check only %d ranges", cannotTell, len(checked)), ""}
	case verdict == nil:
		return firewallResult{vocab.FirewallPending, "the firewall of %s has not been checked for " + what + " yet", ""}
	case verdict.Access == logv1.PortAccess_PORT_ACCESS_BLOCKED:
		return firewallResult{vocab.FirewallBlocked, "the firewall of %s blocks " + what, openingCommand(verdict)}
	case verdict.Access == logv1.PortAccess_PORT_ACCESS_LIMITED:
		return firewallResult{vocab.FirewallLimited, "the firewall of %s limits " + what + " to the clients that its rules name", openingCommand(verdict)}
	}
	return firewallResult{vocab.FirewallUnknown, cannotTell, openingCommand(verdict)}
}

// openingCommand returns the shell command that admits all clients to the ports of a verdict, or "" if there is none.
// The command has no single quotes.
func openingCommand(verdict *logv1.PortVerdict) string {
	var commands []string
	for _, chain := range verdict.Chains {
		command := commandForChain(chain, verdict.Ports)
		if command == "" {
			return ""
		}
		if !slices.Contains(commands, command) { // ufw changes both families
			commands = append(commands, command)
		}
	}
	return strings.Join(commands, " && ")
}

// commandForChain returns a rule for Blixard's interfaces only, so that it opens nothing else that the host routes.
// Forward rules see a packet after its translation. Conntrack still has the host's port, but ufw can't match that.
//
// The rule comes last if that is enough, so that the owner's bans still apply. A rule that drops the clients may drop the replies too.
func commandForChain(chain *logv1.FirewallChain, ports *blixardv1.PortForward) string {
	protocol := "tcp"
	if ports.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		protocol = "udp"
	}
	span := func(first uint32, separator string) string {
		if ports.Count <= 1 {
			return fmt.Sprint(first)
		}
		return fmt.Sprint(first, separator, first+ports.Count-1)
	}

	switch vocab.FirewallProgram(chain.Program) {
	case vocab.Ufw:
		verb := "allow"
		if chain.ByRule {
			verb = "prepend allow"
		}
		return fmt.Sprintf("sudo ufw route %s out on blx+ to any port %s proto %s", verb, span(ports.GuestPort, ":"), protocol)

	case vocab.Iptables, vocab.IptablesLegacy:
		program := chain.Program
		if chain.Family == "ip6" {
			program = strings.Replace(program, "ip", "ip6", 1)
		}
		if chain.Table != "filter" {
			program += " -t " + chain.Table
		}
		rule := fmt.Sprintf("-p %s -m conntrack --ctorigdstport %s", protocol, span(ports.HostPort, ":"))
		if chain.ByRule {
			replies := fmt.Sprintf("-p %s -m conntrack --ctorigdstport %s --ctdir REPLY", protocol, span(ports.HostPort, ":"))
			return fmt.Sprintf("sudo %s -I FORWARD -o blx+ %s -j ACCEPT && sudo %[1]s -I FORWARD -i blx+ %[3]s -j ACCEPT", program, rule, replies)
		}
		return fmt.Sprintf("sudo %s -A FORWARD -o blx+ %s -j ACCEPT", program, rule)

	case vocab.Nftables:
		place := chain.Family + " " + chain.Table + " " + chain.Name
		rule := fmt.Sprintf("meta l4proto %s ct original proto-dst %s accept", protocol, span(ports.HostPort, "-"))
		if chain.ByRule {
			return fmt.Sprintf(`sudo nft insert rule %s oifname "blx*" %s && sudo nft insert rule %[1]s iifname "blx*" ct direction reply %[2]s`, place, rule)
		}
		return fmt.Sprintf(`sudo nft add rule %s oifname "blx*" %s`, place, rule)
	}
	return "" // firewalld accepts translated packets before any rule that its commands can add
}
