package client

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// client is one simulated user.
type client struct {
	index         int
	w             *world.World
	pool          *Pool
	workload      *Workload
	choice        *rand.Rand           // draws operations and their timing
	snapshotRand  *rand.Rand           // of snapshots
	migrationRand *rand.Rand           // of migrations
	templateRand  *rand.Rand           // of templates
	source        rand.PCG             // reseeded for each operation, so that removing one doesn't change the others
	rand          *rand.Rand           // draws from source
	touched       string               // the VM that the client changed last
	queued        []Call               // scripted operations that wait for the current one
	lastRead      map[string]*logv1.VM // the VMs of the latest responses, by name
	revision      uint64               // of the cluster, from the last response
	revisionTime  revisionStamp        // when revision was current
	clockError    int64                // of its wall clock: up to hours
	op            *Operation
	request       core.Request // of op
	attempts      int
	server        int           // index of the server of the last attempt
	attempt       uint64        // unique across clients; responses to older attempts are ignored
	arrived       int           // how many attempts may have reached a server
	random        bool          // draws its own operations
	next          func(*client) // begins its next random operation
	done          func(*Operation)

	pulled *logv1.AddContainerOp // the second step of the current pull
}

// revisionStamp is a time and generation at which a client's revision was current. The value is zero after a
// stale read.
type revisionStamp struct {
	since      int64
	generation uint64
}

const (
	maxAttempts = 6
	// minDedupeWindow is the shortest time for which a response is kept: the shortest valid window on
	// the fastest clock.
	minDedupeWindow = int64(time.Minute * 10 / 11)
)

// beginOp starts an operation. If done is set, it is called when the operation ends.
func (c *client) beginOp(op *Operation, done func(*Operation)) {
	op.Client = c.index
	op.Call = c.w.Now
	c.pool.recordLeases(op)
	if op.Verb == RemoveLostNode || op.Verb == ConfirmOff {
		c.pool.recordClaimedLoss(op)
	}

	c.source.Seed(c.w.Config.Seed, c.momentSeed())
	c.op = op
	c.done = done
	c.attempts = 0
	c.arrived = 0
	c.pool.History = append(c.pool.History, op)
	c.w.LogEvent(nil, operationStart{op})

	c.request = c.buildRequest(op)
	c.sendAttempt()
}

// momentSeed returns a seed that depends only on the client and the time.
func (c *client) momentSeed() uint64 {
	return chance.Scramble(uint64(c.w.Now) ^ (uint64(c.index) << 56))
}

// isCurrent reports whether an attempt is the latest one of an open operation.
func (c *client) isCurrent(attempt uint64) bool { return c.op != nil && c.attempt == attempt }

// stampRequest gives a command its payload hash, principal and a new request id.
func (c *client) stampRequest(cmd *logv1.Command, revision uint64) {
	payload := &logv1.Command{Op: cmd.Op, IfUid: cmd.IfUid, IfRevision: cmd.IfRevision, Tags: cmd.Tags, Project: cmd.Project}
	hash := sha256.Sum256(logv1.Encode(payload))
	cmd.PayloadHash = hash[:]
	cmd.RequestId = c.requestID(revision)
	if cmd.Principal == "" {
		cmd.Principal = c.userName()
	}
}

// requestKey returns the key under which the cluster stores the answer to a command.
func requestKey(cmd *logv1.Command) string { return cmd.Principal + "\x00" + cmd.RequestId }

// userName returns the client's user, whom two clients share.
func (c *client) userName() string { return fmt.Sprintf("user%d", (c.index+1)/2) }

func (c *client) requestID(revision uint64) string {
	return fmt.Sprintf("%d-%016x%016x", revision, c.rand.Uint64(), c.rand.Uint64())
}

// readRevision reads the applied revision of any server, which may lag. Without a server the revision
// stays 0, until the refusal of the first request corrects it.
func (c *client) readRevision() {
	for _, m := range c.w.ServerMachines() {
		if m.Daemon == nil || m.Daemon.Paused {
			continue
		}
		if state := m.Daemon.Node.State(); state != nil {
			c.revision = state.Revision()
			c.revisionTime = revisionStamp{}
			return
		}
	}
}

