package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	// pollInterval is the shortest pause between two looks for work, and the pause before a request is repeated.
	pollInterval = time.Second
	// pollRest is the pause after a look for work, in multiples of its duration. So a large cluster costs 1% of a core.
	pollRest = 99
	// maxPollInterval bounds that pause, because a look also takes long if the process was stopped meanwhile.
	maxPollInterval = 30 * time.Second
	// renewInterval is a quarter of the time for which the lock's session lasts.
	renewInterval = 5 * time.Second
	// progressInterval is the pause between two log entries about a task that is under way.
	progressInterval = 5 * time.Second
	// unlockTimeout bounds the release of the lock, for which the shutdown of the daemon waits.
	unlockTimeout = 2 * time.Second
	// maxSaveStall is how long a backup may take for minProgressBytes. The subjects that wait for it are not overdue by then.
	maxSaveStall = 3 * time.Hour
	// minProgressBytes requires 50 kB/s. Otherwise a host could keep the lock with one piece in an hour.
	minProgressBytes = 512 << 20
	// maxPruneTime bounds the pruning, which reports no progress.
	maxPruneTime = 12 * time.Hour
)

// RunTask saves the subject of a task as it is in view, or prunes. It must return soon after the end of ctx.
// If the error is a refusal or has a method Advice() string, users see that advice.
type RunTask func(ctx context.Context, view *cluster.State, task corebackup.Task, report Reporter) (*logv1.BackupResult, error)

// Reporter takes what a task finds before its end.
type Reporter struct {
	// Progress takes the bytes that have arrived so far. Any goroutine may call it.
	Progress func(readBytes uint64)
	// Inventory returns nil once the state has a change, which it accepts only from the holder of the lock.
	Inventory func(*logv1.InventoryChange) error
}

// confirmWith returns a function that proves the lock with an empty change. record is as [Reporter.Inventory].
func confirmWith(record func(*logv1.InventoryChange) error) repository.ConfirmLock {
	return func() error { return record(&logv1.InventoryChange{}) }
}

// Worker takes the backups that are due. Each server has one, and a lock lets one of them work at a time.
// A Worker stores nothing: whatever it does not record stays due.
type Worker struct {
	Store   backend.Store
	RunTask RunTask
	Log     *slog.Logger
}

// Run works until ctx ends. A task that is under way then is canceled, and does not count as a failure.
func (w *Worker) Run(ctx context.Context) {
	pause := pollInterval
	for ctxtime.Sleep(ctx, pause) {
		view, err := w.Store.State(ctx, backend.Stale)
		if err != nil || !corebackup.IsEnabled(view) {
			continue
		}

		status := w.Store.Status()
		self := corebackup.Server{Name: status.Identity.Name, IsLeader: status.Leader == status.Identity.ID}
		start := time.Now()
		round := corebackup.NewRound(view, self, ClockAt(view, start))
		pause = min(max(pollInterval, pollRest*time.Since(start)), maxPollInterval)
		if round == nil {
			continue
		}

		// Usually another server was first. Any lasting obstacle is reported, because the backups become overdue.
		resp, err := w.submit(ctx, sessionCommand(&logv1.SessionOp{Lock: corebackup.Lock}))
		if err != nil {
			w.Log.Debug("the lock of the backups was not taken", "error", err)
			continue
		}
		if err := w.runRound(ctx, resp.GetSession().GetId(), round); err != nil {
			w.Log.Info("a round of backups was interrupted", "error", err)
		}
	}
}

// runRound runs the tasks of a round while it holds the lock, and then releases the lock.
func (w *Worker) runRound(ctx context.Context, lockSession uint64, round *corebackup.Round) error {
	ctx, release := w.holdLock(ctx, lockSession)
	defer release()

	for {
		view, err := w.Store.State(ctx, backend.Linearizable)
		if err != nil {
			return fmt.Errorf("read the state: %w", err)
		}
		task, ok := round.Next(view, ClockAt(view, time.Now()))
		if !ok {
			return nil
		}

		if err := w.runAndRecord(ctx, lockSession, view, task); err != nil {
			return fmt.Errorf("%v: %w", task.Subject, err)
		}
	}
}

// holdLock renews the lock until release is called. held ends if the lock is lost.
func (w *Worker) holdLock(ctx context.Context, lockSession uint64) (held context.Context, release func()) {
	// An upload continues without a quorum, so an election does not waste it.
	held, cancel := context.WithCancelCause(ctx)
	stopRenewing := repeat(held, renewInterval, func(ctx context.Context) {
		if _, err := w.submit(ctx, sessionCommand(&logv1.SessionOp{Id: lockSession})); hasLostLock(err) {
			cancel(err)
		}
	})

	return held, func() {
		stopRenewing()
		cancel(nil)
		w.releaseLock(ctx, lockSession)
	}
}

