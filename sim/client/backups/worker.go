package backups

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// The intervals of rpc/backup.Worker.
const (
	pollInterval  = int64(time.Second)
	renewInterval = int64(5 * time.Second)
)

// worker is the worker of one daemon. Unlike the real one, it completes its task after the loss of its lock.
type worker struct {
	*System
	daemon      *world.Daemon
	round       *backup.Round
	lockSession uint64 // 0 between rounds
}

func (s *System) startWorker(d *world.Daemon) {
	if d.Machine.Server {
		(&worker{System: s, daemon: d}).rest()
	}
}

func (k *worker) rest() {
	if !k.isStopped {
		k.daemon.RunLater(pollInterval, k.poll)
	}
}

func (k *worker) clock() backup.Clock { return k.ClockOf(k.daemon.Machine) }

func (k *worker) poll() {
	k.round = nil
	if state := k.daemon.Node.State(); state != nil {
		status := k.daemon.Node.Status()
		k.round = backup.NewRound(state, backup.Server{Name: status.Identity.Name, IsLeader: status.Leader == status.Identity.ID}, k.clock())
	}
	work := k.nextTask
	if k.round == nil {
		if !k.getsDeletion() {
			k.rest()
			return
		}
		work = k.deleteBackups
	}

	k.submit(sessionCommand(&logv1.SessionOp{Lock: backup.Lock}), func(resp *logv1.Response) {
		k.lockSession = resp.GetSession().GetId()
		if k.lockSession == 0 {
			k.rest()
			return
		}
		k.renewLater(k.lockSession)
		work()
	})
}

func (k *worker) renewLater(lockSession uint64) {
	k.daemon.RunLater(renewInterval, func() {
		if k.lockSession == lockSession {
			k.submit(sessionCommand(&logv1.SessionOp{Id: lockSession}), func(*logv1.Response) { k.renewLater(lockSession) })
		}
	})
}

func (k *worker) nextTask() {
	k.request(nil, func(reply core.Reply) {
		if reply.View == nil {
			k.endRound()
			return
		}

		task, ok := k.round.Next(reply.View, k.clock())
		if !ok {
			k.endRound()
			return
		}
		k.record(task.Progress(0), func() { k.runTask(reply.View, task) })
	})
}

func (k *worker) runTask(state *cluster.State, task backup.Task) {
	world.Emit(k.w, Begun{State: state, Task: task, Server: k.daemon.Node.Status().Identity.Name})

	listed := k.repositories[repositoryOf(state)]
	comparison := backup.Compare(state, listed, k.clock())
	world.Emit(k.w, Compared{State: state, Listed: listed, Missing: comparison.Missing})

	var summary *logv1.BackupSummary
	var complete func() *logv1.BackupResult
	switch {
	case task.Kind != backup.KindPruning:
		summary, complete = k.beginSave(state, task, k.clock())
	case len(comparison.Missing) == 0:
		complete = k.beginPrune(state, k.clock())
	default:
		complete = func() *logv1.BackupResult { return &logv1.BackupResult{Error: "backups are missing"} }
	}
	k.recordInventory(comparison.Changes, func() { k.finishLater(task, summary, complete) })
}

// finishLater completes a task after some time, and records its result. The summary is nil for a pruning.
func (k *worker) finishLater(task backup.Task, summary *logv1.BackupSummary, complete func() *logv1.BackupResult) {
	longest := 500 * time.Millisecond
	if k.strikes("BackupSlow", 40) {
		longest = time.Minute
	}
	k.daemon.RunLater(chance.Uniform(k.rand, 0, longest), func() {
		result := &logv1.BackupResult{Error: "the target is unreachable", Advice: "check it"}
		if k.w.Now >= k.outageEnd {
			result = complete()
		}

		var changes []*logv1.InventoryChange
		if result.BackupId != "" {
			change := backup.Expect(summary)
			change.Size = &logv1.RepositorySize{Bytes: summary.Revision, Time: summary.Time}
			changes = append(changes, change)
		}
		k.recordInventory(changes, func() { k.record(task.Finish(result, k.clock().Now), k.nextTask) })
	})
}

func (k *worker) recordInventory(changes []*logv1.InventoryChange, then func()) {
	if len(changes) == 0 {
		then()
		return
	}
	k.record(&logv1.RecordBackupOp{Inventory: changes[0]}, func() { k.recordInventory(changes[1:], then) })
}

// record repeats an operation until it is applied, and then continues. The loss of the lock ends the round instead.
func (k *worker) record(op *logv1.RecordBackupOp, then func()) {
	cmd := &logv1.Command{IfSession: k.lockSession, Op: &logv1.Command_RecordBackup{RecordBackup: op}}
	k.submit(cmd, func(resp *logv1.Response) {
		code := resp.GetError().GetCode()
		isDenied := code == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED || code == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
		switch {
		case resp != nil && resp.Error == nil:
			then()
		case isDenied || resp.GetError().GetReason() == text.SessionEnded.Name:
			k.w.CountEvent("BackupLockLost")
			k.endRound()
		default:
			k.daemon.RunLater(pollInterval, func() { k.record(op, then) })
		}
	})
}

func (k *worker) endRound() {
	end := &logv1.SessionOp{Id: k.lockSession, End: true}
	k.lockSession = 0
	k.submit(sessionCommand(end), func(*logv1.Response) { k.rest() })
}

func sessionCommand(op *logv1.SessionOp) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: op}}
}

// submit sends a command with the key of the server. The response may be nil.
func (k *worker) submit(cmd *logv1.Command, then func(*logv1.Response)) {
	status := k.daemon.Node.Status()
	cmd.PayloadHash = logv1.Encode(cmd)
	cmd.RequestId = fmt.Sprintf("%d-%032x", status.Applied, k.w.NextAttempt())
	cmd.Principal = "node/" + status.Identity.Name
	cmd.Credential = &logv1.Credential{Key: status.Identity.Key}
	k.request(cmd, func(reply core.Reply) { then(reply.Response) })
}

// request gives the worker's own node a command, or a linearizable read if cmd is nil.
func (k *worker) request(cmd *logv1.Command, then func(core.Reply)) {
	k.w.SendRequest(&world.Request{
		Server: k.daemon.Machine,
		Input:  core.Request{Command: cmd, Timeout: int64(world.AttemptTimeout)},
		Rand:   k.rand,
		OnResponse: func(resp world.Response) {
			var reply core.Reply
			if resp.Reply != nil {
				reply = *resp.Reply
			}
			k.daemon.RunLater(0, func() { then(reply) })
		},
	})
}
