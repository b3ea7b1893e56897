package ruleset

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Ruleset has the filter chains for IPv4 and IPv6. Only one goroutine may use it at a time.
type Ruleset struct {
	// Chains are the base chains, by ascending priority.
	Chains []*Chain
}

// Table is a table that has a filter chain.
type Table struct {
	Family nftables.TableFamily
	Name   string
	chains map[string]*Chain
	sets   map[string]*set // read at their first use, because lists of banned clients are long
}

// Chain is a chain with its rules. Only a base chain has a hook and a policy.
type Chain struct {
	Table *Table
	Name  string
	// Hook is a value such as unix.NF_INET_FORWARD.
	Hook           uint32
	DropsByDefault bool
	Rules          []Rule
	priority       int32
}

// Rule is a rule of a chain.
type Rule struct {
	Handle      uint64
	Comment     string
	expressions []expression
}

// expression is one instruction of a rule, with the attributes of linux/netfilter/nf_tables.h.
type expression struct {
	name string
	attributes
}

// The verdicts of linux/netfilter.h. Package unix has those that only nftables has.
const (
	verdictDrop   = 0
	verdictAccept = 1
)

// Read returns the rules of this network namespace, without the tables that have the name except. It needs
// CAP_NET_ADMIN. The result may mix two versions of rules that change meanwhile.
func Read(except string) (*Ruleset, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, fmt.Errorf("read the firewall: %w", err)
	}
	defer conn.Close()

	r := &Ruleset{}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		if err := r.readFamily(conn, family, except); err != nil {
			return nil, fmt.Errorf("read the firewall: %w", err)
		}
	}
	slices.SortStableFunc(r.Chains, func(a, b *Chain) int { return cmp.Compare(a.priority, b.priority) })
	return r, nil
}

func (r *Ruleset) readFamily(conn *netlink.Conn, family nftables.TableFamily, except string) error {
	tables, err := dump(conn, unix.NFT_MSG_GETTABLE, family)
	if err != nil {
		return err
	}
	chains, err := dump(conn, unix.NFT_MSG_GETCHAIN, family)
	if err != nil {
		return err
	}

	for _, listed := range tables {
		table := &Table{Family: family, Name: listed.text(unix.NFTA_TABLE_NAME), chains: map[string]*Chain{}, sets: map[string]*set{}}
		isDormant := listed.number(unix.NFTA_TABLE_FLAGS)&unix.NFT_TABLE_F_DORMANT != 0
		if isDormant || table.Name == except {
			continue
		}

		filters := table.addChains(chains)
		if len(filters) == 0 {
			continue
		}
		if err := table.readRules(conn); err != nil {
			return err
		}
		r.Chains = append(r.Chains, filters...)
	}
	return nil
}

// addChains adds those chains of a family that belong to the table, and returns the base chains that filter.
func (t *Table) addChains(all []attributes) (filters []*Chain) {
	for _, listed := range all {
		if listed.text(unix.NFTA_CHAIN_TABLE) != t.Name {
			continue
		}

		chain := &Chain{Table: t, Name: listed.text(unix.NFTA_CHAIN_NAME)}
		t.chains[chain.Name] = chain
		if listed.text(unix.NFTA_CHAIN_TYPE) == "filter" {
			hook := listed.nested(unix.NFTA_CHAIN_HOOK)
			chain.Hook = hook.number(unix.NFTA_HOOK_HOOKNUM)
			chain.priority = int32(hook.number(unix.NFTA_HOOK_PRIORITY))
			chain.DropsByDefault = listed.number(unix.NFTA_CHAIN_POLICY) == verdictDrop
			filters = append(filters, chain)
		}
	}
	return filters
}

func (t *Table) readRules(conn *netlink.Conn) error {
	rules, err := dump(conn, unix.NFT_MSG_GETRULE, t.Family, textAttribute(unix.NFTA_RULE_TABLE, t.Name))
	for _, listed := range rules {
		if chain := t.chains[listed.text(unix.NFTA_RULE_CHAIN)]; chain != nil {
			chain.Rules = append(chain.Rules, parseRule(listed))
		}
	}
	return err
}

func parseRule(listed attributes) Rule {
	rule := Rule{Handle: binary.BigEndian.Uint64(listed.bytes(unix.NFTA_RULE_HANDLE))}
	rule.Comment, _ = userdata.GetString(listed.bytes(unix.NFTA_RULE_USERDATA), userdata.TypeComment)

	for _, item := range listed.list(unix.NFTA_RULE_EXPRESSIONS) {
		e := expression{item.text(unix.NFTA_EXPR_NAME), item.nested(unix.NFTA_EXPR_DATA)}
		if e.name == "match" && e.text(unix.NFTA_MATCH_NAME) == "comment" { // as iptables-restore writes it
			rule.Comment = e.text(unix.NFTA_MATCH_INFO)
		} else {
			rule.expressions = append(rule.expressions, e)
		}
	}
	return rule
}
