package backup

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// Deletion is the request of an admin to delete backups. All fields are required.
type Deletion struct {
	Store        backend.Store
	Repositories Repositories
	// Names are as for [backup.ChooseForDeletion].
	Names []string
	// Principal has made the request.
	Principal string
	// Step takes each step as it begins, for people.
	Step func(string)
}

// Plan returns the backups that Run would delete from the repository of a state, the newest first.
func (d *Deletion) Plan(ctx context.Context, view *cluster.State) ([]*logv1.BackupSummary, error) {
	repo, err := d.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return nil, err
	}
	defer repo.Close()

	_, chosen, err := d.choose(ctx, repo, view)
	return chosen, err
}

func (d *Deletion) choose(ctx context.Context, repo *repository.Repository, view *cluster.State) (*repository.Listing, []*logv1.BackupSummary, error) {
	listing, err := repo.List(ctx)
	if err != nil {
		return nil, nil, err
	}
	chosen, refusal := backup.ChooseForDeletion(view, listing.Backups, d.Names, ClockAt(view, listing.Time))
	return listing, chosen, apierr.From(refusal)
}

// Run deletes the backups under the lock of the workers, and returns them with the bytes that were freed.
// Backups must have been enabled at some time.
func (d *Deletion) Run(ctx context.Context) (deleted []*logv1.BackupSummary, freedBytes uint64, _ error) {
	worker := &Worker{Store: d.Store}
	lockSession, err := d.awaitLock(ctx, worker)
	if err != nil {
		return nil, 0, err
	}
	ctx, release := worker.holdLock(ctx, lockSession)
	defer release()

	view, err := d.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, 0, err
	}
	repo, err := d.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return nil, 0, err
	}
	defer repo.Close()

	return d.RunLocked(ctx, repo, view, func(change *logv1.InventoryChange) error {
		return worker.record(ctx, lockSession, &logv1.RecordBackupOp{Inventory: change})
	})
}

// RunLocked is Run for a caller that has taken the lock, and has then read view. record is as [Reporter.Inventory].
// RunLocked uses neither Store nor Repositories.
func (d *Deletion) RunLocked(
	ctx context.Context, repo *repository.Repository, view *cluster.State, record func(*logv1.InventoryChange) error,
) (deleted []*logv1.BackupSummary, freedBytes uint64, _ error) {
	d.Step("checking the repository")
	listing, chosen, err := d.choose(ctx, repo, view)
	if err != nil {
		return nil, 0, err
	}
	if err := repo.Check(ctx, listing); err != nil {
		return nil, 0, err
	}
	bytesBefore, err := repo.Size(ctx)
	if err != nil {
		return nil, 0, err
	}

	d.Step("deleting the backups, and freeing their space")
	if err := d.remove(ctx, repo, listing, chosen, record); err != nil {
		return nil, 0, err
	}

	bytesAfter, err := RecordSize(ctx, repo, record)
	if err != nil {
		return nil, 0, fmt.Errorf("the backups are deleted, but the repository was not measured: %w", err)
	}
	return chosen, bytesBefore - min(bytesBefore, bytesAfter), nil
}

// awaitLock returns a session with the lock of the backups.
func (d *Deletion) awaitLock(ctx context.Context, worker *Worker) (lockSession uint64, _ error) {
	for {
		resp, err := worker.submit(ctx, sessionCommand(&logv1.SessionOp{Lock: backup.Lock}))
		refusal, _ := apierr.Refused(err)
		if refusal.GetReason() != text.LockHeld.Name {
			return resp.GetSession().GetId(), err
		}

		d.Step("waiting for the backups that are under way")
		if !ctxtime.Sleep(ctx, pollInterval) {
			return 0, context.Cause(ctx)
		}
	}
}

// remove takes backups out of the inventory, and then out of the repository.
func (d *Deletion) remove(
	ctx context.Context, repo *repository.Repository, listing *repository.Listing, chosen []*logv1.BackupSummary,
	record func(*logv1.InventoryChange) error,
) error {
	var ids []string
	for _, change := range backup.Withdraw(chosen, d.Principal) {
		if err := record(change); err != nil {
			return err
		}
		ids = append(ids, change.Deleted...)
	}

	err := repo.Delete(ctx, listing, ids, repo.Now(), confirmWith(record))
	if errors.Is(err, restic.ErrAppendOnly) {
		return apierr.FailedPrecondition("the backups stay, because the repository refuses deletions",
			"allow deletions on the target for a while, and repeat the command")
	}
	return err
}

// RecordSize measures a repository, gives the result to record, and returns it in bytes.
func RecordSize(ctx context.Context, repo *repository.Repository, record func(*logv1.InventoryChange) error) (uint64, error) {
	bytes, err := repo.Size(ctx)
	if err != nil {
		return 0, err
	}
	return bytes, record(&logv1.InventoryChange{Size: &logv1.RepositorySize{Bytes: bytes, Time: timestamppb.New(repo.Now())}})
}
