package drill

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Overload is the drill in which slow servers under a steady load fall behind for a while.
const Overload = "overload"

// OverloadEnds is the promise of that drill.
const OverloadEnds = "an overload ends with its cause"

const (
	// With loadedWorkTime, a leader can execute about 100 requests in a second. Real servers are far faster, but the
	// timeouts and the repetitions are the same, and so is the share of its capacity at which a cluster tips over.
	loadedWorkTime = 800 * time.Microsecond
	// A cluster keeps up if it has answered each request within promptAnswer, for the time of calmPeriod.
	promptAnswer = 2 * time.Second
	calmPeriod   = 5 * time.Second
	// recoveryLimit is twice the longest timeout of a request, after which nothing of the disturbance should be left.
	recoveryLimit = time.Minute
)

// steadyLoad is a crowd of independent users. They send requests at a fixed rate, however slow the answers are.
type steadyLoad struct {
	*env
	rand     *rand.Rand
	gap      time.Duration // between two requests, on average
	timeout  time.Duration
	lateAt   int64 // the last time at which an answer was overdue
	hasEnded bool
}

// drillOverload looks for a metastable failure: work that a disturbance causes, such as repetitions and elections,
// keeps the servers too busy after that disturbance has ended. The cluster must return to the load that it has borne before.
func drillOverload(w *env, r *rand.Rand) {
	servers := w.ServerMachines()
	usual := servers[0].WorkTime
	setWorkTime(servers, loadedWorkTime)
	load := &steadyLoad{
		env:     w,
		rand:    r,
		gap:     time.Second / time.Duration(15+r.IntN(35)),
		timeout: chance.Pick(r, world.AttemptTimeout, 10*time.Second, 30*time.Second),
	}
	load.run()
	load.expectCalm("the servers can't bear the load even without a disturbance")

	length := time.Duration(5+r.IntN(15)) * time.Second
	switch r.IntN(3) {
	case 0:
		w.TraceText(nil, "overload: a burst of requests")
		for range length / load.gap {
			load.send()
		}
	case 1:
		w.TraceText(nil, "overload: one server is slow")
		cmp.Or(w.Leader(), servers[0]).WorkTime *= 20
		w.RunFor(length)
	default:
		w.TraceText(nil, "overload: all servers are slow")
		setWorkTime(servers, 10*loadedWorkTime)
		w.RunFor(length)
	}

	setWorkTime(servers, loadedWorkTime)
	load.expectCalm(fmt.Sprintf("the servers are still behind, with a request each %v and a timeout of %v", load.gap, load.timeout))
	load.hasEnded = true
	setWorkTime(servers, usual)
	w.checkers.AwaitConvergence(OverloadEnds, "an overload")
}

func setWorkTime(machines []*world.Machine, workTime time.Duration) {
	for _, m := range machines {
		m.WorkTime = workTime
	}
}

func (l *steadyLoad) run() {
	if !l.hasEnded {
		l.send()
		l.RunLater(chance.Exponential(l.rand, l.gap, 10*l.gap), l.run)
	}
}

// send changes a label of a server, through that server.
func (l *steadyLoad) send() {
	server := chance.Pick(l.rand, l.ServerMachines()...)
	cmd := client.NewOperation(&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NODE, Name: server.NodeName}).Command
	cmd.Tags = &logv1.TagChange{Labels: map[string]string{"load": l.UniqueName("request")}}
	cmd.PayloadHash = logv1.Encode(cmd)
	cmd.RequestId = fmt.Sprintf("%d-%032x", l.Newest.Index, l.NextAttempt())
	cmd.Principal = "crowd"

	isAnswered := false
	l.SendRequest(&world.Request{
		Server:     server,
		Input:      core.Request{Command: cmd, Timeout: int64(l.timeout)},
		Rand:       l.rand,
		OnResponse: func(response world.Response) { isAnswered = response.Reply != nil && response.Reply.Error == nil },
	})
	l.RunLater(int64(promptAnswer), func() {
		if !isAnswered {
			l.lateAt = l.Now
		}
	})
}

// expectCalm fails the run unless the cluster keeps up, and all hosts have leases, within recoveryLimit.
func (l *steadyLoad) expectCalm(otherwise string) {
	l.checkers.Count("drills")
	l.lateAt = l.Now
	l.expect(OverloadEnds, recoveryLimit, otherwise, func() bool { return l.Now-l.lateAt > int64(calmPeriod) && l.haveAllLeases() })
	l.TraceText(nil, "overload: the servers keep up")
}
