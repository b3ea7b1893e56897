package kernel

import (
	"bytes"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
)

// A packet must pass every table, so no rule of Blixard's table can lift the policy of another one. Docker sets
// the policy of FORWARD to drop, and so do ufw and most hand-written firewalls for FORWARD and INPUT. Such a
// chain gets rules at its end that leave Blixard's interfaces to Blixard's table. The chain's own rules still come first.
//
// The rules use only what iptables-nft can show, because it refuses to work on a table with other expressions.

var ownComment = userdata.AppendString(nil, userdata.TypeComment, "added by Blixard")

// exceptions returns the conditions that a chain of another program must accept.
func exceptions(c *nftables.Chain) []term {
	ipFamilies := []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	if c.Table.Name == table.Name || !slices.Contains(ipFamilies, c.Table.Family) {
		return nil
	}
	if c.Hooknum == nil || c.Type != nftables.ChainTypeFilter {
		return nil
	}

	switch *c.Hooknum {
	case *nftables.ChainHookInput:
		return []term{fromInside}
	case *nftables.ChainHookForward:
		return []term{fromInside, toInside}
	case *nftables.ChainHookOutput:
		return []term{toInside}
	}
	return nil
}

// openForeignChains adds the exceptions that chains with the policy drop lack.
func openForeignChains(conn *nftables.Conn) error {
	chains, err := conn.ListChains()
	if err != nil {
		return err
	}

	for _, c := range chains {
		dropsByDefault := c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
		if exceptions(c) == nil || !dropsByDefault {
			continue
		}

		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return err
		}
		for _, condition := range exceptions(c) {
			isDecided := slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return decides(r, condition) })
			if isDecided {
				continue
			}
			conn.AddRule(&nftables.Rule{
				Table:    c.Table,
				Chain:    c,
				Exprs:    slices.Concat(condition, term{&expr.Counter{}}, accept),
				UserData: ownComment,
			})
		}
	}
	return nil
}

// decides reports whether a rule has a verdict for exactly the packets of a condition. A saved and restored
// rule has a counter, and may have its comment as a match.
func decides(r *nftables.Rule, condition term) bool {
	rest := slices.DeleteFunc(slices.Clone(r.Exprs), func(e expr.Any) bool {
		match, isMatch := e.(*expr.Match)
		isComment := isMatch && match.Name == "comment"
		_, isCounter := e.(*expr.Counter)
		return isCounter || isComment
	})
	if len(rest) != len(condition)+1 { // the last expression is the verdict
		return false
	}
	return reflect.DeepEqual(term(rest[:len(condition)]), condition)
}

// restoreForeignChains deletes the rules that openForeignChains has added.
func restoreForeignChains(conn *nftables.Conn) error {
	chains, err := conn.ListChains()
	if err != nil {
		return err
	}

	for _, c := range chains {
		if exceptions(c) == nil {
			continue
		}

		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return err
		}
		for _, r := range rules {
			if !bytes.Equal(r.UserData, ownComment) {
				continue
			}
			if err := conn.DelRule(r); err != nil {
				return err
			}
		}
	}
	return nil
}
