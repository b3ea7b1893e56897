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
func (x *watcher) checkFilters(state *cluster.State) {
	vms := slices.Collect(func(yield func(*logv1.VM) bool) { state.VMs("", yield) })
	checkFilter(x, state, vms, matchesAll[*logv1.VM])
	checkFilter(x, state, slices.Collect(state.Networks), matchesAll[*logv1.ClusterNetwork], index.Listed)

	checkFilter(x, state, slices.Collect(state.Volumes), isListedVolume, index.Listed)

	hasNix := func(node *logv1.Node) bool { return node.Host.GetFacts().GetNix() }
	checkFilter(x, state, slices.Collect(state.Nodes), hasNix, index.Listed, index.HasNix)
	if len(vms) == 0 {
		return
	}

	project := cmp.Or(chance.Pick(x.rand, vms...).Project, "other")
	isInProject := func(vm *logv1.VM) bool { return vm.Project == project }
	checkFilter(x, state, vms, isInProject, index.OfProject(project))

	name := chance.Pick(x.rand, vms...).Name
	isOfVM := func(snapshot *logv1.VMSnapshot) bool { return snapshot.Vm == name }
	checkFilter(x, state, slices.Collect(state.Snapshots), isOfVM, index.OfVM(name))
}

func matchesAll[M any](M) bool { return true }

// checkFilter lists the records with some terms, after a random name, and with some labels of a random record.
// matches must describe the terms.
func checkFilter[M listedRecord](x *watcher, state *cluster.State, all []M, matches func(M) bool, terms ...index.SearchTerm) {
	if len(all) == 0 {
		return
	}

	someName := chance.Pick(x.rand, all...).GetName()
	after := chance.Pick(x.rand, "", someName)
	labels := x.drawLabelsOf(chance.Pick(x.rand, all...))
	terms = append(terms, index.Labels(labels)...)
	if len(terms) == 0 {
		return
	}

	var want []string
	for _, record := range all {
		if record.GetName() > after && matches(record) && hasAllLabels(record, labels) {
			want = append(want, record.GetName())
		}
	}
	slices.Sort(want)

	var got []string
	for record := range cluster.Find[M](state, after, terms...) {
		got = append(got, record.GetName())
	}
	if !slices.Equal(got, want) {
		x.w.FailRun(ReadsOptions, "at revision %d, the list after %q with %q has %v, want %v", state.Revision(), after, terms, got, want)
	}
}

// drawLabelsOf returns about two thirds of the labels of a record.
func (x *watcher) drawLabelsOf(r listedRecord) map[string]string {
	labels := maps.Clone(r.GetTags().GetLabels())
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if x.rand.IntN(3) == 0 {
			delete(labels, key)
		}
	}
	return labels
}

func hasAllLabels(r listedRecord, wanted map[string]string) bool {
	labels := labelsOf(r)
	for key, want := range wanted { // any order: all must match
		if value, ok := labels[key]; !ok || value != want {
			return false
		}
	}
	return true
}

// labelsOf returns the labels of a record, including those with which a host was started.
func labelsOf(r listedRecord) map[string]string {
	labels := map[string]string{}
	if n, ok := r.(*logv1.Node); ok {
		maps.Copy(labels, n.Host.GetFacts().GetLabels())
	}
	maps.Copy(labels, r.GetTags().GetLabels())
	return labels
}

// isListedVolume reports whether lists and watches show a volume. They leave out own disks, and volumes without a name.
func isListedVolume(volume *logv1.ClusterVolume) bool {
	hasReleasedName := volume.IsReplaced() && volume.IsDeleting()
	return volume.Owner == "" && !volume.IsStaged() && !hasReleasedName
}
