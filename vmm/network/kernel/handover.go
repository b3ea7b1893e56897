package kernel

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// queueHandovers replaces the tables that keep connections open after the move of a floating address. The new holder
// passes the packets of connections that it has not seen to the previous one, which still has their translations.
// The family inet has no statement for that.
func queueHandovers(c *nftables.Conn, list []netplan.Handover) {
	for _, f := range families {
		t := &nftables.Table{Family: nftables.TableFamily(f.number), Name: table.Name}
		c.AddTable(t) // the deletion of a missing table would fail
		c.DelTable(t)

		ch := handoverChain(f, list)
		if len(ch.rules) == 0 {
			continue
		}
		ch.Table = c.AddTable(t)
		c.AddChain(&ch.Chain)
		for _, rule := range ch.rules {
			c.AddRule(&nftables.Rule{Table: t, Chain: &ch.Chain, Exprs: rule})
		}
	}
}

// handoverChain returns a chain with one rule for each handover in a family.
func handoverChain(f *family, list []netplan.Handover) *chain {
	c := baseChain("handover", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityDNAT-late)
	for _, handover := range list {
		if familyOf(handover.Address) != f {
			continue
		}

		toFloating := f.daddr.is(handover.Address.AsSlice()...)
		isUnknown := ctState.hasAny(expr.CtStateBitNEW | expr.CtStateBitINVALID)
		passOn := term{&expr.Immediate{Register: 1, Data: handover.Previous.AsSlice()}, &expr.Dup{RegAddr: 1}}
		c.add(toFloating, fromOutside, isUnknown, lacksSYN, passOn, drop)
	}
	return c
}
