package restore

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	// waitTimeout is how long the restore waits for a leader, and for a host's report after a guest's time to shut down.
	waitTimeout  = time.Minute
	pollInterval = 100 * time.Millisecond

	nothingReplaced = "nothing was restored"
)

// run carries out one plan.
type run struct {
	Service
	plan      *plan
	populator populate.Populator

	progress atomic.Pointer[blixardv1.RestoreProgress]
	// stopped are the VMs that the restore has told to stop, in the order of their starts.
	stopped []*logv1.VM
	// gone names the displaced VMs that the restore has deleted.
	gone []string
	// leftOut describes the entries of directories that their hosts have not created.
	leftOut []string
}

func (r *run) setStep(step string) { r.progress.Store(&blixardv1.RestoreProgress{Step: step}) }

// beginStep is setStep for a step with data. The result reports its progress in bytes.
func (r *run) beginStep(step string) func(done, total uint64) {
	r.setStep(step)
	return func(done, total uint64) {
		r.progress.Store(&blixardv1.RestoreProgress{Step: step, DoneBytes: done, TotalBytes: total})
	}
}

// execute restores all that the plan has. Its error tells what has changed.
func (r *run) execute(ctx context.Context) error {
	defer r.discardShares(context.WithoutCancel(ctx))
	if err := r.copyData(ctx); err != nil {
		return explain(ctx, err, nothingReplaced+" (while "+r.progress.Load().Step+")")
	}

	// From here on VMs are down. They are started again even if the caller leaves.
	steady := context.WithoutCancel(ctx)
	if err := r.stopVMs(ctx); err != nil {
		return r.fail(steady, err, nothingReplaced)
	}
	if err := r.makeWay(ctx); err != nil {
		return r.fail(steady, err, nothingReplaced)
	}

	// The shares come first, because the new disks are backed up at once, and that backup must have the shares that fit them.
	if err := r.swapShares(steady); err != nil {
		return r.fail(steady, err, nothingReplaced)
	}
	if outcome, err := r.putInPlace(steady); err != nil {
		if outcome != nothingReplaced {
			outcome += r.keepDisplacedDown()
		}
		return r.fail(steady, err, outcome)
	}
	r.stopped = r.plan.withoutDisplaced(r.stopped)
	deletionErr := r.deleteRemaining(steady)
	filesErr := r.restoreFiles(steady)

	if r.plan.req.Isolated {
		return nil
	}
	if down, err := r.startVMs(steady, r.plan.namesToStart(r.stopped)); err != nil {
		return explain(steady, err, "all data were restored, but "+down+" did not start")
	}
	if deletionErr != nil {
		return explain(steady, deletionErr, "all data were restored, but a stopped VM that the plan deletes may still exist")
	}
	if filesErr != nil {
		return explain(steady, filesErr, "all data were restored, but not the cluster's copy of the project's files")
	}
	return nil
}

// keepDisplacedDown keeps a failed restore from starting a later version on restored data, or a VM without its share.
// The result continues its outcome.
func (r *run) keepDisplacedDown() string {
	others := r.plan.mayStartAgain(r.stopped)
	down := slices.DeleteFunc(r.stopped, func(vm *logv1.VM) bool { return slices.Contains(others, vm) })
	r.stopped = others
	if len(down) == 0 {
		return ""
	}
	return ", and " + strings.Join(namesOfVMs(down), ", ") + " was not started again"
}

// fail starts the VMs that the restore has stopped, and returns its error.
func (r *run) fail(ctx context.Context, cause error, outcome string) error {
	// A VM must not run with the shares of one time, and the disks of another.
	if swapped := r.plan.describeSwapped(); swapped != "" {
		if outcome == nothingReplaced {
			outcome = "no disk was restored"
		}
		outcome += ", but " + swapped + ", and the VMs stay stopped"
		r.stopped = nil
	}
	if len(r.gone) > 0 {
		outcome += ", but " + strings.Join(r.gone, ", ") + " had been deleted for the restore"
	}
	if down, err := r.startVMs(ctx, namesOfVMs(r.stopped)); err != nil {
		outcome += ", and " + down + " did not start again"
	}
	return explain(ctx, cause, outcome)
}

