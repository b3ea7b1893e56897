package ruleset

import (
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/blixard/blixard/proto/vocab"
)

// Program returns the program that manages a base chain, judging by the names of its table and chains.
func (c *Chain) Program() vocab.FirewallProgram {
	switch {
	case c.Table.Name == "firewalld":
		return vocab.Firewalld
	case !c.IsOfIptables():
		return vocab.Nftables
	case c.Table.hasRulesIn("ufw-before-forward"), c.Table.hasRulesIn("ufw6-before-forward"): // 'ufw disable' leaves them empty
		return vocab.Ufw
	}
	return vocab.Iptables
}

// IsOfIptables reports whether a base chain is one that iptables-nft shows.
func (c *Chain) IsOfIptables() bool {
	hasTable := c.Table.Family != nftables.TableFamilyINet && slices.Contains([]string{"filter", "mangle", "security"}, c.Table.Name)
	return hasTable && slices.Contains([]string{"INPUT", "FORWARD", "OUTPUT"}, c.Name)
}

// HasPolicyOfDocker reports whether a chain drops by default only because Docker has turned forwarding on.
//
// The kernel doesn't record who has set a policy. An owner who has closed INPUT or enabled ufw is taken to want
// FORWARD closed too, because a wrongly closed port is reported, and a wrongly opened one is not.
func (c *Chain) HasPolicyOfDocker() bool {
	if c.Name != "FORWARD" || c.Program() != vocab.Iptables || c.Table.chains["DOCKER"] == nil {
		return false
	}
	input := c.Table.chains["INPUT"]
	return input == nil || !input.isClosed()
}

// isClosed reports whether a chain has the policy drop, or a last rule that drops each new connection.
func (c *Chain) isClosed() bool {
	if c.DropsByDefault || len(c.Rules) == 0 {
		return c.DropsByDefault
	}
	anyPacket := &walk{Packet: Packet{IPv6: c.Table.Family == nftables.TableFamilyIPv6}, fates: map[visit]Fate{}}
	return anyPacket.rule(c.Table, c.Rules[len(c.Rules)-1]) == Dropped
}

func (t *Table) hasRulesIn(chain string) bool {
	return t.chains[chain] != nil && len(t.chains[chain].Rules) > 0
}

// FamilyName returns the family as nft writes it: ip, ip6 or inet.
func (t *Table) FamilyName() string {
	switch t.Family {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	}
	return "inet"
}

// LegacyFamilies returns those of "ip" and "ip6" in which iptables-legacy has a filter table. Read can't see its rules.
func LegacyFamilies() (families []string) {
	for _, family := range []string{"ip", "ip6"} {
		tables, _ := os.ReadFile("/proc/net/" + family + "_tables_names") // missing without the module
		if strings.Contains(string(tables), "filter") {
			families = append(families, family)
		}
	}
	return families
}
