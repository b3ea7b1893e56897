package placement

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/sorted"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file finds the hosts that may fit a VM, without a look at most of the others.
//
// All hosts are in one search tree, in the order of schedule.Host.Key. The hosts with a label are also in a tree for
// that label. Each subtree records the most that any of its hosts offers, so a search skips a subtree that offers too little.
//
// A search may yield hosts that don't fit, and schedule.Obstacles decides. A search never leaves out a host that fits.
// The search treats a port, an interface or a device of the VM itself as taken, so the caller must add the VM's present host.
// A host that only a network fault or a rare combination of obstacles rules out still costs a look.

// Index has the hosts that are not lost. The zero value is empty.
type Index struct {
	hosts sorted.Map[uint64, *indexedHost]
	trees sorted.Map[string, *tree]     // by group
	used  sorted.Map[uint64, []feature] // by node: the results of usedBy for its VMs
}

// A group is a label as key=value, or one of these.
const (
	allHosts     = ""
	withoutFacts = "?"
)

// indexedHost is immutable.
type indexedHost struct {
	id     uint64
	key    string
	groups []string
	node   *logv1.Node // with the facts, network and labels of this version
	offer
}

// Copy returns an independent copy in constant time.
func (x *Index) Copy() Index { return Index{x.hosts.Copy(), x.trees.Copy(), x.used.Copy()} }

// CountExcept returns the number of hosts that are not among the distinct ids.
func (x *Index) CountExcept(ids []uint64) int {
	count := x.hosts.Len()
	for _, id := range ids {
		if _, ok := x.hosts.Get(id); ok {
			count--
		}
	}
	return count
}

// String returns all entries, for comparisons in tests.
func (x *Index) String() string {
	var b strings.Builder
	for group, t := range x.trees.Scan {
		fmt.Fprintf(&b, "%q %s:", group, &t.most)
		t.search(func(*offer) bool { return true }, func(h *indexedHost) bool {
			fmt.Fprintf(&b, " %x %s", h.key, &h.offer)
			return true
		})
	}
	return fmt.Sprint(x.hosts.Keys(), b.String())
}

// Update replaces the entries of the record old with those of now. Either may be nil. After a change of the
// overcommit, each node needs an update.
func (x *Index) Update(old, now *logv1.Node, overcommitMilli uint64) {
	before, _ := x.hosts.Get(old.GetId())
	if now.GetHost() == nil || now.Lost {
		x.replace(before, nil)
		return
	}

	load := LoadOf(now, overcommitMilli)
	if before == nil || !sharesDescription(old, now) {
		described := x.withFeatures(newIndexedHost(now))
		after := described.withLoad(load, IsSchedulable(now))
		x.replace(before, &after)
		return
	}

	after := before.withLoad(load, IsSchedulable(now))
	if after.key != before.key || after.offer != before.offer {
		x.replace(before, &after)
	}
}

// sharesDescription reports whether two versions of a host have the same facts, network and labels.
// Nearly every entry of the log stores a node, and leaves these pointers as they are.
func sharesDescription(old, now *logv1.Node) bool {
	return old.Host.Facts == now.Host.Facts && old.Host.Network == now.Host.Network && old.Tags == now.Tags
}

// SetLoad replaces the used resources of a schedulable host, until its next Update.
func (x *Index) SetLoad(load *schedule.Host) {
	const isSchedulable = true
	before, _ := x.hosts.Get(load.ID)
	after := before.withLoad(*load, isSchedulable)
	x.replace(before, &after)
}

// UpdateVM replaces the ports, interfaces and devices of the record old with those of now. Either may be nil.
func (x *Index) UpdateVM(old, now *logv1.VM) {
	usedBefore := usedBy(old)
	usedAfter := usedBy(now)
	from := old.GetPlacement().GetNodeId()
	to := now.GetPlacement().GetNodeId()
	if from != to || !slices.Equal(usedBefore, usedAfter) {
		x.changeUsed(from, usedBefore, nil)
		x.changeUsed(to, nil, usedAfter)
	}
}

// changeUsed changes the list of features that VMs use on the node id.
func (x *Index) changeUsed(id uint64, removed, added []feature) {
	if len(removed) == 0 && len(added) == 0 {
		return
	}

	list, _ := x.used.Delete(id)
	list = slices.Concat(list, added) // a new slice, because copies of the index share the old one
	for _, f := range removed {
		if i := slices.Index(list, f); i >= 0 {
			list = slices.Delete(list, i, i+1)
		}
	}
	if len(list) > 0 {
		x.used.Set(id, list)
	}

	if before, ok := x.hosts.Get(id); ok {
		after := x.withFeatures(*before)
		x.replace(before, &after)
	}
}

// withFeatures returns h with the features that it has, and those that its VMs use.
func (x *Index) withFeatures(h indexedHost) indexedHost {
	list, _ := x.used.Get(h.id)
	h.used = newFeatures(slices.Clone(list))
	h.has = featuresOf(h.node, HostOf(h.node, 0), h.used)
	return h
}