// submit executes a command once, and repeats its request while the cluster has no leader.
func (r *run) submit(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()

	requestID := client.NewRequestID(r.Store.Status().Applied)
	for {
		resp, err := r.Changes.Submit(ctx, requestID, proto.CloneOf(cmd))
		if apierr.Code(err) != logv1.ErrorCode_ERROR_CODE_NO_QUORUM || !ctxtime.Sleep(ctx, pollInterval) {
			return resp, err
		}
	}
}

// copyData brings all data and other needs into the cluster, while the VMs keep running.
func (r *run) copyData(ctx context.Context) error {
	to := target{
		session: r.plan.req.Session,
		submit:  func(cmd *logv1.Command) (*logv1.Response, error) { return r.submit(ctx, cmd) },
		seal:    func(secret string, value []byte) ([]byte, error) { return r.Keys.SealSecret(ctx, secret, value) },
	}

	r.setStep("reserving space")
	if err := r.plan.stageAll(to); err != nil {
		return err
	}
	volumes := r.plan.allVolumes()
	for i, volume := range volumes {
		if err := r.copyVolume(ctx, volume, fmt.Sprintf("%d of %d", i+1, len(volumes))); err != nil {
			return err
		}
	}

	for _, share := range r.plan.shares {
		if err := r.copyShare(ctx, share); err != nil {
			return err
		}
	}

	for _, vm := range r.plan.vms {
		if err := r.copySystem(ctx, vm); err != nil {
			return err
		}
	}

	// The images come after the volumes, because the cluster keeps an unused image only for an hour.
	for i, image := range r.plan.images {
		progress := r.beginStep(fmt.Sprintf("reading image %d of %d", i+1, len(r.plan.images)))
		if err := r.copyImage(ctx, image, progress); err != nil {
			return err
		}
	}

	r.setStep("creating networks and secrets")
	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if err := r.plan.nameImages(to, view); err != nil {
		return err
	}
	return r.plan.createNeeds(to)
}

// copyVolume populates a staged volume, unless an earlier attempt has done that. position is its place among all, for people.
func (r *run) copyVolume(ctx context.Context, volume *plannedVolume, position string) error {
	if volume.orphan != nil {
		return r.copyOrphan(ctx, volume.orphan, volume.op.StagedUid)
	}

	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if view.VolumeByUID(volume.op.StagedUid).IsCreated() {
		return nil
	}

	subject := "the volume " + volume.record.Name
	if volume.record.Owner != "" {
		subject = "the disk " + volume.record.Disk + " of " + volume.backup.Name
	}
	leftOut, err := r.populator.Volume(ctx, volume.saved, volume.op.StagedUid, r.beginStep("reading "+subject+" ("+position+")"))
	for _, omission := range leftOut {
		r.leftOut = append(r.leftOut, omission+" in "+subject)
	}
	return err
}

// copyImage stores an image on this server, and announces it.
func (r *run) copyImage(ctx context.Context, image *logv1.ArtifactRecord, progress func(done, total uint64)) error {
	lock, isLockFile := r.plan.lockFiles[image.Digest]
	_, isStored := r.Artifacts.Has(image.Digest)

	var err error
	switch {
	case isLockFile:
		err = r.Artifacts.Put(ctx, strings.NewReader(lock), image.Digest, image.Size)
	case isStored && r.plan.req.Isolated: // the check of a backup must not rely on what the cluster still has
		err = r.checkImage(ctx, image, progress)
	default:
		err = r.populator.Image(ctx, r.plan.listing, image, progress)
	}
	if err != nil {
		return err
	}

	// The record of an existing image must not get its sizes from a repository.
	image = cmp.Or(r.plan.state.Artifact(image.Digest), image)
	_, err = r.Store.Announce(ctx, announcement(image, r.plan.server))
	return err
}

