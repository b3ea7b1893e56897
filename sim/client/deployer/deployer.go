// Package deployer has the simulated users of 'blixard deploy'.
//
// A user runs deploy.Plan and package rpc/deploy/rollout, with the real handlers of the API. Only deploy.Execute is
// replaced, because it sleeps. A read takes the leader's state, no image is prefetched, and a backup is only an id.
package deployer

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

const (
	renewal   = int64(5 * time.Second)
	waitLimit = int64(time.Minute)
	// stall is longer than a session lasts without a renewal.
	stall = int64(40 * time.Second)
)

// Deploy is one run of the command.
type Deploy struct {
	Source
	Options rollout.Options
	// The command is killed, or its machine sleeps, before the change with this number; 0: never.
	KillAt, StallAt int
	// Stops is a VM that the user stops before the plan, or "".
	Stops string
	// AfterHealing lets the command run outside of the phase with faults. Any other is killed at the end of that phase.
	AfterHealing bool
	// LockSession is the id of the session that holds the lock of the deploy.
	LockSession uint64

	// Ended is set at any end, and Finished if the rollout has reached its last step.
	Ended, Finished bool
	Failure         *rollout.Error
	// LacksRoom is set if the deploy has not begun, because a pod does not fit.
	LacksRoom bool

	user        *User
	then        func()
	plan        *rollout.Plan
	rollout     *rollout.Rollout
	conduct     conduct
	changes     int
	hosts       int // the number of hosts at the time of the plan
	renewedAt   int64
	stepBeganAt int64
	abandoned   map[string]bool     // the services whose rollback has stopped for a good reason
	served      map[string]bool     // whether each VM served at its last read
	waits       map[string]openWait // by the name in the request
}

// User runs one deploy at a time.
type User struct {
	w        *world.World
	begin    func(*client.Operation, func(*client.Operation))
	revision uint64 // of the last answer
	// planned has the deploys of all users since the last restore of the cluster, the newest last.
	planned []*Deploy
}

// NewUser returns the user with a number.
func NewUser(w *world.World, pool *client.Pool, number int) *User {
	world.Observe(w, func(e world.GuestStarted) { breakGuest(w, e.Guest) })
	world.Observe(w, func(e world.GuestSwitched) { breakGuest(w, e.Guest) })
	u := &User{w: w, begin: pool.NewCaller(number, fmt.Sprint("deployer", number))}
	world.Observe(w, func(world.ClusterLost) {
		u.revision = 0
		u.planned = nil
	})
	world.Observe(w, func(e world.GuestStarted) { u.noteGuest(e.Guest) })
	world.Observe(w, func(e world.GuestSwitched) { u.noteGuest(e.Guest) })
	world.Observe(w, func(e Planned) { u.planned = append(u.planned, e.Deploy) })
	return u
}

// Start starts the users of the workload. They deploy the same project until the world is healed, and again after each call of resume.
func Start(w *world.World, pool *client.Pool) (resume func()) {
	var idleUsers []*randomUser
	for i := range pool.Workload.Deployers {
		u := &randomUser{User: NewUser(w, pool, i), rand: w.Stream(fmt.Sprint("deploys", i)), workload: pool.Workload, idle: &idleUsers}
		u.scheduleDeploy()
	}

	return func() {
		for _, u := range idleUsers {
			u.scheduleDeploy()
		}
		idleUsers = nil
	}
}

// A randomUser runs one random deploy after the other.
type randomUser struct {
	*User
	rand     *rand.Rand
	workload *client.Workload
	source   Source         // of the last deploy
	idle     *[]*randomUser // the list that the user joins when the faults have ended
}

func (u *randomUser) scheduleDeploy() {

	u.w.RunLater(chance.Exponential(u.rand, 3*time.Second, 20*time.Second), func() {
		if u.w.Phase == world.Safety {
			d := u.drawDeploy()
			d.then = u.scheduleDeploy
			u.Begin(d)
		} else {
			*u.idle = append(*u.idle, u)
		}
	})
}

func (u *randomUser) drawDeploy() *Deploy {
	r := u.rand
	mayBreak := r.IntN(3) > 0
	other := DrawSource(r, mayBreak)
	other.Sharing = DrawSharing(r, u.workload)

	isFirst := u.source.Replicas == 0
	switch draw := r.IntN(5); {
	case isFirst, draw == 0:
		u.source = other
	case draw == 1: // the user repeats the command
	case draw == 2:
		u.source = u.lastGoodSource(u.source).scaledAndBroken(r)
		u.source.Update = other.Update
	default:
		u.source = u.lastGoodSource(other).edited(r, other)
		u.source.Sharing = other.Sharing
		u.source.Skipped = chance.Pick(r, "", "", "", "", Nix, Cache)
	}

	stops := ""
	if r.IntN(10) == 0 {
		stops = chance.Pick(r, Nix, Cache+"-1")
	}

	kind := r.IntN(12)
	return &Deploy{
		Source:  u.source,
		KillAt:  r.IntN(40),
		StallAt: r.IntN(60),
		Stops:   stops,
		Options: rollout.Options{
			Down:       kind == 0,
			Rollback:   kind == 1 || kind == 2,
			Backup:     kind >= 8,
			Reboot:     kind == 3,
			Prune:      r.IntN(2) == 0,
			DeleteData: kind%3 == 0 && r.IntN(3) == 0,
			CopyCount:  uint32(r.IntN(3)),
		},
	}
}