// replace removes before, and adds after, which are versions of one host. Either may be nil.
func (x *Index) replace(before, after *indexedHost) {
	if before != nil {
		if after == nil {
			x.hosts.Delete(before.id)
		}
		for _, group := range before.groups {
			tree, _ := x.trees.Get(group)
			if tree.size > 1 {
				x.trees.Set(group, tree.without(before))
			} else { // an empty group has no entry
				x.trees.Delete(group)
			}
		}
	}

	if after != nil {
		x.hosts.Set(after.id, after)
		for _, group := range after.groups {
			tree, _ := x.trees.Get(group)
			x.trees.Set(group, tree.with(after))
		}
	}
}

// newIndexedHost returns the parts of a host that don't depend on its VMs.
func newIndexedHost(n *logv1.Node) indexedHost {
	view := HostOf(n, 0)
	host := indexedHost{id: n.Id, groups: []string{allHosts}, node: n, offer: abilitiesOf(view)}
	if n.Host.Facts == nil {
		host.groups = append(host.groups, withoutFacts)
	}

	// any order: the groups are sorted below
	for key, value := range view.Labels {
		host.groups = append(host.groups, key+"="+value)
	}
	slices.Sort(host.groups)
	host.groups = slices.Compact(host.groups)
	return host
}

// withLoad returns h with the capacity and the free resources of load.
func (h indexedHost) withLoad(load schedule.Host, isSchedulable bool) indexedHost {
	h.key = load.Key()
	h.capacity = front{amountsOf(load.Capacity)}
	if isSchedulable {
		h.free = front{freeOf(&load)}
		h.traits |= schedulable
		return h
	}

	// Other hosts come last, and must not make their subtrees look free.
	h.key = "\xff" + h.key
	h.free = front{}
	h.traits &^= schedulable
	return h
}

// Fitting yields the schedulable hosts that may fit n now, emptiest first. Only the resources count for a
// need that accepts no hypervisor, such as that of a volume.
func (x *Index) Fitting(n *schedule.Requirements) iter.Seq[uint64] {
	return func(yield func(uint64) bool) { x.searchNow(n, yield) }
}

func (x *Index) searchNow(n *schedule.Requirements, yield func(uint64) bool) {
	want := demandOf(n)
	want.free = want.capacity
	want.deviceKind = freeDevice
	want.traits |= schedulable
	if len(n.Accept) > 0 && !isBound(n) {
		want.traits |= diskNotFull
	}
	x.search(n, want, yield)
}

// FittingWhenEmpty is like Fitting, but ignores the resources that are in use.
func (x *Index) FittingWhenEmpty(n *schedule.Requirements) iter.Seq[uint64] {
	want := demandOf(n)
	want.traits |= schedulable
	return func(yield func(uint64) bool) { x.search(n, want, yield) }
}

// CountWith returns how many hosts have some labels and declare some paths as shared, at most limit. A host that takes
// no VMs at the moment counts too.
func (x *Index) CountWith(labels map[string]string, sharedPaths []string, limit int) (count int) {
	n := &schedule.Requirements{Require: labels, SharedPaths: sharedPaths}
	mayHavePaths := func(o *offer) bool { return o.hasFeatures(n, device) }
	x.smallestTree(n).search(mayHavePaths, func(h *indexedHost) bool {
		if HasLabels(h.node, labels) && UnsharedPath(h.node, sharedPaths) == "" {
			count++
		}
		return count < limit
	})
	return count
}

// search yields the hosts that n does not exclude, and that meet want, in the order of their keys.
func (x *Index) search(n *schedule.Requirements, want demand, yield func(uint64) bool) {
	if !isBound(n) {
		x.smallestTree(n).search(want.isMetBy, func(h *indexedHost) bool { return yield(h.id) })
		return
	}

	hosts := x.hostsWithData(n)
	slices.SortFunc(hosts, func(a, b *indexedHost) int { return strings.Compare(a.key, b.key) })
	for _, h := range hosts {
		if want.isMetBy(&h.offer) && !yield(h.id) {
			return
		}
	}
}

// smallestTree returns the tree of the rarest label that n requires, or that of all hosts.
func (x *Index) smallestTree(n *schedule.Requirements) *tree {
	smallest, _ := x.trees.Get(allHosts)
	// any order: each of the trees has all hosts that fit
	for key, value := range n.Require {
		if value == "" { // a missing label equals ""
			continue
		}
		if labeled, _ := x.trees.Get(key + "=" + value); labeled.len() < smallest.len() {
			smallest = labeled
		}
	}
	return smallest
}

// isBound reports whether data or a snapshot limits n to a few hosts.
func isBound(n *schedule.Requirements) bool { return n.Only != 0 || len(n.Local) > 0 }

// hostsWithData returns the hosts that a bound need does not exclude, by ascending id.
func (x *Index) hostsWithData(n *schedule.Requirements) (hosts []*indexedHost) {
	ids := []uint64{n.Only}
	if len(n.Local) > 0 {
		ids = append([]uint64{n.Local[0].Host}, n.Local[0].CopyHosts[:]...)
	}
	slices.Sort(ids)

	for _, id := range slices.Compact(ids) {
		if h, ok := x.hosts.Get(id); ok && !n.Excludes(id) {
			hosts = append(hosts, h)
		}
	}
	return hosts
}
