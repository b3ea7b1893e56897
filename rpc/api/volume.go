package api

import (
	"context"
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type volumeService struct{ editor }

// NewVolumeService returns VolumeService of the public API.
func NewVolumeService(store backend.Store, changes *gate.Submitter) blixardv1connect.VolumeServiceHandler {
	return volumeService{editor{store, changes}}
}

func (s volumeService) CreateVolume(ctx context.Context, req *blixardv1.CreateVolumeRequest) (*blixardv1.Volume, error) {
	spec := &logv1.VolumeSpec{Format: logv1.VolumeFormat(req.GetSpec().GetFormat())}
	var err error
	if spec.SizeMib, err = wholeMiB(req.GetSpec().GetSizeBytes()); err == nil {
		err = apierr.From(vmspec.ValidateVolume(req.Name, spec))
	}
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, &logv1.Command{Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CreateVolume{
		CreateVolume: &logv1.CreateVolumeOp{Name: req.Name, Spec: spec, Host: req.Node}}}, s.volumeOf(ctx))
}

// wholeMiB converts a size to MiB.
func wholeMiB(bytes uint64) (uint64, error) {
	if bytes%(1<<20) != 0 {
		return 0, apierr.Invalid("spec.size_bytes", fmt.Sprintf("%d is not a multiple of 1 MiB", bytes), fmt.Sprintf("use %d", (bytes>>20+1)<<20))
	}
	return bytes >> 20, nil
}

func (s volumeService) volumeOf(ctx context.Context) func(*logv1.Response) *blixardv1.Volume {
	return func(resp *logv1.Response) *blixardv1.Volume {
		view, err := s.store.State(ctx, true)
		if err != nil {
			return resource.Volume(resp.GetVolume(), nil)
		}
		return resource.Volume(resp.GetVolume(), view.VolumeUses)
	}
}

func (s volumeService) GetVolume(ctx context.Context, req *blixardv1.GetVolumeRequest) (*blixardv1.Volume, error) {
	view, v, err := backend.Find(ctx, s.store, req.Name, req.Stale, (*cluster.State).Volume, text.VolumeNotFound)
	if err != nil {
		return nil, err
	}
	return resource.Volume(v, view.VolumeUses), nil
}

func (s volumeService) ListVolumes(ctx context.Context, req *blixardv1.ListVolumesRequest) (*blixardv1.ListVolumesResponse, error) {
	var unknown []*blixardv1.UnknownVolume
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Volume) bool) {
		view.Nodes(func(n *logv1.Node) bool {
			for _, v := range n.GetHost().GetOrphanVolumes() {
				unknown = append(unknown, &blixardv1.UnknownVolume{Id: v.Uid, Name: v.Name, Node: n.Name, SizeBytes: v.SizeMib << 20})
			}
			return true
		})
		view.Volumes(func(v *logv1.ClusterVolume) bool {
			return v.Name <= after || !matchesLabels(v.GetTags().GetLabels(), req.Labels) || add(v.Name, resource.Volume(v, view.VolumeUses))
		})
	})
	if err != nil {
		return nil, err
	}
	out := &blixardv1.ListVolumesResponse{Volumes: p.items, NextPageToken: p.next, Revision: p.revision}
	if p.next == "" {
		out.UnknownVolumes = unknown
	}
	return out, nil
}

func (s volumeService) UpdateVolume(ctx context.Context, req *blixardv1.UpdateVolumeRequest) (*blixardv1.Volume, error) {
	tags, fields, spec, err := splitUpdate(req, req.GetSpec().GetSizeBytes() != 0)
	for _, f := range fields {
		if f != "size_bytes" && err == nil {
			err = apierr.Invalid("update_mask", "spec."+f+" of a volume can't be changed", "change spec.size_bytes, or create another volume")
		}
	}
	cmd := tagOnly(logv1.Kind_KIND_VOLUME, req.Name, tags)
	if spec && err == nil {
		var mib uint64
		if mib, err = wholeMiB(req.GetSpec().GetSizeBytes()); err == nil {
			err = apierr.From(vmspec.ValidateVolume(req.Name, &logv1.VolumeSpec{SizeMib: mib}))
		}
		cmd.Op = &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: req.Name, SizeMib: mib}}
	}
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

func (s volumeService) DeleteVolume(ctx context.Context, req *blixardv1.DeleteVolumeRequest) (*blixardv1.Volume, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: &logv1.Command_DeleteVolume{
		DeleteVolume: &logv1.DeleteVolumeOp{Name: req.Name}}}, s.volumeOf(ctx))
}
