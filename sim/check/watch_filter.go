package check

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// listedRecord is a resource that a list can filter by its labels.
type listedRecord interface {
	proto.Message
	GetName() string
	GetTags() *logv1.Tags
}

// checkFilters compares the filtered lists, which use an index, with a scan of all records.
func (x *watcher) checkFilters(v *cluster.State) {
	vms := slices.Collect(func(yield func(*logv1.VM) bool) { v.VMs("", yield) })
	checkFilter(x, v, vms, func(*logv1.VM) bool { return true })
	checkFilter(x, v, slices.Collect(v.Networks), func(*logv1.ClusterNetwork) bool { return true }, index.Listed)
	checkFilter(x, v, slices.Collect(v.Volumes), func(o *logv1.ClusterVolume) bool { return o.Owner == "" }, index.Listed)
	checkFilter(x, v, slices.Collect(v.Nodes), func(n *logv1.Node) bool { return n.Host.GetFacts().GetNix() }, index.Listed, index.HasNix)
	if len(vms) > 0 {
		projectOf := func(vm *logv1.VM) string { return vm.Tags.GetAnnotations()["blixard/project"] }
		project := cmp.Or(projectOf(chance.Pick(x.rand, vms...)), "other")
		checkFilter(x, v, vms, func(vm *logv1.VM) bool { return projectOf(vm) == project }, index.OfProject(project))
		name := chance.Pick(x.rand, vms...).Name
		checkFilter(x, v, slices.Collect(v.Snapshots), func(s *logv1.VMSnapshot) bool { return s.Vm == name }, index.OfVM(name))
	}
}

// checkFilter lists the records with some terms, after a random name, and with some labels of a random record. matches must describe the terms.
func checkFilter[M listedRecord](x *watcher, v *cluster.State, all []M, matches func(M) bool, terms ...index.Term) {
	if len(all) == 0 {
		return
	}
	after := chance.Pick(x.rand, "", chance.Pick(x.rand, all...).GetName())
	labels := maps.Clone(chance.Pick(x.rand, all...).GetTags().GetLabels())
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if x.rand.IntN(3) == 0 {
			delete(labels, key)
		}
	}
	if terms = append(terms, index.Labels(labels)...); len(terms) == 0 {
		return
	}
	var want, got []string
	for _, r := range all {
		if has := labelsOf(r); r.GetName() > after && matches(r) && !slices.ContainsFunc(slices.Sorted(maps.Keys(labels)), func(key string) bool {
			value, ok := has[key]
			return !ok || value != labels[key]
		}) {
			want = append(want, r.GetName())
		}
	}
	for r := range cluster.Find[M](v, after, terms...) {
		got = append(got, r.GetName())
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		x.w.FailRun(ReadsOptions, "at revision %d, the list after %q with %q has %v, want %v", v.Revision(), after, terms, got, want)
	}
}

// labelsOf also returns the labels with which a host was started.
func labelsOf(r listedRecord) map[string]string {
	labels := map[string]string{}
	if n, ok := r.(*logv1.Node); ok {
		maps.Copy(labels, n.Host.GetFacts().GetLabels())
	}
	maps.Copy(labels, r.GetTags().GetLabels())
	return labels
}
