// Package drill disturbs a converged cluster once, and expects an exact result.
//
// While faults overlap, almost any delay or expired lease is legitimate. So most runs end with a drill,
// which can check the documented times. Unlike a story, a drill begins in the state that the random run
// has left. sim/README.md lists the drills.
package drill

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// drills has the drills by name.
var drills = map[string]func(*env, *rand.Rand){
	"crash":    drillCrash,
	"drain":    drillDrain,
	"election": drillElection,
	"failover": drillFailover,
	"health":   drillHealth,
	"moves":    drillMigrations,
	"orders":   drillRequests,
	"outage":   drillOutage,
	"restart":  drillRestart,
	"settings": drillSettings,
	"planned":  drillPlanned,
	"syncs":    drillSlowSyncs,
	"teardown": drillTeardown,

	BadBlock:   drillBadBlock,
	Blackout:   drillBlackout,
	Correction: drillCorrection,
	Deploy:     drillDeploy,
	Laggard:    drillLaggard,
	Overload:   drillOverload,
	Recovery:   drillRecovery,
	Rot:        drillRot,
}

// env is a converged world, with the means to disturb and check it.
type env struct {
	*world.World
	clients  *client.Pool
	faults   *fault.Injector
	checkers *check.Checkers
	begun    int64 // when the drill began
}

const (
	failsOver       = "a failover takes one lease"
	keepsVMs        = "a short disturbance ends no VM"
	suspendsNothing = "an election or a planned restart suspends nothing"
	survivesOutage  = "an outage restarts no VM"
	requestsArrive  = "a request reaches its host at once"
	failuresHandled = "a failure of a guest is handled in time"
	drainAsPlanned  = "a drain does what its dry run shows"
	lossAsForecast  = "a loss does what its rehearsal shows"
	requestsSucceed = "an accepted move or snapshot succeeds without faults"
	noLeftovers     = "deleted resources leave nothing behind"

	// roundTrips is the time for a few messages, ticks and disk writes in a healed world.
	roundTrips = time.Second
	// inventoryTime is how long a new daemon may take to find its VMs.
	inventoryTime = 2 * time.Second
	// restartLimit is the time for the assignment, the drop of the lost copy, and the boot.
	restartLimit = 15 * time.Second
	// electionLimit allows for several split votes.
	electionLimit = 15 * time.Second
	// continueLimit is how long a suspended VM may take to continue, once its host can reach a leader.
	continueLimit = 3 * time.Second
)

// Names returns the names of the drills that suit any world, sorted.
func Names() []string {
	special := []string{Blackout, Correction, Deploy, Rot, BadBlock, Laggard, Overload, Recovery}
	names := slices.Sorted(maps.Keys(drills))
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(special, name) })
}

// Run waits until all delayed messages have arrived, and runs a drill.
func Run(name string, of *world.World, clients *client.Pool, faults *fault.Injector, checkers *check.Checkers) {
	w := &env{World: of, clients: clients, faults: faults, checkers: checkers}
	if wait := time.Duration(w.Net.LastArrival - w.Now); wait > 0 {
		w.RunFor(wait)
	}

	w.expect("desired equals observed", w.checkers.LeaseRecoveryLimit(), "not all hosts have a lease", w.haveAllLeases)
	w.checkers.AwaitConvergence("desired equals observed", "healing")
	if w.IsOver() {
		return
	}

	w.begun = w.Now
	w.CountEvent("Drill" + strings.ToUpper(name[:1]) + name[1:])
	w.TraceText(nil, "drill: "+name)

	disturbsMachine := slices.Contains([]string{"election", "failover", "planned", "restart", "outage", "syncs", Laggard, Blackout, Overload, Recovery}, name)
	if !disturbsMachine {
		w.expectNoBlame()
	}
	drills[name](w, w.Stream("drill"))
}

// expect fails the run with the text otherwise, unless cond holds within limit.
func (w *env) expect(promise string, limit time.Duration, otherwise string, cond func() bool) {
	end := w.Now + int64(limit)
	for !w.IsOver() && !cond() {
		if w.Now >= end {
			w.FailRun(promise, "after %v, %s\n%s", limit, otherwise, w.DescribeNodes())
		}
		w.RunFor(w.Config.Tick)
	}
}

// expectNoKill fails the run if one of the guests is stopped or killed within d.
func (w *env) expectNoKill(guests []*world.Guest, d time.Duration, after string) {
	w.RunFor(d)
	for _, g := range guests {
		w.checkers.Count("drills")
		if g.Dying || g.Exits {
			w.FailRun(keepsVMs, "%s: %s was ended after %s\n%s", g.Machine.Name, g.Instance, after, w.DescribeNodes())
		}
	}
}

// expectNoSuspension fails the run if one of the guests was suspended during the drill.
func (w *env) expectNoSuspension(guests []*world.Guest, after string) {
	for _, g := range guests {
		w.checkers.Count("drills")
		if g.WasSuspendedSince(w.begun) {
			w.FailRun(suspendsNothing, "%s: %s was suspended after %s\n%s", g.Machine.Name, g.Instance, after, w.DescribeNodes())
		}
	}
}

// until returns the time from now until a real time.
func (w *env) until(end int64) time.Duration { return time.Duration(end - w.Now) }

// realDuration returns how long ms milliseconds take on the slowest clock.
func (w *env) realDuration(ms uint32) time.Duration {
	slowestRate := 1 - float64(w.Settings.DriftPpm)/1e6
	return time.Duration(float64(ms) * float64(time.Millisecond) / slowestRate)
}
