package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

// RestoreDisk gives an existing volume or disk the data of an orphaned or deleted one. The data are copied, because a VM
// that was created again may be on another host. The source stays, because only the user can tell that the target was right.
func (s Service) RestoreDisk(ctx context.Context, req *blixardv1.RestoreDiskRequest, stream *responseStream) error {
	if req.Session == 0 && !req.ValidateOnly {
		return apierr.From(text.Invalid("session", text.RestoreNeedsSession))
	}
	view, err := s.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	orphan, err := s.Disks.GetOrphanedDisk(ctx, &blixardv1.GetOrphanedDiskRequest{Node: req.Node, Id: req.Id})
	if err != nil {
		return err
	}

	planned, err := newDiskPlan(view, orphan, req)
	if err != nil {
		return explain(ctx, err, "")
	}
	if err := s.admitShares(ctx, planned); err != nil {
		return err
	}

	r := &run{Service: s, plan: planned}
	return r.serve(ctx, stream)
}

// newDiskPlan returns the rehearsed plan that changes only the data of the target, or a refusal.
func newDiskPlan(state *cluster.State, orphan *blixardv1.OrphanedDisk, req *blixardv1.RestoreDiskRequest) (*plan, error) {
	present, err := findTarget(state, req.Target)
	if err != nil {
		return nil, err
	}

	isImage := orphan.Format != blixardv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED
	wantsDirectory := present.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
	if (wantsDirectory && !orphan.Directory) || (!wantsDirectory && !isImage) {
		return nil, apierr.FailedPrecondition(fmt.Sprintf("%s/%s and %s are not both disk images, or both directories", req.Node, req.Id, req.Target),
			fmt.Sprintf("name another target, or copy the files from %s on %s", orphan.Path, orphan.Node))
	}

	volume := &plannedVolume{orphan: orphan, record: proto.CloneOf(present)}
	volume.record.Spec.SizeMib = max(present.Spec.SizeMib, orphan.SizeBytes/blixardv1.MiB)
	p := &plan{sources: sources{state: state}, req: &blixardv1.RestoreBackupRequest{Session: req.Session, ValidateOnly: req.ValidateOnly}}

	if owner := state.VMByUID(present.Owner); owner != nil {
		volume.op = &logv1.RestoredVolume{Name: present.Disk}
		p.kind = kindVM
		p.owner = owner
		p.vms = []*plannedVM{keepingSpec(owner, volume)}
	} else {
		volume.op = &logv1.RestoredVolume{Name: present.Name, ReplacesUid: present.Uid, Spec: present.Spec, Tags: present.Tags, Project: present.Project}
		p.kind = kindVolume
		p.volumes = []*plannedVolume{volume}
	}

	if err := p.checkOwnerUnchanged(state); err != nil {
		return nil, err
	}
	return p, p.rehearse()
}

// findTarget returns the volume for a name, or for VM/DISK. DISK may also be a named volume of that VM.
func findTarget(state *cluster.State, target string) (*logv1.ClusterVolume, error) {
	name, disk, isOfVM := strings.Cut(target, "/")
	if !isOfVM {
		if volume := state.Volume(name); volume != nil {
			return volume, nil
		}
		return nil, backend.NotFound(text.VolumeNotFound, name)
	}

	const code = logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	vm := state.VM(name)
	if vm == nil {
		return nil, apierr.Refuse(code, "target", fmt.Sprintf("the VM %q does not exist, and the trash has only its disks", name),
			"deploy or create the VM again, and repeat the command; a disk image can also become a volume, if you add a name")
	}

	held := state.HeldVolumes(vm)
	position := slices.IndexFunc(held, func(v *logv1.ClusterVolume) bool { return v.Owner != "" && v.Disk == disk })
	if position < 0 {
		position = slices.IndexFunc(held, func(v *logv1.ClusterVolume) bool { return v.Name == disk })
	}
	if position < 0 {
		return nil, apierr.Refuse(code, "target", fmt.Sprintf("the VM %s has no disk %q", name, disk),
			"add a target from 'blixard disk list' as VM/DISK, or for a disk image the name of a new volume")
	}
	return held[position], nil
}

// keepingSpec plans a VM that gets other data for one own disk, and is otherwise restored as it is.
func keepingSpec(vm *logv1.VM, disk *plannedVolume) *plannedVM {
	op := &logv1.RestoredVM{
		Name:              vm.Name,
		Uid:               vm.Uid,
		Generation:        &logv1.Generation{Spec: vm.Spec, WrittenSpec: record.WrittenSpec(vm), Pins: vm.Pins, Runner: vm.Runner},
		Project:           vm.Project,
		Tags:              vm.Tags,
		DesiredContainers: vm.DesiredContainers,
	}
	return &plannedVM{saved: &logv1.BackupManifest{Vm: vm}, present: vm, op: op, disks: []*plannedVolume{disk}, starts: shouldRun(vm)}
}

// copyOrphan relays the content of an orphaned disk to a staged volume, and returns when the state shows its file.
func (r *run) copyOrphan(ctx context.Context, orphan *blixardv1.OrphanedDisk, uid string) error {
	step := "copying the disk from " + orphan.Node
	r.setStep(step)

	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	source := view.NodeByName(orphan.Node)
	target := view.Node(view.VolumeByUID(uid).GetNodeId())
	if source == nil || target == nil {
		return errors.New("the volume or a host was removed")
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	parts := make(chan *logv1.VolumeData)
	var readErr error // set before parts is closed
	go func() {
		defer close(parts)
		readErr = r.Hosts.ReadOrphanedDisk(ctx, source, orphan.Id, func(part *logv1.VolumeData) error {
			select {
			case parts <- part:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
	}()

	var doneBytes uint64
	next := func() (*logv1.VolumeData, error) {
		part, isOpen := <-parts
		if !isOpen {
			return nil, cmp.Or(readErr, io.EOF)
		}
		doneBytes += uint64(len(part.GetChunk().GetData()))
		r.progress.Store(&blixardv1.RestoreProgress{Step: step, DoneBytes: doneBytes, TotalBytes: max(orphan.UsedBytes, doneBytes)})
		return part, nil
	}
	leftOut, err := r.Hosts.WriteDisk(ctx, target, uid, next)
	if err != nil {
		return err
	}
	r.leftOut = append(r.leftOut, leftOut...)

	_, err = r.Store.AwaitVolume(ctx, uid)
	return err
}

// checkOwnerUnchanged refuses to undo what a VM has got or written since the session of RestoreDisk began. The data may be
// a copy that the client has made within that session. A VM that has stopped runs again only after a change by a user.
func (p *plan) checkOwnerUnchanged(view *cluster.State) error {
	if p.owner == nil || p.req.Session == 0 {
		return nil
	}

	now := view.VMByUID(p.owner.Uid)
	if !logv1.Equal(now.GetSpec(), p.owner.Spec) {
		return apierr.From(text.FailedPrecondition("", text.RestoreOutdated, p.owner.Name))
	}
	if now.ChangeRevision > p.req.Session { // the id of a session is the revision of its creation
		return apierr.FailedPrecondition("the VM "+now.Name+" was started or changed in the meantime, so its disk was not replaced",
			"run the command again, and leave the VM alone until it has ended")
	}
	return nil
}
