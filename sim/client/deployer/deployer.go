// Package deployer has the simulated users of 'blixard deploy'.
//
// A user runs package rpc/deploy/rollout itself. Only the transport differs from rpc/deploy: requests become commands
// here, a read takes the leader's state, and no image is prefetched.
package deployer

import (
	"errors"
	"fmt"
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
	// AfterHealing lets the command run outside of the phase with faults. Any other is killed at the end of that phase.
	AfterHealing bool
	// Session is the id of the session that holds the lock of the deploy.
	Session uint64

	// Ended is set at any end, and Finished if the rollout has reached its last step.
	Ended, Finished bool
	Failure         *rollout.Error

	user               *User
	then               func()
	plan               *rollout.Plan
	rollout            *rollout.Rollout
	changes            int
	renewedAt, beganAt int64 // beganAt is of the step
	recoveryFailed     bool
}

// User runs one deploy at a time.
type User struct {
	w        *world.World
	begin    func(*client.Operation, func(*client.Operation))
	revision uint64 // of the last answer
}

// NewUser returns the user with a number.
func NewUser(w *world.World, pool *client.Pool, number int) *User {
	world.Observe(w, func(e world.GuestStarted) { breakGuest(w, e.Guest) })
	u := &User{w: w, begin: pool.NewCaller(number, fmt.Sprint("deployer", number))}
	world.Observe(w, func(world.ClusterLost) { u.revision = 0 })
	return u
}

// Start starts the users of the workload. They deploy the same project until the world is healed, and again after each call of resume.
func Start(w *world.World, pool *client.Pool) (resume func()) {
	var idle []func()
	for i := range pool.Workload.Deployers {
		u := NewUser(w, pool, i)
		r := w.Stream(fmt.Sprint("deploys", i))
		var source Source
		var next func()
		next = func() {
			if source.Replicas == 0 || r.IntN(3) > 0 { // otherwise the user repeats the command
				source = DrawSource(r, true)
			}
			kind := r.IntN(12)
			d := &Deploy{Source: source, KillAt: r.IntN(40), StallAt: r.IntN(60), then: next, Options: rollout.Options{
				Down: kind == 0, Rollback: kind == 1 || kind == 2, Prune: r.IntN(2) == 0, DeleteData: kind%3 == 0 && r.IntN(3) == 0, Copies: uint32(r.IntN(3))}}
			w.RunLater(chance.Exponential(r, 3*time.Second, 20*time.Second), func() {
				if w.Phase == world.Safety {
					u.Begin(d)
				} else {
					idle = append(idle, next)
				}
			})
		}
		next()
	}
	return func() {
		for _, next := range idle {
			next()
		}
		idle = nil
	}
}

// Begin starts a deploy. The deploy ends at once if another one has the lock.
func (u *User) Begin(d *Deploy) {
	d.user = u
	d.Options.BootTimeoutMs = 30_000
	d.send(client.NewOperation(&logv1.SessionOp{Lock: rollout.Lock(projectName)}), func(op *client.Operation) {
		if op.Error != nil {
			d.end("DeployExcluded")
			return
		}
		d.Session = op.Revision
		d.renewedAt = u.w.Now
		d.read(func(view *cluster.State) { d.provide(missingImages(view)) })
	})
}

func (d *Deploy) end(event string) {
	d.user.w.CountEvent(event)
	d.Ended = true
	if d.then != nil {
		d.then()
	}
}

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
		if op.Unknown {
			d.end("DeployKilled")
		} else if op.Error.GetReason() == text.SessionEnded.Name {
			d.end("DeployFenced")
		} else {
			then(op)
		}
	})
}

// read waits for a leader that has applied the user's last change.
func (d *Deploy) read(then func(*cluster.State)) {
	w := d.user.w
	if view := w.View(); d.isLate() {
		d.end("DeployKilled")
	} else if view != nil && view.Revision() >= d.user.revision {
		then(view)
	} else {
		w.RunLater(int64(500*time.Millisecond), func() { d.read(then) })
	}
}

