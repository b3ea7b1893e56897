package client

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/clock"
	"github.com/blixard/blixard/sim/world"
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
	backupRand    *rand.Rand           // of backups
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
	transferTimeout = 20 * time.Second // for attempts that transfer an archive
	maxAttempts     = 6
	// minDedupeWindow is the shortest time for which a response is kept: the shortest valid window on
	// the fastest clock.
	minDedupeWindow = int64(time.Minute * 10 / 11)
)

// beginOp starts an operation. If done is set, it is called when the operation ends.
func (c *client) beginOp(op *Operation, done func(*Operation)) {
	c.pool.LongestOwnLeaseMs = max(c.pool.LongestOwnLeaseMs, op.Spec.LeaseMs(), // a transcript has the commands of explorers, but no draws
		op.Command.GetCreateVm().GetSpec().LeaseMs(), op.Command.GetUpdateVm().GetSpec().LeaseMs())
	op.Client = c.index
	op.Call = c.w.Now
	if op.Verb == RemoveLostNode || op.Verb == ConfirmOff {
		op.node = c.w.Newest.NodeByName(op.Name).GetId()
		if op.node == 0 && c.w.Backup != nil {
			op.node = c.w.Backup.NodeByName(op.Name).GetId() // nothing was applied yet since the restore
		}
		c.pool.RemovedAsLost[op.node] = c.pool.RemovedAsLost[op.node] || op.Verb == RemoveLostNode
		m := c.w.MachineOf(op.node)
		alive := m != nil && m.On && m.BootID == c.w.Newest.Nodes[op.node].GetHost().GetBootId()
		c.pool.WronglyOff[op.node] = c.pool.WronglyOff[op.node] || alive && (op.Verb == ConfirmOff || op.Off)
	}
	c.source.Seed(c.w.Config.Seed, chance.Scramble(uint64(c.w.Now)^uint64(c.index)<<56))
	c.op = op
	c.done = done
	c.attempts = 0
	c.arrived = 0
	c.pool.History = append(c.pool.History, op)
	c.w.LogEvent(nil, operationStart{op})
	if op.Verb == UploadArchive && op.archive == nil {
		op.archive = c.pool.known.archives[op.Name]
		if c.random && c.rand.IntN(3) == 0 {
			op.host = chance.Pick(c.rand, c.w.Machines...).NodeName
		}
	}
	c.request = c.buildRequest(op)
	c.sendAttempt()
}

// stampRequest gives a command its payload hash, principal and a new request id.
func (c *client) stampRequest(cmd *logv1.Command, revision uint64) {
	sum := sha256.Sum256(logv1.Encode(&logv1.Command{Op: cmd.Op, IfUid: cmd.IfUid, IfRevision: cmd.IfRevision, Tags: cmd.Tags}))
	cmd.PayloadHash, cmd.RequestId, cmd.Principal = sum[:], c.requestID(revision), cmp.Or(cmd.Principal, c.userName())
}

func (c *client) userName() string { return fmt.Sprintf("user%d", (c.index+1)/2) }

func (c *client) requestID(revision uint64) string {
	return fmt.Sprintf("%d-%016x%016x", c.mutateRevision(revision), c.rand.Uint64(), c.rand.Uint64())
}

// readRevision reads the applied revision of any server, which may lag. Without a server the revision
// stays 0, until the refusal of the first request corrects it.
func (c *client) readRevision() {
	for _, m := range c.w.ServerMachines() {
		if d := m.Daemon; d != nil && !d.Paused && d.Node.State() != nil {
			c.revision = d.Node.State().Revision()
			c.revisionTime = revisionStamp{}
			return
		}
	}
}

// updateRevision stores the revision that comes with a response.
func (c *client) updateRevision(o world.Response) {
	if o.Applied == 0 {
		return
	}
	c.revision = o.Applied
	c.revisionTime = revisionStamp{}
	if c.op.Verb != StaleGet {
		c.revisionTime = revisionStamp{since: c.op.Call, generation: c.w.Generation}
	}
}

func isIDExpired(r *core.Reply) bool {
	return r != nil && r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
}

// checkExpired checks that an expired id has an old revision, or one of an earlier generation.
// Clocks must not matter. The exception is a user who has sent a future revision, whose ids may
// expire early. An id may also expire if too many answers have displaced one of its user.
func (c *client) checkExpired() {
	user := c.request.Command.GetPrincipal()
	if c.pool.answers.displaced[user] > c.revision {
		return
	}
	if t := c.revisionTime; c.pool.ahead[user] == nil && t.generation == c.w.Generation && c.w.Now-t.since < minDedupeWindow {
		c.w.FailRun("a retry gets the first answer", "%v: its id has expired, and a server reported revision %d only %v ago",
			c.op, c.revision, time.Duration(c.w.Now-t.since))
	}
}

// renewRequestID gives a request a new id. The first had expired when it reached the cluster,
// so the request was not executed.
func (c *client) renewRequestID() {
	c.w.CountEvent("RequestIDRenewed")
	world.Emit(c.w, RequestExpired{Key: c.op.Key, Revision: c.revision})
	cmd := logv1.Clone(c.request.Command)
	cmd.RequestId = c.requestID(c.revision)
	c.op.Key = cmd.Principal + "\x00" + cmd.RequestId
	c.request.Command = cmd
	c.attempts = 0
	c.arrived = 0
}

