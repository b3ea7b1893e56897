package ruleset

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// set is a set or a map of a table.
type set struct{ elements []element }

// element is one key, or a range of keys.
type element struct {
	key []byte
	// A range lasts until before end. Without an end, it includes the highest key.
	isRange bool
	end     []byte
	verdict attributes
}

func (e element) matches(key value) truth {
	switch {
	case !e.isRange:
		return key.equals(e.key)
	case e.end == nil:
		return key.atLeast(e.key)
	}
	return min(key.atLeast(e.key), key.atLeast(e.end).not())
}

// lookup returns whether a set has the key in a register.
func (m machine) lookup(e expression) truth {
	found := m.table.has(e.text(unix.NFTA_LOOKUP_SET), m.register(e.number(unix.NFTA_LOOKUP_SREG)))
	if e.has(unix.NFTA_LOOKUP_DREG) { // the value of a map
		m.store(e.number(unix.NFTA_LOOKUP_DREG), nil)
	}
	return found.invertedIf(e.number(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0)
}

func (t *Table) has(name string, key value) truth {
	// These cases spare reading the lists of clients.
	switch key[0] {
	case unnamed:
		return no
	case unknown:
		return maybe
	}

	s := t.set(name)
	if s == nil {
		return maybe
	}
	found := no
	for _, element := range s.elements {
		found = max(found, element.matches(key))
	}
	return found
}

// followMap returns the fate after a lookup in a map of verdicts.
func (m machine) followMap(e expression) (fate Fate) {
	s := m.table.set(e.text(unix.NFTA_LOOKUP_SET))
	if s == nil {
		return Passes | Dropped
	}

	key := m.register(e.number(unix.NFTA_LOOKUP_SREG))
	for _, element := range s.elements {
		switch element.matches(key) {
		case yes:
			return m.follow(m.table, element.verdict)
		case maybe:
			fate |= m.follow(m.table, element.verdict)
		}
	}
	return fate | continues
}

// set returns a set, or nil if it can't be read or has an unsupported element.
func (t *Table) set(name string) *set {
	if _, isRead := t.sets[name]; !isRead {
		t.sets[name] = t.readSet(name)
	}
	return t.sets[name]
}

func (t *Table) readSet(name string) *set {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil
	}
	defer conn.Close()

	sets, err := dump(conn, unix.NFT_MSG_GETSET, t.Family, textAttribute(unix.NFTA_SET_TABLE, t.Name))
	if err != nil {
		return nil
	}
	hasRanges := slices.ContainsFunc(sets, func(s attributes) bool {
		return s.text(unix.NFTA_SET_NAME) == name && s.number(unix.NFTA_SET_FLAGS)&unix.NFT_SET_INTERVAL != 0
	})

	pages, err := dump(conn, unix.NFT_MSG_GETSETELEM, t.Family,
		textAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, t.Name), textAttribute(unix.NFTA_SET_ELEM_LIST_SET, name))
	if err != nil {
		return nil
	}
	var items []attributes
	for _, page := range pages {
		items = append(items, page.list(unix.NFTA_SET_ELEM_LIST_ELEMENTS)...)
	}
	return parseSet(items, hasRanges)
}

// parseSet returns nil for a set with a catch-all element, or with ranges of several fields.
func parseSet(items []attributes, hasRanges bool) *set {
	// A range has an item for its start, and one with a flag for its end. The next range may start at that key.
	keyOf := func(item attributes) []byte { return item.constant(unix.NFTA_SET_ELEM_KEY) }
	endFlag := func(item attributes) uint32 {
		return item.number(unix.NFTA_SET_ELEM_FLAGS) & unix.NFT_SET_ELEM_INTERVAL_END
	}
	slices.SortFunc(items, func(a, b attributes) int {
		return cmp.Or(bytes.Compare(keyOf(a), keyOf(b)), cmp.Compare(endFlag(b), endFlag(a)))
	})

	s := &set{}
	for i, item := range items {
		if keyOf(item) == nil || item.has(nftables.NFTA_SET_ELEM_KEY_END) {
			return nil
		}
		if endFlag(item) != 0 {
			continue
		}

		e := element{key: keyOf(item), isRange: hasRanges, verdict: item.nested(unix.NFTA_SET_ELEM_DATA).nested(unix.NFTA_DATA_VERDICT)}
		if hasRanges && i+1 < len(items) {
			e.end = keyOf(items[i+1])
		}
		s.elements = append(s.elements, e)
	}
	return s
}
