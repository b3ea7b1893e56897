package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
)

type diskService struct {
	editor
	hosts *hostapi.Client
}

// NewDiskService returns DiskService of the public API.
func NewDiskService(store backend.Store, changes *gate.Submitter, hosts *hostapi.Client) blixardv1connect.DiskServiceHandler {
	return diskService{editor{store, changes}, hosts}
}

func (s diskService) ReadDisk(ctx context.Context, req *blixardv1.ReadDiskRequest, stream *connect.ServerStream[blixardv1.ReadDiskResponse]) error {
	disk, host, err := s.locateDisk(ctx, req.Volume, req.Vm, req.Disk)
	if err != nil {
		return err
	}
	err = s.hosts.ReadDisk(ctx, host, disk, func(data *logv1.VolumeData) error {
		return stream.Send(&blixardv1.ReadDiskResponse{Data: resource.DiskData(data)})
	})
	return readError(err, "correct the cause, and repeat the command; 'blixard node get "+host.Name+"' shows its host")
}

// readError adds advice to the error of a host. An error of the client's own stream is not changed.
func readError(err error, advice string) error {
	if err == nil || connect.CodeOf(err) != connect.CodeUnknown {
		return err
	}
	return apierr.FailedPrecondition(err.Error(), advice)
}

// locateDisk returns a volume or a disk of a VM, and its host.
func (s diskService) locateDisk(ctx context.Context, volume, name, disk string) (*hostv1.Disk, *logv1.Node, error) {
	if name == "" {
		view, v, err := backend.Find(ctx, s.store, volume, false, (*cluster.State).Volume, text.VolumeNotFound)
		if err != nil {
			return nil, nil, err
		}
		return locateVolume(view, v)
	}
	if err := apierr.From(vmspec.ValidateName(name)); err != nil {
		return nil, nil, err
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, nil, err
	}

	if vm := view.VM(name); vm != nil {
		if v := view.Volume(vmspec.OwnVolumeName(vm, disk)); v != nil {
			return locateVolume(view, v)
		}
	}
	return nil, nil, apierr.NotFound(fmt.Sprintf("there is no disk %q of a VM %q on any host", disk, name), "'blixard vm get "+name+" -o yaml' shows its disks")
}

// locateVolume returns the writer's file of a volume, and its host.
func locateVolume(view *cluster.State, v *logv1.ClusterVolume) (*hostv1.Disk, *logv1.Node, error) {
	if host := view.Node(v.NodeId); host != nil && v.Status.GetMade() {
		return &hostv1.Disk{VolumeUid: v.Uid}, host, nil
	}
	return nil, nil, apierr.FailedPrecondition("the volume "+v.Name+" is on no host: "+text.Sentence(v.Status.GetMessage()), "")
}

func (s diskService) WriteVolume(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest]) (*blixardv1.Volume, error) {
	v, err := s.receiveVolume(ctx, stream)
	if err != nil {
		chunk.Drain(ctx, stream)
		return nil, err
	}
	return resource.Volume(s.localState(ctx), v), nil
}

func (s diskService) receiveVolume(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest]) (*logv1.ClusterVolume, error) {
	first, err := firstMessage(stream)
	if err != nil {
		return nil, err
	}
	o := first.GetOptions()
	if o == nil || first.GetData().GetHeader() == nil {
		return nil, apierr.Invalid("options", "the first message has no options, or no header", "send both first, then the chunks")
	}
	return s.writeVolume(ctx, o, o.VmSpec, diskParts(first.Data, stream))
}

// firstMessage returns the first message of a stream.
func firstMessage[M any](stream *connect.ClientStream[M]) (*M, error) {
	if stream.Receive() {
		return stream.Msg(), nil
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, apierr.Invalid("options", "the request has no messages", "send options and data")
}

// diskParts returns a function that returns the data of a stream, a part with each call, and
// io.EOF after the last one. The first part has already arrived.
func diskParts[M any, P interface {
	*M
	GetData() *blixardv1.DiskData
}](first *blixardv1.DiskData, stream *connect.ClientStream[M]) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		p := first
		first = nil
		if p == nil {
			m, err := chunk.Receive(stream)
			if err != nil {
				return nil, err
			}
			p = P(m).GetData()
		}
		data, refusal := resource.DiskRecord(p)
		return data, apierr.From(refusal)
	}
}

// volumeReportTimeout is how long a host may take to report an uploaded volume.
const volumeReportTimeout = time.Minute