// sendAttempt sends the request to the next server, or gives up.
func (c *client) sendAttempt() {
	w := c.w
	tired := c.attempts >= maxAttempts || c.attempts > 0 && chance.Occurs(c.rand, 0.1)
	if !c.random { // operators retry for a minute
		tired = w.Now-c.op.Call > int64(time.Minute)
	}
	if tired {
		c.giveUpOrWait()
		return
	}
	c.attempts++
	c.attempt = w.NextAttempt()
	servers := w.ServerMachines()
	if c.attempts == 1 {
		c.server = c.rand.IntN(len(servers))
	}
	c.server++
	a := c.newRequest(servers[c.server%len(servers)])
	w.SendRequest(a)
	if a.Input.Command != nil && a.Upload == nil && c.random {
		if late, ok := w.DrawFailpoint("DuplicateLate", a.Server.Place(), w.Rates.DuplicateLate, time.Second, 3*time.Minute); ok {
			sendLateDuplicate(w, *a, late)
		}
	}
	if hangs, ok := w.DrawFailpoint("Disconnect", a.Server.Place(), w.Rates.Disconnect, 0, time.Second); ok {
		c.retryAfter(int64(hangs))
	}
	timeout := world.AttemptTimeout
	if c.op.Verb == DownloadArchive || c.op.Verb == UploadArchive {
		timeout = transferTimeout
	}
	c.retryAfter(int64(timeout) + chance.Uniform(c.rand, 0, time.Second))
}

// newRequest returns the current attempt, for a server.
func (c *client) newRequest(server *world.Machine) *world.Request {
	attempt := c.attempt
	cmd := c.request.Command
	wasReady := c.isUploadReady(c.op)
	return &world.Request{
		Server: server, Input: c.request, Rand: c.rand, Upload: c.newUpload(),
		OnArrival: func() {
			if cmd == c.request.Command { // also earlier attempts and late duplicates
				c.arrived++
			}
		},
		OnResponse: func(o world.Response) {
			if c.op != nil && c.attempt == attempt {
				c.handleResponse(server, o, wasReady)
			}
		},
	}
}

// giveUpOrWait ends an operation with an unknown outcome. Some clients instead repeat the request
// minutes later, as a user does with --request-id.
func (c *client) giveUpOrWait() {
	w := c.w
	if c.random && w.Phase == world.Safety {
		if pause, ok := w.DrawFailpoint("RetryLate", w.Machines[0].Place(), w.Rates.DuplicateLate, time.Second, 3*time.Minute); ok {
			c.attempt = w.NextAttempt() // no response or timer has this number
			attempt := c.attempt
			w.RunLater(int64(pause), func() {
				if c.attempt != attempt { // the cluster was lost
					return
				}
				c.attempts = 0
				if w.Phase == world.Safety {
					c.sendAttempt()
				} else {
					c.finishOp(nil)
				}
			})
			return
		}
	}
	c.finishOp(nil)
}

// sendLateDuplicate delivers a duplicate of a request after a long delay, as if a paused server had held
// it. After healing, the duplicate arrives only in a restored cluster, where it must have no effect.
func sendLateDuplicate(w *world.World, a world.Request, after time.Duration) {
	generation := w.Generation
	a.OnResponse = func(world.Response) {}
	w.RunLater(int64(after), func() {
		if w.Phase == world.Safety || w.Generation > generation {
			w.DeliverRequest(&a)
		}
	})
}

// handleResponse retries or finishes the current operation. wasReady is set if its upload was complete
// before this attempt.
func (c *client) handleResponse(server *world.Machine, o world.Response, wasReady bool) {
	r := o.Reply
	again := r == nil || r.Error != nil || r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_NO_QUORUM ||
		r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN
	if again {
		c.attempt = 0
		c.retryAfter(chance.Uniform(c.rand, 50*time.Millisecond, time.Second))
		return
	}
	w := c.w
	op := c.op
	if isIDExpired(r) {
		c.checkExpired()
		if c.arrived == 1 {
			c.updateRevision(o)
			c.renewRequestID()
			c.sendAttempt()
			return
		}
	}
	c.updateRevision(o)
	if op.Verb == DownloadArchive {
		c.downloadArchive(server, r.View)
		return
	}
	if wasReady && r.Response.GetError() != nil && !isIDExpired(r) && c.isUploadReady(op) {
		w.FailRun("a retry gets the first answer", "%v: it was brought as %s, which is ready, and is answered: %v", op, op.uploadUID, r.Response.Error)
	}
	c.finishOp(r)
}

// retryAfter sends the next attempt after a timeout or backoff, unless the current one ends first.
func (c *client) retryAfter(delay int64) {
	attempt := c.attempt
	c.w.ScheduleTimeout(delay, attempt, func() {
		if c.op != nil && c.attempt == attempt {
			c.sendAttempt()
		}
	})
}

// finishOp records the result of the current operation. A nil reply means that the outcome is
// unknown.
func (c *client) finishOp(r *core.Reply) {
	op := c.op
	w := c.w
	c.op = nil
	c.attempt = 0
	w.HashValue(uint64(op.Verb))
	if r == nil || isIDExpired(r) {
		op.Unknown = true
		w.CountEvent("Unknown")
	} else {
		op.Return = w.Now
		op.recordResult(r)
		w.HashValue(op.Revision)
	}
	if op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED { // the sequential model has no roles: see the checker "access"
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

// mutateRevision replaces the revision of a request id by the client's wall time if ClockInRequestID
// is planted.
func (c *client) mutateRevision(revision uint64) uint64 {
	if mutant.On("ClockInRequestID") && c.random {
		return uint64((clock.Epoch + c.w.Now + c.clockError) / int64(time.Millisecond))
	}
	return revision
}
