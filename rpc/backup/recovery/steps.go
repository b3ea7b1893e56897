package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/gate"
)

// run is one call of RecoverCluster.
type run struct {
	*Service
	source      *source
	plan        *plan
	isStateOnly bool
	isTrial     bool
	start       time.Time
	// send fails only if the client has left, which also ends the context.
	send func(*blixardv1.RecoverClusterResponse) error
}

func (r *run) announce(step string) {
	_ = r.send(&blixardv1.RecoverClusterResponse{Update: &blixardv1.RecoverClusterResponse_Step{Step: step}})
}

func (r *run) warn(warning string) {
	_ = r.send(&blixardv1.RecoverClusterResponse{Update: &blixardv1.RecoverClusterResponse_Warning{Warning: warning}})
}

// takeSteps takes the steps that are not done yet.
func (r *run) takeSteps(ctx context.Context) error {
	// The images come first, because a VM without volumes starts right after the confirmation.
	if err := r.copyImages(ctx); err != nil {
		return err
	}

	if saved := r.plan.saved; saved != nil {
		r.announce("restoring the state")
		if err := r.Keyring.AddSecrets(saved.keyring); err != nil {
			return err
		}
		if err := r.restoreState(ctx); err != nil {
			return err
		}
	}

	// The cluster begins to write backups with the confirmation, so it must have the sheet's target before.
	steps := []func(context.Context, *cluster.State) error{r.adoptTarget}
	if !r.isStateOnly {
		steps = append(steps, r.confirmOff, r.endOldWriters, r.removeOldNodes, r.acceptBackups)
	}

	ctx = gate.AsServer(ctx, r.Store.Identity())
	for _, step := range steps {
		view, err := r.Store.State(ctx, backend.Linearizable)
		if err != nil {
			return err
		}
		if err := step(ctx, view); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) restoreState(ctx context.Context) error {
	if r.isTrial {
		return r.Trials.BeginTrial(ctx, r.plan.state, r.start)
	}
	return r.Restore(ctx, r.plan.state, gate.CallerOf(ctx).Credential.LocalUser)
}

// endOldWriters lets the pruning pass the backups that the old cluster has made after the restored state. The user has
// confirmed that its machines are off, and a further backup would show that they are not.
//
// Only the call that restores the state has a listing from before the restore. That of a later call may have such a backup.
func (r *run) endOldWriters(ctx context.Context, view *cluster.State) error {
	if r.isTrial || r.plan.saved == nil {
		return nil
	}

	for _, writer := range corebackup.Writers(corebackup.Lineage(view.Meta(), r.source.listing.Backups)) {
		if writer.Generation == view.Meta().Generation || corebackup.HasEnded(view, writer) {
			continue
		}

		op := &logv1.ResumePruningOp{ClusterId: writer.ClusterId, Generation: writer.Generation, WriterRevision: writer.Revision}
		if _, err := r.Changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_ResumePruning{ResumePruning: op}}); err != nil {
			return err
		}
	}
	return nil
}

// copyImages stores the images on this node. Its replicator announces them, and other nodes fetch them from here.
func (r *run) copyImages(ctx context.Context) error {
	populator := populate.Populator{Artifacts: r.Artifacts, Repository: r.source.repository}
	images := slices.Collect(r.plan.state.Artifacts)
	for i, image := range images {
		if !r.source.listing.HasImage(image.Digest) {
			if name := nameOf(image); name != image.Digest || image.References > 0 {
				r.warn("the image " + name + " has no backup: push or pull it again before a VM needs it")
			}
			continue
		}

		step := fmt.Sprintf("copying the image %d of %d (%d MiB)", i+1, len(images), image.Size>>20)
		r.announce(step)
		announcedAt := time.Now()
		err := populator.Image(ctx, r.source.listing, image, func(done, total uint64) {
			if time.Since(announcedAt) >= reportInterval {
				r.announce(fmt.Sprintf("%s: %d%%", step, 100*done/max(total, 1)))
				announcedAt = time.Now()
			}
		})
		if errors.Is(err, restic.ErrDamaged) { // one image must not keep all other VMs down
			r.warn(fmt.Sprintf("push or pull the image %s again: %v", nameOf(image), err))
		} else if err != nil {
			return err
		}
	}
	return nil
}

// nameOf returns a name of an image, or else its digest.
func nameOf(image *logv1.ArtifactRecord) string {
	if references := image.Container.GetReferences(); len(references) > 0 {
		return references[0]
	}
	return cmp.Or(image.Name, image.Digest)
}