// writeVolume creates a volume with the content that next returns, which begins with a header.
func (s diskService) writeVolume(
	ctx context.Context, opts *blixardv1.WriteVolumeOptions, vm *blixardv1.VMSpec, next func() (*logv1.VolumeData, error),
) (*logv1.ClusterVolume, error) {
	first, err := next()
	if err != nil {
		return nil, err
	}
	h := first.GetHeader()
	spec := &logv1.VolumeSpec{SizeMib: h.SizeMib, Format: h.Format}
	if err := apierr.From(vmspec.ValidateVolume(opts.Name, spec)); err != nil {
		return nil, err
	}
	resp, err := s.changes.Submit(ctx, opts.RequestId,
		&logv1.Command{Session: opts.Session, Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{
			Name: opts.Name, Spec: spec, Host: opts.Node, Written: true, Beside: vm}}})
	if err != nil {
		return nil, err
	}
	v := resp.GetVolume()
	if err = s.sendToHost(ctx, v, prependPart(first, next)); err == nil {
		if v, err = s.awaitCreated(ctx, v); err == nil {
			return v, nil
		}
	}
	// Delete the incomplete volume. If that fails, the volume stays listed as being created, and can be
	// deleted by name.
	s.rollBackVolume(ctx, v)
	if errors.As(err, new(*apierr.Refusal)) {
		return nil, err
	}
	return nil, apierr.FailedPrecondition(fmt.Sprintf("the volume %s was not written: %v", opts.Name, err), "correct the cause, and run the command again")
}

// rollbackTimeout bounds the deletion of a resource whose creation has failed.
const rollbackTimeout = 10 * time.Second

// rollBackVolume deletes a volume without data, also after ctx has ended.
func (s diskService) rollBackVolume(ctx context.Context, v *logv1.ClusterVolume) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	_, _ = s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: v.GetName(), Uid: v.GetUid()}}})
}

// prependPart returns a function that returns first, and then the parts of next.
func prependPart(first *logv1.VolumeData, next func() (*logv1.VolumeData, error)) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		if p := first; p != nil {
			first = nil
			return p, nil
		}
		return next()
	}
}

// sendToHost copies the data of a volume to its host.
func (s diskService) sendToHost(ctx context.Context, v *logv1.ClusterVolume, next func() (*logv1.VolumeData, error)) error {
	view, err := s.store.State(ctx, true)
	if err != nil {
		return err
	}
	host := view.Node(v.NodeId)
	if host == nil {
		return errors.New("the volume's host was removed")
	}
	_, err = s.hosts.WriteDisk(ctx, host, &hostv1.Disk{VolumeUid: v.Uid}, next)
	return err
}

