package network

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// model is a state that has only networks. Their names return after a deletion, which is the hardest case.
type model struct {
	meta     logv1.Meta
	networks map[string]*logv1.ClusterNetwork
	removals []*logv1.Removed
	uids     map[uint64]string // the table at each revision
}

func (m *model) change(names []string) {
	m.meta.Applied++
	m.meta.NetworkRevision = m.meta.Applied
	for _, name := range names {
		if m.networks[name] != nil && m.meta.Applied%2 == 0 {
			delete(m.networks, name)
			m.removals = append(m.removals, &logv1.Removed{Kind: logv1.Kind_KIND_NETWORK, Name: name, Revision: m.meta.Applied})
		} else {
			m.networks[name] = &logv1.ClusterNetwork{Name: name, Uid: fmt.Sprint(m.meta.Applied), Revision: m.meta.Applied}
		}
	}
	m.uids[m.meta.Applied] = describe(m.networks)
}

func describe(networks map[string]*logv1.ClusterNetwork) (text string) {
	for _, name := range slices.Sorted(maps.Keys(networks)) {
		text += name + "=" + networks[name].Uid + " "
	}
	return text
}

func (m *model) page(from *logv1.NetworkCursor) *logv1.NetworkPage {
	return TableSource{
		Meta: &m.meta,
		Records: func(after uint64) iter.Seq[proto.Message] {
			var list []proto.Message
			for _, name := range slices.Sorted(maps.Keys(m.networks)) {
				if m.networks[name].Revision > after {
					list = append(list, m.networks[name])
				}
			}
			slices.SortStableFunc(list, func(a, b proto.Message) int { return cmp.Compare(RowRevision(a), RowRevision(b)) })
			return slices.Values(list)
		},
		Removals: func(after uint64) iter.Seq[*logv1.Removed] {
			return slices.Values(slices.DeleteFunc(slices.Clone(m.removals), func(r *logv1.Removed) bool {
				return r.Revision <= max(after, m.meta.RemovedFloor)
			}))
		},
	}.Page(from, 2)
}

// Pages are lost, repeated and reordered while the state changes and forgets removals.
func TestEachChangeLeadsToTheTableOfOneRevision(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{networks: map[string]*logv1.ClusterNetwork{}, uids: map[uint64]string{}}
		m.change([]string{"a"})
		var r TableReceiver
		table := map[string]*logv1.ClusterNetwork{"left": {}}
		revision := uint64(0)
		receive := func(p *logv1.NetworkPage) {
			r.Receive(p)
			change := r.Take()
			if change == nil {
				return
			}
			if change.Full {
				clear(table)
			}
			for _, name := range change.RemovedNetworks {
				delete(table, name)
			}
			for _, n := range change.Networks {
				table[n.Name] = n
			}
			if got := describe(table); got != m.uids[change.Revision] || change.Revision <= revision {
				t.Fatalf("after revision %d, the table of %d is %q, want %q", revision, change.Revision, got, m.uids[change.Revision])
			}
			revision = change.Revision
		}
		pages := []*logv1.NetworkPage{nil}
		t.Repeat(map[string]func(*rapid.T){
			"change": func(t *rapid.T) { m.change(rapid.SliceOfN(rapid.StringMatching("[a-h]"), 1, 3).Draw(t, "names")) },
			"forget": func(t *rapid.T) {
				m.meta.RemovedFloor = rapid.Uint64Range(m.meta.RemovedFloor, m.meta.Applied).Draw(t, "floor")
			},
			"ask":     func(*rapid.T) { pages = append(pages, m.page(r.Cursor())) },
			"push":    func(*rapid.T) { pages = append(pages, m.page(pages[len(pages)-1].GetTo())) },
			"deliver": func(*rapid.T) { receive(pages[len(pages)-1]) },
			"late":    func(t *rapid.T) { receive(rapid.SampledFrom(pages).Draw(t, "page")) },
		})
		for range 6 { // 8 rows need at most 5 pages
			receive(m.page(r.Cursor()))
		}
		if describe(table) != describe(m.networks) || m.page(r.Cursor()) != nil {
			t.Fatalf("the table is %q at the end, want %q", describe(table), describe(m.networks))
		}
	})
}