// runAndRecord returns nil once the state has the success or the failure of a task.
func (w *Worker) runAndRecord(ctx context.Context, lockSession uint64, view *cluster.State, task corebackup.Task) error {
	// This entry also proves that the server still has the lock.
	if err := w.record(ctx, lockSession, task.Progress(0)); err != nil {
		return err
	}

	result, err := w.runWatched(ctx, lockSession, view, task)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		w.Log.Warn("a task of the backups has failed", "subject", task.String(), "error", err)
		result = failedResult(err)
	default:
		w.Log.Info("a task of the backups is done", "subject", task.String(), "read_bytes", result.ReadBytes, "stored_bytes", result.StoredBytes)
	}
	return w.record(ctx, lockSession, task.Finish(result, time.Now().Unix()))
}

// runWatched runs a task and records its progress. A task that hangs fails, so that the other subjects get their turn.
func (w *Worker) runWatched(ctx context.Context, lockSession uint64, view *cluster.State, task corebackup.Task) (*logv1.BackupResult, error) {
	stallTimeout := maxSaveStall
	if task.Kind == corebackup.KindPruning {
		stallTimeout = maxPruneTime
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(stallTimeout, func() {
		message := fmt.Sprintf("the work has made almost no progress for %.0f hours", stallTimeout.Hours())
		cancel(apierr.Unavailable(message, "check the target, and the disks of the host and the server"))
	})
	defer watchdog.Stop()

	var readBytes atomic.Uint64
	stopReporting := repeat(ctx, progressInterval, func(ctx context.Context) {
		_ = w.record(ctx, lockSession, task.Progress(readBytes.Load())) // the renewal notices a lost lock
	})
	defer stopReporting()

	progress := func(total uint64) {
		before := readBytes.Swap(total)
		if total/minProgressBytes > before/minProgressBytes {
			watchdog.Reset(stallTimeout)
		}
	}
	inventory := func(change *logv1.InventoryChange) error {
		return w.record(ctx, lockSession, &logv1.RecordBackupOp{Inventory: change})
	}

	result, err := w.RunTask(ctx, view, task, Reporter{Progress: progress, Inventory: inventory})
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return result, err
}

func failedResult(err error) *logv1.BackupResult {
	refusal, _ := apierr.Refused(err)
	advice := refusal.GetAdvice()

	var advised interface{ Advice() string }
	if errors.As(err, &advised) {
		advice = advised.Advice()
	}

	// The text of a refusal ends with its advice.
	return &logv1.BackupResult{Error: strings.TrimSuffix(err.Error(), "; "+advice), Advice: advice}
}

// record submits an operation until it is applied, the lock is lost, or ctx ends.
func (w *Worker) record(ctx context.Context, lockSession uint64, op *logv1.RecordBackupOp) error {
	for {
		_, err := w.submit(ctx, &logv1.Command{IfSession: lockSession, Op: &logv1.Command_RecordBackup{RecordBackup: op}})
		if err == nil || hasLostLock(err) {
			return err
		}
		if !ctxtime.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// releaseLock releases the lock, also if ctx has ended.
func (w *Worker) releaseLock(ctx context.Context, lockSession uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	_, _ = w.submit(ctx, sessionCommand(&logv1.SessionOp{Id: lockSession, End: true})) // otherwise the lock expires
}

// submit executes a command with the rights of this server, so a removed server changes nothing.
func (w *Worker) submit(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error) {
	self := gate.CallerOf(gate.AsServer(ctx, w.Store.Identity()))
	cmd.Principal = self.Name
	cmd.Credential = self.Credential

	change := &backend.Change{Command: cmd}
	w.Store.Execute(ctx, change)
	return change.Response, change.Err
}

func sessionCommand(op *logv1.SessionOp) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: op}}
}

func hasLostLock(err error) bool {
	refusal, _ := apierr.Refused(err)
	return refusal.GetReason() == text.SessionEnded.Name || apierr.IsDenial(err)
}

// repeat calls f after each interval in the background. stop cancels the context of f, and waits for its return.
func repeat(ctx context.Context, interval time.Duration, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctxtime.Sleep(ctx, interval) {
			f(ctx)
		}
	})

	return func() {
		cancel()
		running.Wait()
	}
}