// updateRevision stores the revision that comes with a response.
func (c *client) updateRevision(response world.Response) {
	if response.Applied == 0 {
		return
	}
	c.revision = response.Applied
	c.revisionTime = revisionStamp{}
	if c.op.Verb != StaleGet {
		c.revisionTime = revisionStamp{since: c.op.Call, generation: c.w.Generation}
	}
}

func isIDExpired(r *core.Reply) bool {
	return r != nil && r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
}

// checkExpired checks that an expired id has an old revision, or one of an earlier generation.
// Clocks must not matter.
func (c *client) checkExpired() {
	w := c.w
	age := w.Now - c.revisionTime.since
	if c.revisionTime.generation != w.Generation || age >= minDedupeWindow {
		return
	}

	user := c.request.Command.GetPrincipal()
	revision, _ := record.RequestRevision(c.request.Command.RequestId)
	isUpToFuture := slices.ContainsFunc(c.pool.ahead[user], func(future uint64) bool { return revision <= future })
	switch {
	case c.pool.answers.displaced[user] > c.revision:
		w.Excuse(exemption.DisplacedAnswer)
	case isUpToFuture:
		w.Excuse(exemption.FutureRequestID)
	default:
		w.FailRun("a retry gets the first answer", "%v: its id has expired, and a server reported revision %d only %v ago",
			c.op, c.revision, time.Duration(age))
	}
}

// renewRequestID gives a request a new id. The first had expired when it reached the cluster,
// so the request was not executed.
func (c *client) renewRequestID() {
	c.w.CountEvent("RequestIDRenewed")
	world.Emit(c.w, RequestExpired{Key: c.op.Key, Revision: c.revision})

	cmd := proto.CloneOf(c.request.Command)
	cmd.RequestId = c.requestID(c.revision)
	c.op.Key = requestKey(cmd)
	c.request.Command = cmd
	c.attempts = 0
	c.arrived = 0
}

// sendAttempt sends the request to the next server, or gives up.
func (c *client) sendAttempt() {
	if c.givesUp() {
		c.giveUpOrWait()
		return
	}

	c.attempts++
	c.attempt = c.w.NextAttempt()
	request := c.newRequest(c.nextServer())
	c.w.SendRequest(request)
	c.disturbRequest(request)

	c.retryAfter(int64(world.AttemptTimeout) + chance.Uniform(c.rand, 0, time.Second))
}

// givesUp decides whether the client makes no further attempt.
func (c *client) givesUp() bool {
	// Operators make this draw too, although they ignore it. Without it, their later draws would differ.
	isTired := c.attempts >= maxAttempts || (c.attempts > 0 && chance.Occurs(c.rand, 0.1))
	if c.random {
		return isTired
	}
	return c.w.Now-c.op.Call > int64(time.Minute)
}

// nextServer returns a random server for the first attempt, and the following one for each retry.
func (c *client) nextServer() *world.Machine {
	servers := c.w.ServerMachines()
	if c.attempts == 1 {
		c.server = c.rand.IntN(len(servers))
	}
	c.server++
	return servers[c.server%len(servers)]
}

// disturbRequest sometimes duplicates a request that was just sent, or breaks its connection.
func (c *client) disturbRequest(request *world.Request) {
	w := c.w
	place := request.Server.Place()

	mayBeDuplicated := c.random && request.Input.Command != nil
	if mayBeDuplicated {
		if delay, ok := w.DrawFailpoint("DuplicateLate", place, w.Rates.DuplicateLate, time.Second, 3*time.Minute); ok {
			sendLateDuplicate(w, *request, delay)
		}
	}

	if delay, ok := w.DrawFailpoint("Disconnect", place, w.Rates.Disconnect, 0, time.Second); ok {
		c.retryAfter(int64(delay))
	}
}