// adoptTarget stores the target and the credentials of the sheet, which may have been corrected since the backup.
func (r *run) adoptTarget(ctx context.Context, view *cluster.State) error {
	settings := proto.CloneOf(view.BackupConfig().GetSettings())
	if settings == nil { // the state is from a file that is older than the repository
		settings = &logv1.BackupSettings{Schedule: calendar.Default, Retention: corebackup.DefaultRetention()}
	}
	settings.Retention = r.extendRetention(ctx, settings.Retention)

	target, err := restic.ParseTarget(r.source.sheet.Target)
	if err != nil {
		return err
	}
	settings.Target = target.String()
	settings.Server = ""
	if target.Kind == restic.Directory {
		settings.Server = r.Store.Identity().Name
	}
	settings.RepositoryId, err = r.source.repository.ID(ctx)
	if err != nil {
		return err
	}

	sealed, err := r.Keys.SealBackupCredentials(ctx, logv1.Encode(r.source.credentials))
	if err != nil {
		return err
	}
	op := &logv1.EnableBackupsOp{Settings: settings, EncryptedCredentials: sealed}
	_, err = r.Changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_EnableBackups{EnableBackups: op}})
	return err
}

// extendRetention returns a retention that also keeps what the newest state in the repository would keep. The restored state
// may be from before its owner asked for a longer history, which the first pruning would then delete.
func (r *run) extendRetention(ctx context.Context, restored *logv1.BackupRetention) *logv1.BackupRetention {
	isForeign := func(backup *logv1.BackupSummary) bool { return backup.ClusterId != r.source.sheet.ClusterId }
	backups := slices.DeleteFunc(slices.Clone(r.source.listing.Backups), isForeign)

	const anyGeneration = 0
	newest, err := r.source.planState(ctx, backups, anyGeneration)
	if err != nil { // that damage may be the reason for an earlier state
		r.warn("the newest state can't be read, and may have kept backups for longer: check the retention with 'blixard backup status'")
		return restored
	}

	last := newest.state.BackupConfig().GetSettings().GetRetention()
	return &logv1.BackupRetention{
		Hours:   max(restored.GetHours(), last.GetHours()),
		Daily:   max(restored.GetDaily(), last.GetDaily()),
		Weekly:  max(restored.GetWeekly(), last.GetWeekly()),
		Monthly: max(restored.GetMonthly(), last.GetMonthly()),
	}
}

// confirmOff passes the user's confirmation on. It is refused while an old machine responds.
func (r *run) confirmOff(ctx context.Context, view *cluster.State) error {
	if !view.AwaitsConfirmation() {
		return nil
	}

	r.announce("checking that no old machine responds")
	req := &blixardv1.ConfirmClusterOffRequest{}
	for _, machine := range view.Meta().Recovery.OldMachines {
		req.NodeUids = append(req.NodeUids, cluster.UIDOf(machine))
	}
	_, err := r.Cluster.ConfirmClusterOff(ctx, req)
	return err
}

// removeOldNodes frees the names of the old machines for new ones.
func (r *run) removeOldNodes(ctx context.Context, view *cluster.State) error {
	for _, machine := range view.Meta().Recovery.OldMachines {
		node := view.Node(machine.Id)
		if node == nil || node.Lost {
			continue
		}

		req := &blixardv1.RemoveNodeRequest{Name: node.Name, Uid: cluster.UIDOf(node), Lost: true}
		if _, err := r.Cluster.RemoveNode(ctx, req); err != nil {
			return err
		}
	}
	return nil
}

// choicesPerEntry keeps the entries of a large cluster small.
const choicesPerEntry = 256

// acceptBackups ends the locating as planned, except for the volumes that have survived on a host.
func (r *run) acceptBackups(ctx context.Context, view *cluster.State) error {
	// A host may have joined since the plan, such as this node with its restore.
	view, err := r.awaitReports(ctx, view, r.announce)
	if err != nil {
		return err
	}

	var choices []*logv1.VolumeChoice
	for _, planned := range r.plan.volumes {
		// The restore has dropped temporary volumes, and those of VMs that were being deleted.
		volume := view.VolumeByUID(planned.volume.Uid)
		if volume.GetLocating() == nil || planned.choice == nil {
			continue
		}

		// The user has confirmed this backup, so the disk was probably not in the plan that was shown.
		if copies.Newest(volume) != nil {
			r.warn(survivorWarning(view, volume))
			continue
		}
		choices = append(choices, planned.choice)
	}

	for part := range slices.Chunk(choices, choicesPerEntry) {
		op := &logv1.AcceptVolumesOp{Choices: part}
		if _, err := r.Changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_AcceptVolumes{AcceptVolumes: op}}); err != nil {
			return err
		}
	}
	return nil
}
