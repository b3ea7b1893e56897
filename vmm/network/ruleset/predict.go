package ruleset

import (
	"net/netip"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Fate is a set of things that may happen to a packet.
type Fate uint8

// The members of a Fate. A rejected packet counts as dropped.
const (
	Passes Fate = 1 << iota
	Dropped
	// Within a chain, a packet may also reach the next rule, or return to the calling chain.
	continues
	returns
)

// Obstacle is a base chain that may drop a packet.
type Obstacle struct {
	Chain *Chain
	// ByRule is set if a rule may drop the packet or pass it to the policy, so that a new last rule would not help.
	// AlwaysByRule is set if the rules drop each such packet.
	ByRule, AlwaysByRule bool
}

// Predict returns what the chains at the packet's hook may do with it. A packet must pass all of them.
func (r *Ruleset) Predict(p Packet) (Fate, []Obstacle) {
	// The chains before the routing matter only for their marks. Some of them come before the translation.
	early := &walk{Packet: p, fates: map[visit]Fate{}}
	early.To = netip.AddrPort{}
	for _, chain := range r.chainsAt(unix.NF_INET_PRE_ROUTING, p) {
		early.chain(chain)
	}

	w := &walk{Packet: p, fates: map[visit]Fate{}, mayBeMarked: early.mayBeMarked}
	total := Passes
	var obstacles []Obstacle
	for _, chain := range r.chainsAt(p.Hook, p) {
		policy := Passes
		if chain.DropsByDefault {
			policy = Dropped
		}
		byRules := w.rules(chain)
		fate := byRules.replace(returns|continues, policy)

		total = total.replace(Passes, fate)
		if fate&Dropped != 0 {
			byRule := byRules.replace(returns, policy)&Dropped != 0
			obstacles = append(obstacles, Obstacle{Chain: chain, ByRule: byRule, AlwaysByRule: byRules == Dropped})
		}
	}
	return total, obstacles
}

func (r *Ruleset) chainsAt(hook uint32, p Packet) (chains []*Chain) {
	for _, chain := range r.Chains {
		seesFamily := chain.Table.Family == nftables.TableFamilyINet || byte(chain.Table.Family) == p.family()
		if chain.Hook == hook && seesFamily {
			chains = append(chains, chain)
		}
	}
	return chains
}

// replace returns the set with what follows from a member in its place, if the set has that member.
func (f Fate) replace(old, next Fate) Fate {
	if f&old == 0 {
		return f
	}
	return f&^old | next
}

// walk follows one packet through chains.
type walk struct {
	Packet
	// mayBeMarked is set once a rule may have given the packet a mark.
	mayBeMarked bool
	fates       map[visit]Fate
}

// visit has all that the fate of a walk's packet in a chain depends on.
type visit struct {
	chain       *Chain
	mayBeMarked bool
}

// chain returns a set of Passes, Dropped and returns. The chain is nil if it was created during Read.
func (w *walk) chain(chain *Chain) Fate {
	const anything = Passes | Dropped | returns
	if chain == nil {
		return anything
	}
	key := visit{chain, w.mayBeMarked}
	if fate, isVisited := w.fates[key]; isVisited {
		return fate
	}
	w.fates[key] = anything // two versions of the rules may form a loop
	w.fates[key] = w.rules(chain).replace(continues, returns)
	return w.fates[key]
}

// rules is like chain, and has continues for a packet that passes the last rule.
func (w *walk) rules(chain *Chain) Fate {
	fate := continues
	for _, rule := range chain.Rules {
		if fate&continues == 0 {
			break
		}
		fate = fate.replace(continues, w.rule(chain.Table, rule))
	}
	return fate
}

func (w *walk) rule(table *Table, rule Rule) Fate {
	m := machine{walk: w, table: table, registers: repeated(unknown, registerBytes)}
	var fate Fate
	for _, e := range rule.expressions {
		if verdict, isFinal := m.decide(e); isFinal {
			return fate | verdict
		}

		switch m.execute(e) {
		case no:
			return continues
		case maybe:
			fate = continues
		}
	}
	return continues
}

// follow returns the fate after a verdict, given as the attributes of NFTA_DATA_VERDICT.
func (w *walk) follow(table *Table, verdict attributes) Fate {
	target := table.chains[verdict.text(unix.NFTA_VERDICT_CHAIN)]
	switch int32(verdict.number(unix.NFTA_VERDICT_CODE)) {
	case verdictAccept:
		return Passes
	case verdictDrop:
		return Dropped
	case unix.NFT_CONTINUE:
		return continues
	case unix.NFT_RETURN:
		return returns
	case unix.NFT_JUMP:
		return w.chain(target).replace(returns, continues)
	case unix.NFT_GOTO:
		return w.chain(target)
	}
	return Passes | Dropped
}