// newRequest returns the current attempt, for a server.
func (c *client) newRequest(server *world.Machine) *world.Request {
	attempt := c.attempt
	cmd := c.request.Command

	return &world.Request{
		Server: server,
		Input:  c.request,
		Call:   c.publicCall(),
		Rand:   c.rand,
		OnArrival: func() {
			if cmd == c.request.Command { // also earlier attempts and late duplicates
				c.arrived++
			}
		},
		OnResponse: func(response world.Response) {
			if c.isCurrent(attempt) {
				c.handleResponse(server, response)
			}
		},
	}
}

// giveUpOrWait ends an operation with an unknown outcome. Some clients instead repeat the request
// minutes later, as a user does with --request-id.
func (c *client) giveUpOrWait() {
	w := c.w
	if c.random && w.Phase == world.Safety {
		pause, ok := w.DrawFailpoint("RetryLate", w.Machines[0].Place(), w.Rates.DuplicateLate, time.Second, 3*time.Minute)
		if ok {
			c.retryLate(pause)
			return
		}
	}
	c.finishOp(nil)
}

// retryLate begins a new series of attempts after a pause, unless the faults have ended by then.
func (c *client) retryLate(pause time.Duration) {
	c.attempt = c.w.NextAttempt() // no response or timer has this number
	attempt := c.attempt

	c.w.RunLater(int64(pause), func() {
		if c.attempt != attempt { // the cluster was lost
			return
		}

		c.attempts = 0
		if c.w.Phase == world.Safety {
			c.sendAttempt()
		} else {
			c.finishOp(nil)
		}
	})
}

// sendLateDuplicate delivers a duplicate of a request after a long delay, as if a paused server had held
// it. After healing, the duplicate arrives only in a restored cluster, where it must have no effect.
func sendLateDuplicate(w *world.World, duplicate world.Request, after time.Duration) {
	generation := w.Generation
	duplicate.OnResponse = func(world.Response) {}
	w.RunLater(int64(after), func() {
		if w.Phase == world.Safety || w.Generation > generation {
			w.DeliverRequest(&duplicate)
		}
	})
}

// handleResponse retries or finishes the current operation.
func (c *client) handleResponse(server *world.Machine, response world.Response) {
	reply := response.Reply
	if needsRetry(reply) {
		c.attempt = 0
		c.retryAfter(chance.Uniform(c.rand, 50*time.Millisecond, time.Second))
		return
	}

	isExpired := isIDExpired(reply)
	if isExpired {
		c.checkExpired()
	}
	c.updateRevision(response)

	// A new id is safe only if no other attempt has arrived, because that one may have been executed.
	if isExpired && c.arrived == 1 {
		c.renewRequestID()
		c.sendAttempt()
		return
	}

	c.finishOp(reply)
}

// needsRetry reports whether a server has failed to answer a request.
func needsRetry(reply *core.Reply) bool {
	if reply == nil || reply.Error != nil {
		return true
	}
	code := reply.Response.GetError().GetCode()
	return code == logv1.ErrorCode_ERROR_CODE_NO_QUORUM || code == logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN
}

// retryAfter sends the next attempt after a timeout or backoff, unless the current one ends first.
func (c *client) retryAfter(delay int64) {
	attempt := c.attempt
	c.w.ScheduleTimeout(delay, attempt, func() {
		if c.isCurrent(attempt) {
			c.sendAttempt()
		}
	})
}

// finishOp records the result of the current operation. A nil reply means that the outcome is
// unknown.
func (c *client) finishOp(reply *core.Reply) {
	op := c.op
	w := c.w
	c.op = nil
	c.attempt = 0

	w.HashValue(uint64(op.Verb))
	if reply == nil || isIDExpired(reply) {
		op.Unknown = true
		w.CountEvent("Unknown")
	} else {
		op.Return = w.Now
		op.recordResult(reply)
		w.HashValue(op.Revision)
	}

	// The sequential model has no roles: see the checker "access".
	if op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED {
		c.pool.History = slices.DeleteFunc(c.pool.History, func(o *Operation) bool { return o == op })
	}

	world.Emit(w, OperationEnded{Operation: op})
	c.pool.known.recordResult(op)
	c.rememberVM(op)
	w.LogEvent(nil, op)

	if c.done != nil {
		c.done(op)
	}
	if c.random {
		c.scheduleNext()
	}
}