// lastGoodSource returns the source of the last successful deploy, or else the fallback.
func (u *User) lastGoodSource(fallback Source) Source {
	for _, d := range slices.Backward(u.planned) {
		if d.hasSucceeded() && d.usesSource() {
			return d.Source
		}
	}
	return fallback
}

func (d *Deploy) hasSucceeded() bool { return d.Finished && d.Failure == nil }
func (d *Deploy) usesSource() bool   { return !d.Options.Down && !d.Options.Rollback }

func (d *Deploy) backupID() string { return fmt.Sprint("before-", d.LockSession) }

// Begin starts a deploy. The deploy ends at once if another one has the lock.
func (u *User) Begin(d *Deploy) {
	d.user = u
	d.waits = map[string]openWait{}
	d.abandoned = map[string]bool{}
	d.served = map[string]bool{}
	d.Options.BootTimeoutMs = 30_000

	lock := client.NewOperation(&logv1.SessionOp{Lock: rollout.Lock(projectName)})
	d.send(lock, func(op *client.Operation) {
		if op.Error != nil {
			d.end("DeployExcluded")
			return
		}
		d.LockSession = op.Revision
		d.Options.Saved = map[string]string{DB: d.backupID(), Nix: d.backupID()}
		d.renewedAt = u.w.Now
		d.read(func(view *cluster.State) { d.provide(d.preparations(view)) })
	})
}

// end ends the deploy, and counts its outcome under the name event.
func (d *Deploy) end(event string) {
	d.user.w.CountEvent(event)
	d.Ended = true
	if d.then != nil {
		d.then()
	}
}

// isLate reports whether the deploy must be killed, because the phase with faults has ended.
func (d *Deploy) isLate() bool { return d.user.w.Phase != world.Safety && !d.AfterHealing }

// send sends a change, and ends the deploy if its outcome is unknown.
func (d *Deploy) send(op *client.Operation, then func(*client.Operation)) {
	u := d.user
	if d.isLate() {
		d.end("DeployKilled")
		return
	}

	u.begin(op, func(op *client.Operation) {
		u.revision = max(u.revision, op.Revision)
		switch {
		case op.Unknown:
			d.end("DeployKilled")
		case op.Error.GetReason() == text.SessionEnded.Name:
			d.end("DeployFenced")
		default:
			then(op)
		}
	})
}

// read waits for a leader that has applied the user's last change.
func (d *Deploy) read(then func(*cluster.State)) {
	w := d.user.w
	view := w.View()
	switch {
	case d.isLate():
		d.end("DeployKilled")
	case view != nil && view.Revision() >= d.user.revision:
		then(view)
	default:
		w.RunLater(int64(500*time.Millisecond), func() { d.read(then) })
	}
}

func (d *Deploy) preparations(view *cluster.State) []*client.Operation {
	ops := missingImages(view)
	if view.VM(d.Stops) != nil {
		stop := client.NewOperation(&logv1.PowerOp{Name: d.Stops})
		stop.Command.IfSession = d.LockSession // a late stop would disturb another deploy
		ops = append(ops, stop)
	}
	return ops
}

// provide sends the operations that the project needs in advance, and then starts the rollout.
func (d *Deploy) provide(ops []*client.Operation) {
	if len(ops) == 0 {
		d.read(d.startRollout)
		return
	}
	d.send(ops[0], func(*client.Operation) { d.provide(ops[1:]) })
}

func (d *Deploy) startRollout(view *cluster.State) {
	plan, err := d.Plan(view)
	d.plan = plan
	d.checkRefusal(view, err)
	if err != nil {
		d.release("DeployRefused")
		return
	}

	w := d.user.w
	w.TraceText(nil, fmt.Sprintf("deploy: %d begins with %+v, rollback %t", d.LockSession, d.Source, d.Options.Rollback))
	if pod := refusedPod(plan); pod != nil {
		w.TraceText(nil, fmt.Sprintf("deploy: %s is refused: %q", pod.Name, pod.Outcome.Refusal.GetMessage()+pod.Outcome.NoHostReason))
		d.LacksRoom = lacksRoom(pod.Outcome)
		d.release("DeployRefused")
		return
	}

	d.hosts = view.HostCount()
	d.conduct = conduct{before: view, restartedAt: map[string]int64{}, hasRunNew: map[string]bool{}, seen: map[string]*logv1.VM{}}
	world.Emit(w, Planned{Deploy: d})
	d.rollout = rollout.New(plan)
	d.next(rollout.Result{})
}

