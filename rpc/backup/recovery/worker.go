package recovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	pollInterval = time.Second
	// systemsInterval is longer, because a look for lost systems reads each VM.
	systemsInterval = 3 * time.Second
	// reportInterval is the least time between two entries with the progress of a volume.
	reportInterval = 5 * time.Second
	// The delay after each failure of a volume doubles from firstRetryDelay to maxRetryDelay.
	firstRetryDelay = 5 * time.Second
	maxRetryDelay   = 5 * time.Minute
)

// Worker populates the volumes that wait for the data of a backup, and the Nix stores that lack the system of a VM.
// Each server of a restored cluster runs one.
//
// Only the leader begins a copy, or the server that has the repository in a directory. That needs no lock, because
// a host accepts one stream for a volume at a time, and none once the file exists.
type Worker struct {
	Store        backend.Store
	Changes      *gate.Submitter
	Hosts        *hostapi.Client
	Repositories backup.Repositories
	Log          *slog.Logger

	failures map[string]failure // by the uid of a volume
}

// failure lets other volumes pass one that has failed.
type failure struct {
	at    time.Time
	delay time.Duration
}

// again returns the record of the next failure.
func (f failure) again() failure {
	return failure{at: time.Now(), delay: min(max(2*f.delay, firstRetryDelay), maxRetryDelay)}
}

// Run works until ctx ends.
func (w *Worker) Run(ctx context.Context) {
	w.failures = map[string]failure{}
	systems := &systemsWorker{Worker: w, tried: map[lostSystem]failure{}}

	// A large volume must not delay the system of a VM without data.
	var workers sync.WaitGroup
	workers.Go(func() { w.repeat(ctx, pollInterval, w.populateNext) })
	workers.Go(func() { w.repeat(ctx, systemsInterval, systems.populateDue) })
	workers.Wait()
}

func (w *Worker) repeat(ctx context.Context, pause time.Duration, work func(context.Context)) {
	for {
		if !ctxtime.Sleep(ctx, pause) {
			return
		}
		work(gate.AsServer(ctx, w.Store.Identity()))
	}
}

// populateNext makes one attempt for the first volume that can proceed.
func (w *Worker) populateNext(ctx context.Context) {
	view, err := w.Store.State(ctx, backend.Stale)
	if err != nil || view == nil || !w.isInCharge(view) {
		return
	}

	for volume := range view.VolumesToPopulate {
		last := w.failures[volume.Uid]
		if time.Since(last.at) < last.delay {
			continue
		}

		err := w.populateVolume(ctx, view, volume)
		if err != nil && ctx.Err() == nil {
			w.recordFailure(ctx, view, volume, err)
		}
		return
	}
}

func (w *Worker) isInCharge(view *cluster.State) bool {
	status := w.Store.Status()
	if server := view.BackupConfig().GetSettings().GetServer(); server != "" {
		return server == status.Identity.Name
	}
	return status.Leading
}

func (w *Worker) populateVolume(ctx context.Context, view *cluster.State, volume *logv1.ClusterVolume) error {
	repo, err := w.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return err
	}
	defer repo.Close()

	// The volume gets its host only once the repository answers. During an outage, all would get the same host.
	manifest, err := repo.Manifest(ctx, volume.GetPending().GetPopulateFrom().BackupId)
	if err != nil {
		return err
	}
	saved := manifest.GetSummary().GetVolumes()
	i := slices.IndexFunc(saved, func(v *logv1.SavedVolume) bool { return v.Uid == volume.GetPending().GetPopulateFrom().SavedUid })
	if i < 0 {
		return fmt.Errorf("%w: the backup %.8s lacks the volume", restic.ErrDamaged, volume.GetPending().GetPopulateFrom().BackupId)
	}

	// The copy can't begin without this entry, so it gets the time of any request, and not only that of a report.
	if err := w.submit(ctx, &logv1.PopulateVolumeOp{Uid: volume.Uid}); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reportedAt := time.Now()
	populator := populate.Populator{Store: w.Store, Hosts: w.Hosts, Repository: repo}
	leftOut, err := populator.Volume(ctx, saved[i], volume.Uid, func(done, total uint64) {
		if time.Since(reportedAt) < reportInterval {
			return
		}

		// The copy continues during an election, but not for a volume that was deleted.
		err := w.report(ctx, &logv1.PopulateVolumeOp{Uid: volume.Uid, Percent: uint32(100 * done / max(total, 1))})
		if apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION {
			cancel()
		}
		reportedAt = time.Now()
	})
	if len(leftOut) > 0 {
		w.Log.Warn("a directory was restored without its devices", "volume", volume.Name, "devices", leftOut)
	}
	return err
}

func (w *Worker) recordFailure(ctx context.Context, view *cluster.State, volume *logv1.ClusterVolume, cause error) {
	w.failures[volume.Uid] = w.failures[volume.Uid].again()
	delay := w.failures[volume.Uid].delay
	w.Log.Warn("failed to fill a volume from its backup; trying again", "volume", volume.Name, "after", delay, "error", cause)

	message := fmt.Sprintf("%.500s", cause)
	if errors.Is(cause, restic.ErrDamaged) {
		subject := "volume/" + volume.Name
		if owner := view.VMByUID(volume.Owner); owner != nil {
			subject = "vm/" + owner.Name
		}

		// The state cuts a long message, so the advice takes the place of restic's details, which are in the log.
		message = fmt.Sprintf("the backup %.8s is damaged; 'blixard backup restore %s --at TIME' uses another one", volume.GetPending().GetPopulateFrom().BackupId, advice.Word(subject))
	}
	_ = w.report(ctx, &logv1.PopulateVolumeOp{Uid: volume.Uid, Error: strings.ToValidUTF8(message, "?")}) // the next attempt reports again
}

// report is like submit, but does not wait for an election or a slow disk.
func (w *Worker) report(ctx context.Context, op *logv1.PopulateVolumeOp) error {
	ctx, cancel := context.WithTimeout(ctx, backend.DecisionTimeout)
	defer cancel()
	return w.submit(ctx, op)
}

func (w *Worker) submit(ctx context.Context, op *logv1.PopulateVolumeOp) error {
	_, err := w.Changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_PopulateVolume{PopulateVolume: op}})
	return err
}
