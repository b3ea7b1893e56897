package kernel

import (
	"slices"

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

		ch := baseChain("handover", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityDNAT-late)
		for _, h := range list {
			if familyOf(h.Address) == f {
				lacksSYN := tcpFlags.masked([]byte{tcpFlagSYN}, expr.CmpOpEq, []byte{0})
				isUnknown := slices.Concat(ctState.hasAny(expr.CtStateBitNEW|expr.CtStateBitINVALID), lacksSYN)
				passOn := term{&expr.Immediate{Register: 1, Data: h.Previous.AsSlice()}, &expr.Dup{RegAddr: 1}}
				ch.add(f.daddr.is(h.Address.AsSlice()...), fromOutside, protocol(netplan.TCP), isUnknown, passOn, drop)
			}
		}

		if len(ch.rules) > 0 {
			ch.Table = c.AddTable(t)
			c.AddChain(&ch.Chain)
		}
		for _, rule := range ch.rules {
			c.AddRule(&nftables.Rule{Table: t, Chain: &ch.Chain, Exprs: rule})
		}
	}
}