// checkImage reads an image from the repository, which compares its digest.
func (r *run) checkImage(ctx context.Context, image *logv1.ArtifactRecord, progress func(done, total uint64)) error {
	content, err := r.populator.Repository.OpenImage(ctx, r.plan.listing, image.Digest, image.Size, func(done uint64) { progress(done, image.Size) })
	if err != nil {
		return err
	}
	defer content.Close()

	_, err = io.Copy(io.Discard, content)
	return err
}

// stopVMs stops the VMs whose data are replaced, and waits until their hosts have confirmed that.
func (r *run) stopVMs(ctx context.Context) error {
	// The copying may have taken hours, so the plan's state is outdated.
	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if err := r.plan.checkOwnerUnchanged(view); err != nil {
		return err
	}

	affected := r.plan.vmsToStop(view)
	running := onlyRunning(affected)
	if err := checkMayStop(running); err != nil {
		return err
	}

	for _, vm := range slices.Backward(running) {
		// Each request gets its answer, because one that arrived after the next start would leave the VM down.
		r.stopped = slices.Insert(r.stopped, 0, vm)
		stop := &logv1.Command{IfUid: vm.Uid, IfSession: r.plan.req.Session, Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: vm.Name}}}
		if _, err := r.submit(context.WithoutCancel(ctx), stop); err != nil {
			return err
		}
	}

	for _, vm := range affected {
		if err := r.awaitStop(ctx, vm); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) awaitStop(ctx context.Context, vm *logv1.VM) error {
	r.setStep("stopping " + vm.Name)
	ctx, cancel := context.WithTimeout(ctx, vm.Spec.StopGrace.AsDuration()+waitTimeout)
	defer cancel()

	for {
		// After an error, such as during an election, the next read may succeed. The operation refuses a VM that was started again.
		if view, err := r.Store.State(ctx, backend.Linearizable); err == nil {
			now := view.VMByUID(vm.Uid)
			if now == nil || now.Deallocated || shouldRun(now) {
				return nil
			}
		}
		if !ctxtime.Sleep(ctx, pollInterval) {
			return apierr.FailedPrecondition("the host of "+vm.Name+" has not confirmed its stop", "'blixard vm explain "+vm.Name+"' shows why")
		}
	}
}

// putInPlace gives the VMs and volumes their restored data. With an error, outcome tells what has changed.
func (r *run) putInPlace(ctx context.Context) (outcome string, _ error) {
	r.setStep("putting the data in place")
	for i, op := range r.plan.operations() {
		resp, err := r.submit(ctx, r.plan.restoreCommand(op, r.plan.req.Session))
		isRefused := resp.GetError() != nil && resp.Revision != 0
		switch {
		case err == nil:
		case i > 0:
			return "the restore has ended before it had created all VMs", err
		case isRefused:
			return nothingReplaced, err
		default:
			return "the data may or may not have been replaced, which 'blixard events' shows", err
		}
	}

	for _, vm := range r.plan.vms {
		if vm.hostKey == nil {
			continue
		}
		if err := r.Keys.ReplaceHostKey(ctx, vm.op.Name, *vm.hostKey); err != nil {
			return "all data were restored, but not the SSH host key of " + vm.op.Name, err
		}
	}
	return "", nil
}

// startVMs requests the start of each VM. It returns the names of those that were refused, and the first error.
func (r *run) startVMs(ctx context.Context, names []string) (down string, first error) {
	r.setStep("starting the VMs")

	var refused []string
	for _, name := range names {
		if _, err := r.submit(ctx, startCommand(name)); err != nil {
			refused = append(refused, name)
			first = cmp.Or(first, err)
		}
	}
	return strings.Join(refused, ", "), first
}
