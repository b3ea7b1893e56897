package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

// RestoreCluster reads a backup, and makes this node the first server of its cluster.
func (s clusterService) RestoreCluster(
	ctx context.Context, stream *connect.ClientStream[blixardv1.RestoreClusterRequest],
) (*blixardv1.RestoreClusterResponse, error) {
	defer chunk.Drain(ctx, stream)

	// The key or token of a remote caller would wait for a review, which only that caller could give.
	caller := gate.CallerOf(ctx)
	if !caller.Local {
		return nil, apierr.FailedPrecondition("a cluster can be restored only at the Unix socket of a node",
			"run the command on that machine, without --server")
	}

	backup := chunk.NewReader(func() ([]byte, error) {
		m, err := chunk.Receive(stream)
		return m.GetData(), err
	})
	_, state, err := cluster.ReadBackup(backup)
	switch {
	case backup.Err() != nil:
		return nil, backup.Err()
	case errors.Is(err, cluster.ErrBehind):
		return nil, apierr.FailedPrecondition(err.Error(), "use a backup from before the upgrade, or install the newer version on this node")
	case err != nil:
		return nil, apierr.Invalid("data", err.Error(), "use a complete file written by 'blixard cluster save-state'")
	}

	secrets, hostKeys := s.keys.CountUnreadable(state)
	out := &blixardv1.RestoreClusterResponse{UnreadableSecretCount: uint32(secrets), UnreadableHostKeyCount: uint32(hostKeys)}
	state.VMs("", func(*logv1.VM) bool {
		out.VmCount++
		return true
	})

	if err := s.checkStillAdmin(ctx); err != nil {
		return nil, err
	}
	if err := s.membership.Restore(ctx, state, caller.Credential.LocalUser); err != nil {
		return nil, err
	}
	out.Cluster = s.describeCluster(nil)
	return out, nil
}

func (s clusterService) GetRestore(ctx context.Context, _ *blixardv1.GetRestoreRequest) (*blixardv1.Restore, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	meta := view.Meta()
	if meta.Recovery == nil {
		return nil, apierr.NotFound("this cluster was not restored from a backup", "'blixard cluster status' shows the cluster")
	}

	backup := meta.Known[len(meta.Known)-1]
	out := &blixardv1.Restore{
		BackupGeneration: backup.Generation,
		BackupRevision:   backup.Revision,
		Reviewed:         meta.Recovery.Reviewed,
		Confirmed:        meta.Recovery.Confirmed,
		ReportingHosts:   resource.ReportingHosts(view),
	}

	for _, node := range meta.Recovery.OldMachines {
		machine := &blixardv1.OldMachine{Uid: cluster.UIDOf(node), Name: node.Name, Address: node.Address}
		if member := view.Node(node.Id); member != nil && !member.Lost {
			machine.Name = member.Name // the first server may have taken its name
			machine.Member = true
		}
		out.OldMachines = append(out.OldMachines, machine)
	}

	for _, unlocated := range view.UnlocatedVolumes() {
		out.WaitingVolumes = append(out.WaitingVolumes, describeWaiting(view, unlocated))
	}
	for volume := range view.UnpopulatedVolumes() {
		unpopulated := &blixardv1.WaitingVolume{Name: view.ShownVolumeName(volume), Message: text.Sentence(volume.Status.Message)}
		out.UnpopulatedVolumes = append(out.UnpopulatedVolumes, unpopulated)
	}

	if view.IsTrial() {
		out.Trial = reportTrial(view, time.Now())
		return out, nil
	}
	out.MisfitsPending = view.AwaitsHostFacts()
	for _, misfit := range view.Misfits() {
		out.Misfits = append(out.Misfits, &blixardv1.Misfit{Subject: misfit.Subject, Message: misfit.Message, Advice: misfit.Advice})
	}
	return out, nil
}

// diskIDFormat is the format of FoundDisk.id: the host, the copy and the uid of a file.
const diskIDFormat = "%d:%d:%s"

func describeWaiting(view *cluster.State, unlocated cluster.UnlocatedVolume) *blixardv1.WaitingVolume {
	out := &blixardv1.WaitingVolume{Name: view.ShownVolumeName(unlocated.Volume), Message: text.Sentence(unlocated.Why)}

	files := unlocated.Others
	if unlocated.Newest != nil {
		files = append([]*logv1.FoundCopy{unlocated.Newest}, files...)
	}
	for _, file := range files {
		out.Found = append(out.Found, &blixardv1.FoundDisk{
			Id:         fmt.Sprintf(diskIDFormat, file.NodeId, file.Report.CopyId, file.Report.Uid),
			Node:       view.Node(file.NodeId).GetName(),
			SizeBytes:  file.Report.SizeMib << 20,
			WriteTime:  file.Report.WriteTime,
			Incomplete: !copies.IsComplete(file),
		})
	}
	return out
}