// awaitCreated waits until the host's report that it has a volume is in the state.
func (s diskService) awaitCreated(ctx context.Context, v *logv1.ClusterVolume) (*logv1.ClusterVolume, error) {
	for deadline := time.Now().Add(volumeReportTimeout); ; {
		view, err := s.store.State(ctx, true)
		if err != nil {
			return v, err
		}
		if current := view.VolumeByUID(v.Uid); current == nil || current.Status.GetMade() || time.Now().After(deadline) {
			if current.GetStatus().GetMade() {
				return current, nil
			}
			return v, errors.New("the volume's host has not confirmed the upload")
		}
		select {
		case <-ctx.Done():
			return v, context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (s diskService) ListOrphanedDisks(ctx context.Context, _ *blixardv1.ListOrphanedDisksRequest) (*blixardv1.ListOrphanedDisksResponse, error) {
	view, err := s.store.State(ctx, true)
	if err != nil {
		return nil, err
	}
	list, unreachable := s.listOrphanedDisks(ctx, view, view.Nodes)
	return &blixardv1.ListOrphanedDisksResponse{Disks: resource.Each(list, resource.OrphanedDisk), UnreachableNodes: unreachable}, nil
}

func (s diskService) DeleteOrphanedDisk(ctx context.Context, req *blixardv1.DeleteOrphanedDiskRequest) (*blixardv1.OrphanedDisk, error) {
	d, host, err := s.findOrphanedDisk(ctx, req.Id, req.Node)
	if err == nil {
		err = s.requireOwnerRight(ctx, d)
	}
	if err == nil {
		err = s.hosts.DeleteOrphanedDisk(ctx, host, d.Id)
	}
	if err != nil {
		return nil, err
	}
	return resource.OrphanedDisk(d), nil
}

// requireOwnerRight returns why the caller may not change the VM that has left a disk.
func (s diskService) requireOwnerRight(ctx context.Context, d *logv1.OrphanedDisk) error {
	view, err := s.store.State(ctx, false)
	if err != nil || !access.IsGuarded(view, cmp.Or(view.VMByUID(d.VmUid), view.VM(d.Vm))) {
		return err
	}
	return gate.Require(ctx, access.ReachHost)
}

// listTimeout limits the wait for hosts that don't respond.
const listTimeout = 10 * time.Second

// listOrphanedDisks asks the hosts among nodes for their orphaned disks, and returns the hosts that did not answer.
func (s diskService) listOrphanedDisks(ctx context.Context, view *cluster.State, nodes iter.Seq[*logv1.Node]) (list []*logv1.OrphanedDisk, unreachable []string) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	var mu sync.Mutex
	var wait sync.WaitGroup
	newest := map[string]uint64{} // by address
	for n := range nodes {
		newest[n.Address] = max(newest[n.Address], n.Id, view.NodeAt(n.Address).GetId())
	}
	nodes(func(n *logv1.Node) bool {
		if n.Host == nil || (n.Lost || !record.Responds(n)) && newest[n.Address] != n.Id { // the successor at the address would answer
			return true
		}
		wait.Go(func() {
			disks, err := s.hosts.ListOrphanedDisks(ctx, n)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				unreachable = append(unreachable, n.Name)
				return
			}
			for _, d := range withoutSearched(view, n, disks) {
				d.Node = n.Name
				list = append(list, d)
			}
		})
		return true
	})
	wait.Wait()
	slices.SortFunc(list, func(a, b *logv1.OrphanedDisk) int { return strings.Compare(a.Node+"\x00"+a.Id, b.Node+"\x00"+b.Id) })
	slices.Sort(unreachable)
	return list, unreachable
}

// withoutSearched removes the files that a volume may still get after a restore. Their host has no order for them, so
// it regards them as orphaned.
func withoutSearched(view *cluster.State, host *logv1.Node, disks []*logv1.OrphanedDisk) []*logv1.OrphanedDisk {
	if host.Host.Unsearched {
		return nil
	}

	isSearched := map[string]bool{}
	for _, report := range host.Host.OrphanVolumes {
		isSearched[report.Uid] = view.SearchedFor(report) != nil
	}
	return slices.DeleteFunc(disks, func(d *logv1.OrphanedDisk) bool {
		// The host may not have the order for a file that was just chosen.
		volume := view.VolumeByUID(d.Id)
		return isSearched[d.Id] || volume.GetSearch() != nil || volume.GetNodeId() == host.Id
	})
}

// findOrphanedDisk returns an orphaned disk and its host. The copies of one volume have the same id, so the host is required.
func (s diskService) findOrphanedDisk(ctx context.Context, id, node string) (*logv1.OrphanedDisk, *logv1.Node, error) {
	const next = "'blixard disk list --orphaned' shows each disk as HOST/ID"
	if node == "" {
		return nil, nil, apierr.Invalid("node", "the host of the disk is missing", next)
	}
	view, err := s.store.State(ctx, true)
	if err != nil {
		return nil, nil, err
	}
	host := view.NodeByName(node)
	if host == nil {
		return nil, nil, backend.NotFound(text.NodeNotFound, node)
	}
	list, unreachable := s.listOrphanedDisks(ctx, view, slices.Values([]*logv1.Node{host}))
	if len(unreachable) > 0 {
		return nil, nil, apierr.FailedPrecondition(node+" did not respond", "'blixard node list' shows its state")
	}
	if i := slices.IndexFunc(list, func(d *logv1.OrphanedDisk) bool { return d.Id == id }); i >= 0 {
		return list[i], host, nil
	}
	return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "id", fmt.Sprintf("%s has no orphaned disk with the id %q", node, id), next)
}

func (s diskService) AttachOrphanedDisk(ctx context.Context, req *blixardv1.AttachOrphanedDiskRequest) (*blixardv1.Volume, error) {
	d, host, err := s.findOrphanedDisk(ctx, req.Id, req.Node)
	if err == nil {
		err = s.requireOwnerRight(ctx, d)
	}
	if err != nil {
		return nil, err
	}
	if d.Format == logv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", fmt.Sprintf("%s is a directory or an archive, and can't become a volume", d.Id),
			fmt.Sprintf("copy its files from %s on %s", d.Path, d.Node))
	}
	spec := &logv1.VolumeSpec{SizeMib: d.SizeMib, Format: d.Format}
	if err := apierr.From(vmspec.ValidateVolume(req.Volume, spec)); err != nil {
		return nil, err
	}
	resp, err := s.changes.Submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_CreateVolume{
		CreateVolume: &logv1.CreateVolumeOp{Name: req.Volume, Spec: spec, Host: host.Name, Written: true}}})
	if err != nil {
		return nil, err
	}
	v := resp.GetVolume()
	err = s.hosts.AttachOrphanedDisk(ctx, host, d.Id, v.Uid)
	if err != nil && !errors.As(err, new(*apierr.Refusal)) {
		// The host has reported a failure, so the volume is empty. Without a response, the volume is kept,
		// because it may have the only copy.
		s.rollBackVolume(ctx, v)
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", "the disk was not attached: "+err.Error(),
			"'blixard disk list --orphaned' shows it")
	}
	if err == nil {
		v, err = s.awaitCreated(ctx, v)
	}
	if err != nil {
		return nil, apierr.Unavailable(fmt.Sprintf("the volume %s may or may not have the disk: %v", req.Volume, err),
			"'blixard volume get "+req.Volume+"' shows it")
	}
	return resource.Volume(s.localState(ctx), v), nil
}