func (d *Deploy) provide(ops []*client.Operation) {
	if len(ops) > 0 {
		d.send(ops[0], func(*client.Operation) { d.provide(ops[1:]) })
		return
	}
	d.read(func(view *cluster.State) {
		var err error
		d.plan, err = d.Plan(view)
		d.checkRefusal(view, err)
		if err != nil {
			d.release("DeployRefused")
			return
		}
		d.user.w.TraceText(nil, fmt.Sprintf("deploy: %d begins with %+v, rollback %t", d.Session, d.Source, d.Options.Rollback))
		world.Emit(d.user.w, Planned{Deploy: d})
		d.rollout = rollout.New(d.plan)
		d.next(rollout.Result{})
	})
}

func (d *Deploy) release(event string) {
	d.send(client.NewOperation(&logv1.SessionOp{Id: d.Session, End: true}), func(*client.Operation) { d.end(event) })
}

func (d *Deploy) next(res rollout.Result) {
	w := d.user.w
	if w.Now-d.renewedAt > renewal {
		d.renewedAt = w.Now
		d.send(client.NewOperation(&logv1.SessionOp{Id: d.Session}), func(*client.Operation) { d.next(res) })
		return
	}
	res.NowMs = w.Now / int64(time.Millisecond)
	step := d.rollout.Next(res)
	for _, e := range step.Events {
		w.TraceText(nil, "deploy: "+e.VM+" "+e.Text)
		d.recoveryFailed = d.recoveryFailed || isAbandoned(e)
	}
	if !step.Repeated {
		d.beganAt = w.Now
	}
	w.RunLater(step.PauseMs*int64(time.Millisecond), func() { d.read(func(view *cluster.State) { d.perform(view, step) }) })
}

func (d *Deploy) perform(view *cluster.State, step rollout.Step) {
	w := d.user.w
	switch req := step.Request.(type) {
	case nil:
		d.Finished = true
		d.Failure = d.rollout.Failure
		d.checkResult(view)
		if d.Failure == nil {
			d.release("DeploySucceeded")
		} else {
			w.TraceText(nil, "deploy: "+d.Failure.Error())
			d.release("DeployFailed")
		}
	case *blixardv1.PrefetchImageRequest, *blixardv1.StreamVMLogsRequest:
		d.next(rollout.Result{})
	case *blixardv1.GetVolumeRequest:
		d.next(rollout.Result{TimedOut: view.Volume(req.Name) != nil})
	case *blixardv1.GetVMRequest:
		res := observe(view, &blixardv1.WaitVMRequest{Name: req.Name, Condition: blixardv1.VMCondition_VM_CONDITION_DELETED})
		res.TimedOut = false
		if res.VM == nil {
			res.Err = errGone
		}
		d.next(res)
	case *blixardv1.WaitVMRequest:
		res := observe(view, req)
		if w.Now-d.beganAt > waitLimit {
			res.Err = errors.New("timed out")
		}
		d.next(res)
	case *blixardv1.BatchCreateVMsRequest:
		d.createAll(view, req.Requests, nil)
	default:
		d.change(view, req, d.next)
	}
}

// createAll sends the requests of a batch one by one, because each is a command of its own.
func (d *Deploy) createAll(view *cluster.State, requests []*blixardv1.CreateVMRequest, results []rollout.Result) {
	if len(requests) == 0 {
		d.next(rollout.Result{Batch: results})
		return
	}
	d.change(view, requests[0], func(res rollout.Result) { d.createAll(view, requests[1:], append(results, res)) })
}

func (d *Deploy) change(view *cluster.State, req proto.Message, then func(rollout.Result)) {
	op := operationOf(req)
	delay := int64(0)
	op.Command.IfSession = d.Session
	d.changes++
	if d.changes == d.KillAt {
		d.end("DeployKilled")
		return
	} else if d.changes == d.StallAt {
		delay = stall
	}
	d.checkRequest(view, op.Command)
	d.user.w.RunLater(delay, func() {
		d.send(op, func(op *client.Operation) {
			res := rollout.Result{Err: asError(op.Error)}
			if op.VM != nil {
				res.VM = resource.VM(op.VM, noName)
			}
			then(res)
		})
	})
}
