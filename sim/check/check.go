package check

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// Checkers has all checkers of a world. Most of them observe events. The others run when a method is called.
type Checkers struct{ w *env }

// env is a world as checkers see it: with its clients, and with the checkers whose records others read.
type env struct {
	*world.World
	clients *client.Pool
	checks  map[string]int // by the name of the checker
	used    client.UsedFields
	// before has the records before the newest entry, while checkers observe it.
	before newest.Records
	// convergenceTimeout, if set, replaces convergenceLimit.
	convergenceTimeout time.Duration
	// skipsCostly is Options.SkipsCostly.
	skipsCostly bool
	// observing is the number of checkers that are handling an event.
	observing int

	records     *recordsAudit
	access      accessChecker
	backups     backupsChecker
	decisions   decisionsChecker
	requests    requestsChecker
	scrubs      scrubsChecker
	volumes     volumesChecker
	replicas    replicasChecker
	damage      damageChecker
	snapshots   snapshotsChecker
	images      imagesChecker
	specs       specsChecker
	oneOffs     oneOffsChecker
	quiet       quietChecker
	suspensions suspensionsChecker
}

// A checker subscribes to the events that it needs.
type checker interface{ subscribe(*env) }

// Names lists all checkers.
var Names = []string{
	"access", "acknowledged", "addresses", "api", "artifacts", "backups", "blame", "boots", "capacity", "conditions", "contract",
	"convergence", "damage", "decisions", "delays", "deltas", "dependencies", "desired", "devices", "domains", "drains", "drills", "durability",
	"effects", "events", "fences", "floating", "grace", "histories", "hostkeys", "images", "imports", "instances", "kernels", "leaders",
	"leases", "logs", "memory", "messages", "migrations", "one-offs", "placed", "plans", "pods", "policy", "prompt", "quiet", "quorum",
	"records", "refusals", "replicas", "requests", "restores", "rollouts", "roots", "routes", "scrubs", "secrets", "services",
	"shares", "shims", "shutdowns", "snapshots", "specs", "starts", "states", "status", "suspensions", "templates", "texts", "times",
	"trials", "undisturbed", "updates", "versions", "volumes", "votes", "watch", "witness", "writable-layers",
}

// Options adjust the checkers of one world.
type Options struct {
	// ConvergenceTimeout, if set, overrides how long a healed world may take to converge.
	ConvergenceTimeout time.Duration
	// SkipsCostly omits the samples of deltas, plans, trials and the trials of api. They work on copies, so the run stays the same.
	SkipsCostly bool
}

// New subscribes the checkers to a new world.
func New(w *world.World, clients *client.Pool, options Options) *Checkers {
	e := &env{
		World:              w,
		clients:            clients,
		checks:             map[string]int{},
		used:               client.UsedFields{},
		convergenceTimeout: options.ConvergenceTimeout,
		skipsCostly:        options.SkipsCostly,
	}
	for _, c := range e.checkersInOrder() {
		c.subscribe(e)
	}
	e.subscribeAudits()
	on(e, func(d world.Decided) { e.used.AddMessage(d.Decision.Command.ProtoReflect()) })

	// These observers come last, so that all checkers see the records from before the entry.
	e.onGap(func(state *cluster.State) { e.before = newest.RecordsOf(state) })
	on(e, func(entry world.EntryApplied) {
		for _, c := range entry.Changes {
			e.before.Set(c.Key, c.Record)
		}
	})
	return &Checkers{e}
}

// checkersInOrder returns the checkers in the order in which they observe an event.
//
// Only the first failure of a run is reported, so the checkers of causes precede those of their consequences.
// writable-layers reads what images has recorded for the same entry, and volumes what replicas has.
func (w *env) checkersInOrder() []checker {
	checkers := []checker{
		&w.decisions, &w.suspensions, &instancesChecker{}, &leasesChecker{}, &contractChecker{}, &w.quiet,
		&durabilityChecker{}, &logsChecker{}, &statesChecker{},
		&w.requests, &hostKeysChecker{}, &w.access, &apiChecker{}, &ticketsChecker{}, &textsChecker{}, &effectsChecker{}, &eventsChecker{},
		&versionsChecker{}, &startsChecker{}, &leadersChecker{}, &votesChecker{},
		&capacityChecker{}, &placedChecker{},
		&restoresChecker{}, &w.damage, &w.scrubs, &w.replicas, &w.volumes, &w.images, &writableLayersChecker{},
		&drainsChecker{}, &w.snapshots, &updatesChecker{}, &w.specs, &policyChecker{}, &w.oneOffs,
		&addressesChecker{}, &routesChecker{}, &artifactsChecker{}, &devicesChecker{}, &importsChecker{}, &sharesChecker{}, &stallsChecker{},
		&migrationsChecker{}, &memoryChecker{}, &rootsChecker{}, &bootsChecker{}, &templateChecker{}, &kernelsChecker{},
		&undisturbedChecker{}, &delaysChecker{}, &graceChecker{}, &shutdownsChecker{},
		&floatingChecker{}, &secretsChecker{}, &rolloutsChecker{}, &refusalsChecker{}, &desiredStateChecker{}, &blameChecker{},
		&promptChecker{}, &servicesChecker{}, &domainsChecker{}, &dependenciesChecker{}, &podsChecker{}, &fencesChecker{}, &w.backups,
	}
	if !w.skipsCostly {
		checkers = append(checkers, &plansChecker{}, &deltasChecker{}, &trialsChecker{})
	}
	if w.hasFaultyBuilds() {
		return slices.DeleteFunc(checkers, expectsAllTasks)
	}
	return checkers
}

