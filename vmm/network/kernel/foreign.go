package kernel

import (
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/ruleset"
)

// A packet must pass every table, so no rule of Blixard's table can lift the policy of another one. Docker sets
// the policy of FORWARD to drop, and so do ufw and most hand-written firewalls for FORWARD and INPUT. Such a
// chain gets rules at its end that leave the connections of guests to Blixard's table. The chain's own rules come first.
//
// No such rule admits a client from outside, because that is for the owner of the host to decide. Only the policy
// that Docker has set is lifted for these clients too.

// ownComment begins the comments of Blixard's rules. A comment identifies its rule, also after a save and a restore.
const ownComment = "added by Blixard"

// exception is a rule that accepts packets in a chain of another program.
type exception struct {
	purpose   string
	condition term
}

func (e exception) comment() string { return ownComment + ": " + e.purpose }

// exceptions returns the rules with which a base chain of another program must end.
func exceptions(c *ruleset.Chain) []exception {
	if !c.DropsByDefault {
		return nil
	}

	fromVMs := exception{"from VMs", fromInside}
	toVMs := exception{"to VMs", toInside}
	switch {
	case c.Hook == unix.NF_INET_LOCAL_IN:
		return []exception{fromVMs}
	case c.Hook == unix.NF_INET_LOCAL_OUT:
		return []exception{toVMs}
	case c.Hook != unix.NF_INET_FORWARD:
		return nil
	case c.HasPolicyOfDocker():
		return []exception{fromVMs, toVMs}
	}

	reply := isReply
	related := isRelated
	if c.IsOfIptables() { // iptables-nft refuses to work on a table with the expression ct
		reply = iptablesConntrack(xt.ConntrackDirection, xt.ConntrackDirection, 0)
		related = iptablesConntrack(xt.ConntrackState, 0, uint16(expr.CtStateBitRELATED))
	}
	return []exception{
		fromVMs,
		{"replies to VMs", slices.Concat(toInside, reply)},
		{"ICMP errors to VMs", slices.Concat(toInside, related)},
	}
}

// iptablesConntrack returns the match '-m conntrack'. The inverted direction is that of replies.
func iptablesConntrack(conditions, inverted xt.ConntrackFlags, states uint16) term {
	info := &xt.ConntrackMtinfo3{}
	info.MatchFlags = uint16(conditions)
	info.InvertFlags = uint16(inverted)
	info.StateMask = states
	return term{&expr.Match{Name: "conntrack", Rev: 3, Info: info}}
}

// openForeignChains makes each chain of another program end with its exceptions.
func openForeignChains(conn *nftables.Conn) error { return setExceptions(conn, exceptions) }

// restoreForeignChains deletes the rules that openForeignChains has added.
func restoreForeignChains(conn *nftables.Conn) error {
	return setExceptions(conn, func(*ruleset.Chain) []exception { return nil })
}

func setExceptions(conn *nftables.Conn, wanted func(*ruleset.Chain) []exception) error {
	rules, err := ruleset.Read(table.Name)
	if err != nil {
		return err
	}
	for _, c := range rules.Chains {
		if err := queueExceptions(conn, c, wanted(c)); err != nil {
			return err
		}
	}
	return nil
}

// queueExceptions replaces Blixard's rules in a chain, unless they are the wanted ones and no other rule follows them.
func queueExceptions(conn *nftables.Conn, c *ruleset.Chain, wanted []exception) error {
	isOwn := func(r ruleset.Rule) bool { return strings.HasPrefix(r.Comment, ownComment) }
	var tail []ruleset.Rule
	if first := slices.IndexFunc(c.Rules, isOwn); first >= 0 {
		tail = c.Rules[first:]
	}
	if slices.EqualFunc(tail, wanted, func(r ruleset.Rule, e exception) bool { return r.Comment == e.comment() }) {
		return nil
	}

	target := &nftables.Chain{Name: c.Name, Table: &nftables.Table{Family: c.Table.Family, Name: c.Table.Name}}
	for _, r := range tail {
		if !isOwn(r) {
			continue
		}
		if err := conn.DelRule(&nftables.Rule{Table: target.Table, Chain: target, Handle: r.Handle}); err != nil {
			return err
		}
	}

	for _, e := range wanted {
		conn.AddRule(&nftables.Rule{
			Table:    target.Table,
			Chain:    target,
			Exprs:    slices.Concat(e.condition, term{&expr.Counter{}}, accept),
			UserData: userdata.AppendString(nil, userdata.TypeComment, e.comment()),
		})
	}
	return nil
}
