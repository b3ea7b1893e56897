package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// longestSpread is the time within which the machines return after an outage.
const longestSpread = 20 * time.Second

// drillOutage cuts all links, or kills all daemons, until the short leases have ended. The machines return at once, or
// one by one. No host may be fenced, and each guest that can be suspended must continue. So must those whose lease lasts.
func drillOutage(w *env, r *rand.Rand) {
	settings := w.Newest.Meta.Settings
	first := chance.Pick(r, w.Machines...).Number()
	length := w.realDuration(settings.LeaseMs) + time.Duration(r.IntN(60))*time.Second
	spread := chance.Pick(r, 0, longestSpread)

	// A single voter keeps its quorum without links, so its own host could take the VMs.
	cutsLinks := len(w.Newest.Meta.Voters) > 1 && r.IntN(2) == 0
	guests := w.survivorsOf(length + spread + electionLimit + continueLimit)
	w.expectNoFence()

	if !cutsLinks {
		w.faults.Apply(fault.AllCrash{First: first, For: length, Spread: spread})
		w.RunFor(length + spread + inventoryTime)
	} else {
		w.faults.Apply(fault.Outage{First: first, For: length, Spread: spread})
		if spread == 0 {
			w.expectNoDrop(guests)
		}
		w.RunFor(length + spread)
	}

	w.awaitLeader()
	w.expect(survivesOutage, continueLimit, "the outage has ended, and a guest is still suspended", func() bool {
		return !slices.ContainsFunc(guests, func(g *world.Guest) bool { return g.Suspended && !g.Dying })
	})

	w.RunFor(w.realDuration(settings.LeaseMs))
	for _, g := range guests {
		w.checkers.Count("drills")
		if g.Dying || g.Exits || hasEnded(g) {
			w.FailRun(survivesOutage, "%s: %s was ended\n%s", g.Machine.Name, g.Instance, w.DescribeNodes())
		}
	}
	w.checkers.AwaitConvergence(survivesOutage, "an outage")
}

// survivorsOf returns the steady guests that must outlive a time without Grants.
func (w *env) survivorsOf(outage time.Duration) []*world.Guest {
	return slices.DeleteFunc(w.steadyGuests(), func(g *world.Guest) bool {
		page := g.Machine.Pages[g.Dir.Lease.Page]
		if page == nil || g.Dir.Suspends() {
			return false
		}
		return w.until(g.Machine.Clock.RealTimeOf(int64(page.Deadline))) < outage
	})
}

// expectNoFence fails the run if a later entry fences a host.
func (w *env) expectNoFence() {
	w.observeEvents(func(event *logv1.Event) {
		if vocab.TypeOf(event) == vocab.EventHostFenced {
			w.FailRun(survivesOutage, "%s is fenced, although all machines return within %v", event.Node, longestSpread)
		}
	})
}

// expectNoDrop fails the run if a copy falls out of sync whose guest has the default lease. Such a guest is suspended
// before its block server gives up a mirror.
func (w *env) expectNoDrop(guests []*world.Guest) {
	inSync := map[string]int{}
	for _, g := range guests {
		if !g.Dir.Suspends() || g.Dir.Lease.Ms != record.DefaultLeaseMs {
			continue
		}
		for _, mount := range g.Mounts {
			if !mount.ReadOnly {
				inSync[mount.Volume.Name] = countInSync(w.Newest.Volumes[mount.Volume.Name])
			}
		}
	}

	world.Observe(w.World, func(world.EntryApplied) {
		for _, change := range w.Newest.ChangedVolumes {
			if countInSync(w.Newest.Volumes[change.Name]) < inSync[change.Name] {
				w.FailRun(keepsCopies, "index %d: a copy of %s is out of sync after a suspension", w.Newest.Index, change.Name)
			}
		}
	})
}

const keepsCopies = "a suspension drops no copy"

func countInSync(volume *logv1.ClusterVolume) (count int) {
	for _, c := range volume.GetCopies() {
		if c.GetMirror().IsInSync() {
			count++
		}
	}
	return count
}

// observeEvents calls f for each event of a later entry.
func (w *env) observeEvents(f func(*logv1.Event)) {
	world.Observe(w.World, func(e world.EntryApplied) {
		for _, change := range e.Changes {
			if event, isEvent := change.Record.(*logv1.Event); isEvent && event != nil {
				f(event)
			}
		}
	})
}