// release ends the session with the lock, and then the deploy.
func (d *Deploy) release(event string) {
	endSession := client.NewOperation(&logv1.SessionOp{Id: d.LockSession, End: true})
	d.send(endSession, func(*client.Operation) { d.end(event) })
}

// next gives the rollout the result of its last step, and schedules the next step. A due renewal of the session comes first.
func (d *Deploy) next(res rollout.Result) {
	w := d.user.w
	if w.Now-d.renewedAt > renewal {
		d.renewedAt = w.Now
		renew := client.NewOperation(&logv1.SessionOp{Id: d.LockSession})
		d.send(renew, func(*client.Operation) { d.next(res) })
		return
	}

	res.NowMs = w.Now / int64(time.Millisecond)
	step := d.rollout.Next(res)
	for i, event := range step.Events {
		w.TraceText(nil, "deploy: "+event.VM+" "+event.Text)
		if d.isAbandoned(event, step.Events[i+1:], res.VM) {
			d.abandoned[ServiceOf(&logv1.VM{Name: event.VM})] = true
		}
	}
	if !step.Repeated {
		d.stepBeganAt = w.Now
	}

	w.RunLater(step.PauseMs*int64(time.Millisecond), func() {
		d.read(func(view *cluster.State) { d.perform(view, step) })
	})
}

// perform answers the request of a step from view, or sends it as a change.
func (d *Deploy) perform(view *cluster.State, step rollout.Step) {
	switch req := step.Request.(type) {
	case nil:
		d.finish(view)
	case *blixardv1.PrefetchImageRequest, *blixardv1.StreamVMLogsRequest:
		d.next(rollout.Result{})
	case *blixardv1.GetVolumeRequest:
		d.next(rollout.Result{TimedOut: view.Volume(req.Name) != nil})
	case *blixardv1.GetVMRequest:
		res := d.getVM(view, req.Name)
		d.served[req.Name] = serves(res.VM)
		d.next(res)
	case *blixardv1.WaitVMRequest:
		res := d.waitVM(view, req)
		if d.user.w.Now-d.stepBeganAt > waitLimit {
			res.Err = errors.New("timed out")
		}
		d.next(res)
	case *blixardv1.BatchCreateVMsRequest:
		d.createAll(view, req.Requests, nil)
	default:
		d.change(view, req, d.next)
	}
}

// finish checks the result of a rollout that has reached its end, and releases the lock.
func (d *Deploy) finish(view *cluster.State) {
	if d.plan.OnlyMovesVolumes() && d.rollout.Failure == nil {
		d.user.w.CountEvent("DeployGathers")
		d.startRollout(view)
		return
	}

	d.Finished = true
	d.Failure = d.rollout.Failure
	if d.Failure != nil && d.Failure.IsViolation {
		d.user.w.FailRun(InOrder, "the deploy %d of %+v with %+v: %v", d.LockSession, d.Source, d.Options, d.Failure)
	}
	d.checkResult(view)

	if d.Failure != nil {
		d.user.w.TraceText(nil, "deploy: "+d.Failure.Error())
		d.release("DeployFailed")
		return
	}
	d.release("DeploySucceeded")
}

// createAll sends the requests of a batch one by one, because each is a command of its own.
func (d *Deploy) createAll(view *cluster.State, requests []*blixardv1.CreateVMRequest, results []rollout.Result) {
	if len(requests) == 0 {
		d.next(rollout.Result{Batch: results})
		return
	}
	d.change(view, requests[0], func(res rollout.Result) { d.createAll(view, requests[1:], append(results, res)) })
}

// change sends a request under the lock, unless the deploy is killed at this point.
func (d *Deploy) change(view *cluster.State, req proto.Message, then func(rollout.Result)) {
	op, err := d.operationOf(view, req)
	if err != nil {
		then(rollout.Result{Err: err})
		return
	}
	op.Command.IfSession = d.LockSession

	d.changes++
	if d.changes == d.KillAt {
		d.end("DeployKilled")
		return
	}
	var delay int64
	if d.changes == d.StallAt {
		delay = stall
	}

	if op.Command.GetMigrateVm() != nil {
		d.user.w.CountEvent("DeployMoves")
	}
	d.checkRequest(view, op.Command)
	d.checkConduct(view, op.Command)
	d.user.w.RunLater(delay, func() {
		d.send(op, func(op *client.Operation) { then(resultOf(op)) })
	})
}

func resultOf(op *client.Operation) rollout.Result {
	res := rollout.Result{Err: asError(op.Error)}
	if op.VM != nil {
		res.VM = resource.Container(resource.VM(op.VM, noName), op.Command.GetPower().GetContainer())
	}
	return res
}
