package check

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The promises about the plans of routers.
const (
	PlanFollowsRows   = "the plan of a router depends only on its rows"
	NamesLeadToOwners = "a name and an address lead to their VM"
	GuestsAreConfined = "a guest reaches only what its network allows"
)

// plansChecker checks what a router derives from its rows, at any revision. routesChecker compares rows and state.
//   - A plan that has followed many changes equals a new one. So does one that gets them at once, as after a partition.
//   - The changes that a plan gives to the kernel lead from its old entries to its new ones.
//   - Services, domains, names and the way out follow docs/spec/networks.md: see plans_model.go.
type plansChecker struct {
	// lagging has a table for each node that gets only the sampled revisions.
	lagging map[uint64]*netplan.Table
}

// tablesPerSample is the average distance between two checked tables, for each machine of the world.
const tablesPerSample = 2

func (ck *plansChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.lagging = map[uint64]*netplan.Table{} })
	r := w.Stream("plans")
	on(w, func(e world.TableApplied) {
		if r.IntN(tablesPerSample*len(w.Machines)) != 0 || e.Machine.Generation != w.Generation {
			return
		}

		w.checks["plans"]++
		if promise, why := ck.check(e.Machine); why != "" {
			w.FailRun(promise, "%s at revision %d: %s", e.Machine.Name, e.Machine.Table.Revision(), why)
		}
	})
}

func (ck *plansChecker) check(machine *world.Machine) (promise, why string) {
	rows := machine.Table.Full()
	fresh := netplan.NewTable(machine.ID)
	fresh.Apply(rows)

	lagging := ck.lagging[machine.ID]
	if lagging == nil {
		lagging = netplan.NewTable(machine.ID)
		ck.lagging[machine.ID] = lagging
	}
	kernel := entriesOf(&lagging.Plan).all
	lagging.Apply(rows)
	changes := entriesOf(&lagging.Plan)
	lagging.Plan.Settle()
	maps.DeleteFunc(kernel, func(entry planEntry, _ bool) bool { return changes.removed[entry] })
	maps.Copy(kernel, changes.added)

	want := entriesOf(&fresh.Plan).all
	for _, got := range []map[planEntry]bool{entriesOf(&machine.Table.Plan).all, changes.all, kernel} {
		if !maps.Equal(got, want) {
			return PlanFollowsRows, fmt.Sprintf("the plan lacks %v, and still has %v", entriesOnlyIn(want, got), entriesOnlyIn(got, want))
		}
	}

	model := newRouterModel(rows, machine.ID)
	for _, table := range []*netplan.Table{machine.Table, lagging} {
		if why := cmp.Or(model.wrongChoice(table), model.wrongSite(table)); why != "" {
			return OnlyHealthyReplicas, why
		}
		if why := model.wrongName(table); why != "" {
			return NamesLeadToOwners, why
		}
	}
	return GuestsAreConfined, model.wrongWayOut(machine.Table)
}

// planEntry is an element of one of the sets of a plan.
type planEntry struct {
	Set   string
	Value any
}

type planEntries struct{ all, added, removed map[planEntry]bool }

func entriesOf(plan *netplan.Plan) planEntries {
	e := planEntries{all: map[planEntry]bool{}, added: map[planEntry]bool{}, removed: map[planEntry]bool{}}
	addEntries(e, "Networks", &plan.Networks)
	addEntries(e, "HostPorts", &plan.HostPorts)
	addEntries(e, "Self", &plan.Self)
	addEntries(e, "Peers", &plan.Peers)
	addEntries(e, "Routes", &plan.Routes)
	addEntries(e, "Guests", &plan.Guests)
	addEntries(e, "Forwards", &plan.Forwards)
	addEntries(e, "Released", &plan.Released)
	addEntries(e, "Services", &plan.Services)
	addEntries(e, "Replicas", &plan.Replicas)
	addEntries(e, "BackendSlots", &plan.BackendSlots)
	addEntries(e, "Ingresses", &plan.Ingresses)
	addEntries(e, "Upstreams", &plan.Upstreams)
	addEntries(e, "Nodes", &plan.Nodes)
	addEntries(e, "Floating", &plan.Floating)
	addEntries(e, "Advertised", &plan.Advertised)
	addEntries(e, "Bridged", &plan.Bridged)
	addEntries(e, "Subnets", &plan.Subnets)
	return e
}

func addEntries[T comparable](e planEntries, name string, set *netplan.Set[T]) {
	fill := func(into map[planEntry]bool, values iter.Seq[T]) {
		for value := range values { // any order: fills a set
			into[planEntry{name, value}] = true
		}
	}
	fill(e.all, set.All())
	fill(e.added, set.Added())
	fill(e.removed, set.Removed())
}

func entriesOnlyIn(a, b map[planEntry]bool) (lines []string) {
	for entry := range a { // any order: sorted below
		if !b[entry] {
			lines = append(lines, fmt.Sprint(entry))
		}
	}
	slices.Sort(lines)
	return lines
}