// describeRestore returns a sentence about the step that a restored cluster waits for, or "".
func describeRestore(view *cluster.State) string {
	const restored = "The cluster was restored from a backup. "
	switch {
	case view.IsTrial():
		return "This cluster is a trial of the backups of " + view.Meta().Trial.OriginClusterId + ": 'blixard cluster restore' shows the result."
	case view.AwaitsReview():
		return restored + "Its users, tokens and nodes wait for 'blixard cluster review-access', and its VMs for 'blixard cluster confirm-off'."
	case view.AwaitsConfirmation():
		return restored + "Its VMs wait until each old machine has rejoined or is off, and 'blixard cluster confirm-off' confirms that."
	case view.HasUnlocatedVolumes():
		return restored + "Some volumes wait for the choice of their data: 'blixard cluster accept-disks' lists them."
	case view.HasUnpopulatedVolumes():
		return restored + describeUnpopulated(view)
	}
	return ""
}

// describeMisfits returns a sentence about what certainly does not fit the machines of a restored cluster, or "".
func describeMisfits(view *cluster.State) string {
	if view.IsTrial() {
		return ""
	}
	certain := slices.DeleteFunc(view.Misfits(), func(misfit cluster.Misfit) bool { return misfit.IsDoubt })
	if len(certain) == 0 {
		return ""
	}
	return fmt.Sprintf(" Parts of the restored cluster don't fit its machines (%d): 'blixard cluster restore' lists them.", len(certain))
}

// describeUnpopulated returns sentences about the volumes that wait for the data of a backup. The state must have one.
func describeUnpopulated(view *cluster.State) string {
	volumes := slices.Collect(view.UnpopulatedVolumes())
	latest := slices.MaxFunc(volumes, func(a, b *logv1.ClusterVolume) int { return cmp.Compare(a.Revision, b.Revision) })
	return fmt.Sprintf("Volumes that still lack their data: %d (%s: %s). 'blixard cluster restore' lists them.",
		len(volumes), view.ShownVolumeName(latest), text.Sentence(latest.Status.Message))
}

func (s clusterService) ReviewAccess(
	ctx context.Context, req *blixardv1.ReviewAccessRequest,
) (*blixardv1.ReviewAccessResponse, error) {
	_, err := s.changes.Submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_ReviewAccess{ReviewAccess: &logv1.ReviewAccessOp{}}})
	return &blixardv1.ReviewAccessResponse{}, err
}

func (s clusterService) ConfirmClusterOff(
	ctx context.Context, req *blixardv1.ConfirmClusterOffRequest,
) (*blixardv1.ConfirmClusterOffResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	// An old server can grant leases, and an old host may run VMs that need none.
	if responding := s.membership.UnrestoredNodes(ctx, view); len(responding) > 0 {
		address := view.Node(s.store.Identity().ID).GetAddress()
		return nil, apierr.FailedPrecondition("the old cluster is not off: "+strings.Join(responding, "; "),
			"run 'blixard cluster rejoin "+advice.Word(address)+"' there, or switch the machine off; then repeat the command")
	}
	if req.ValidateOnly {
		return &blixardv1.ConfirmClusterOffResponse{}, nil
	}

	op := &logv1.ConfirmOldOffOp{NoOtherMachines: req.NoOtherMachines}
	for _, n := range view.Meta().GetRecovery().GetOldMachines() {
		if slices.Contains(req.NodeUids, cluster.UIDOf(n)) {
			op.NodeIds = append(op.NodeIds, n.Id)
		}
	}
	_, err = s.changes.Submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_ConfirmOldOff{ConfirmOldOff: op}})
	return &blixardv1.ConfirmClusterOffResponse{}, err
}

func (s clusterService) AcceptDisks(ctx context.Context, req *blixardv1.AcceptDisksRequest) (*blixardv1.AcceptDisksResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	op := &logv1.AcceptVolumesOp{}
	for _, requested := range req.Choices {
		choice, err := parseChoice(view, requested)
		if err != nil {
			return nil, err
		}
		op.Choices = append(op.Choices, choice)
	}
	_, err = s.changes.Submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_AcceptVolumes{AcceptVolumes: op}})
	return &blixardv1.AcceptDisksResponse{}, err
}

// parseChoice does not require that the volume still waits, so that a repeated request gets its first answer.
func parseChoice(view *cluster.State, requested *blixardv1.DiskChoice) (*logv1.VolumeChoice, error) {
	choice := &logv1.VolumeChoice{Name: requested.Name, Empty: requested.Empty}
	owner, disk, isOwn := strings.Cut(requested.Name, "/") // a VM's own disk is VM/DISK
	if vm := view.VM(owner); isOwn && vm != nil {
		choice.Name = vmspec.OwnVolumeName(vm, disk)
	}
	if requested.Empty && requested.DiskId == "" {
		return choice, nil
	}

	_, err := fmt.Sscanf(requested.DiskId, diskIDFormat, &choice.NodeId, &choice.CopyId, &choice.Uid)
	if err != nil || requested.Empty {
		return nil, apierr.Invalid("choices", fmt.Sprintf("the choice for %.80q needs either the id of a found disk, or empty", requested.Name),
			"use an id that GetRestore has returned")
	}
	return choice, nil
}