// hasFaultyBuilds reports whether decisions may panic in this world, and each server has another scheduler.
func (w *env) hasFaultyBuilds() bool { return w.Rates.DecisionPanics > 0 }

// expectsAllTasks reports whether a checker requires that the cluster's own work is done at once. A faulty build sets
// such work aside. The healed world must still converge.
func expectsAllTasks(c checker) bool {
	_, isPrompt := c.(*promptChecker)
	return isPrompt
}

// excusesDamagedRecord reports whether a machine, which may be nil, can have forgotten why and how a VM has started or ended.
func (w *env) excusesDamagedRecord(machine *world.Machine, uid string) bool {
	return w.Excuses(exemption.DamagedRecord, machine != nil && machine.DamagedRecords[uid])
}

// on subscribes to an event.
func on[E world.Event](w *env, f func(E)) {
	world.Observe(w.World, func(e E) {
		w.observing++
		f(e)
		w.observing--
	})
}

// AreObserving reports whether a checker is handling an event.
func (c *Checkers) AreObserving() bool { return c.w.observing > 0 }

// onEntry subscribes to each log entry, for a checker that only reads the newest state.
func (w *env) onEntry(f func(*env, *newest.State)) {
	on(w, func(world.EntryApplied) { f(w, &w.Newest) })
}

// onGap subscribes to the states that are loaded because entries were missed.
func (w *env) onGap(f func(*cluster.State)) {
	on(w, func(e world.StateLoaded) {
		if e.Gap {
			f(e.State)
		}
	})
}

// onSample subscribes to about one in n of the newest states, for checks that are too slow for each entry. The states
// in which a transition begins are three times as likely, and large ones are rarer. name is that of a random stream.
func (w *env) onSample(name string, n int, f func(*rand.Rand, *cluster.State)) {
	r := w.Stream(name)
	var seen uint64
	on(w, func(e world.StateFollowed) {
		index := e.State.Revision()
		if e.Gap || index != w.Newest.Index || index == seen {
			return
		}
		seen = index

		weight := 1
		if len(w.Newest.Transitions) > 0 {
			weight = 3
		}
		size := 1 + (len(w.Newest.VMs)+len(w.Newest.Nodes))/20
		if r.IntN(n*size) < weight {
			f(r, e.State)
		}
	})
}

// eachGeneration calls reset now, and whenever the cluster is lost. Records of the log can't span a restore.
func (w *env) eachGeneration(reset func()) {
	reset()
	on(w, func(world.ClusterLost) { reset() })
}

// CheckEnd waits for a healed world to converge, and checks the whole run.
func (c *Checkers) CheckEnd() {
	w := c.w
	w.checkConvergence()
	if w.IsOver() {
		return
	}
	w.quiet.awaitQuiet(w)

	// A last read of each name adds the final state to the histories.
	for i := range w.clients.Workload.Names {
		if !w.IsOver() {
			w.clients.Do(&client.Operation{Verb: client.Get, Name: fmt.Sprintf("vm%d", i)})
		}
	}
	if !w.IsOver() {
		w.checkHistories()
	}

	state := w.View()
	if !w.IsOver() && state != nil {
		w.checkAcknowledged(state)
		w.checkIndexes(state)
	}
}

// CheckHistories checks the operations of the clients so far.
func (c *Checkers) CheckHistories() { c.w.checkHistories() }

// CheckQuorum checks that a world makes progress while only a quorum is healed.
func (c *Checkers) CheckQuorum() { c.w.checkQuorum() }

// AwaitConvergence breaks a promise unless the world converges in time. since names the last disturbance.
func (c *Checkers) AwaitConvergence(promise, since string) { c.w.awaitConvergence(promise, since) }

// FitsNowhere reports whether no host has the data and the resources for a VM, in the leader's state.
func (c *Checkers) FitsNowhere(name string) bool {
	state := c.w.View()
	if state == nil || state.VM(name) == nil {
		return false
	}
	return c.w.fitsNowhere(state, state.VM(name), rightNow)
}

// LeaseRecoveryLimit returns how long a connected host may be without a lease.
func (c *Checkers) LeaseRecoveryLimit() time.Duration { return c.w.leaseRecoveryLimit() }

// Count counts a check that another package has made.
func (c *Checkers) Count(checker string) { c.w.checks[checker]++ }

// Counts returns the number of checks, by checker. A checker without checks has proved nothing.
func (c *Checkers) Counts() map[string]int { return maps.Clone(c.w.checks) }

// Used returns the fields that the commands in the log have set.
func (c *Checkers) Used() client.UsedFields { return c.w.used }
