package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type volumeService struct {
	editor
	conditions *condition.Monitor
}

// NewVolumeService returns VolumeService of the public API.
func NewVolumeService(store backend.Store, changes *gate.Submitter, conditions *condition.Monitor) blixardv1connect.VolumeServiceHandler {
	return volumeService{editor{store, changes}, conditions}
}

func (s volumeService) CreateVolume(ctx context.Context, req *blixardv1.CreateVolumeRequest) (*blixardv1.Volume, error) {
	cmd, err := createVolumeCommand(req)
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

func createVolumeCommand(req *blixardv1.CreateVolumeRequest) (*logv1.Command, error) {
	sizeMiB, err := wholeMiB(req.GetSpec().GetSizeBytes())
	if err != nil {
		return nil, err
	}
	spec := &logv1.VolumeSpec{
		SizeMib:   sizeMiB,
		Format:    logv1.VolumeFormat(req.GetSpec().GetFormat()),
		CopyCount: req.GetSpec().GetCopies(),
		Backup:    req.GetSpec().GetBackup(),
	}
	if err := apierr.From(vmspec.ValidateVolume(req.Name, spec)); err != nil {
		return nil, err
	}

	op := &logv1.CreateVolumeOp{Name: req.Name, Spec: spec, Host: req.Node}
	return &logv1.Command{Project: req.Project, Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CreateVolume{CreateVolume: op}}, nil
}

// mib is the unit of sizes in records, in bytes.
const mib = 1 << 20

// wholeMiB converts a size to MiB.
func wholeMiB(bytes uint64) (uint64, error) {
	if bytes%mib != 0 {
		roundedUp := (bytes/mib + 1) * mib
		return 0, apierr.Invalid("spec.size_bytes", fmt.Sprintf("%d is not a multiple of 1 MiB", bytes), fmt.Sprintf("use %d", roundedUp))
	}
	return bytes / mib, nil
}

func (s volumeService) volumeOf(ctx context.Context) func(*logv1.Response) *blixardv1.Volume {
	return func(resp *logv1.Response) *blixardv1.Volume {
		return resource.Volume(s.localState(ctx), resp.GetVolume())
	}
}

func (s volumeService) GetVolume(ctx context.Context, req *blixardv1.GetVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, req.Stale); err != nil {
		return nil, err
	}
	if err := validateVolumeName(req.Name); err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}

	v := view.Volume(req.Name)
	if v == nil {
		return nil, backend.NotFound(text.VolumeNotFound, req.Name)
	}

	volume := resource.Volume(view, v)
	if req.Measure {
		s.conditions.Measure(ctx, view, volume)
	}
	return volume, nil
}

// resolveDiskName replaces a name of the form VM/DISK with that of the disk's volume.
func (s volumeService) resolveDiskName(ctx context.Context, name *string, stale bool) error {
	vmName, disk, isOwnDisk := strings.Cut(*name, "/")
	if !isOwnDisk {
		return nil
	}
	one, err := s.store.VM(ctx, vmName, stale)
	if err != nil {
		return err
	}
	*name = vmspec.OwnVolumeName(one.VM, disk)
	return nil
}

// validateVolumeName returns an API error unless a request's name can refer to an existing volume. It also
// accepts the generated name of a VM's own disk.
func validateVolumeName(name string) error {
	if vmspec.IsOwnVolumeName(name) {
		return nil
	}
	return apierr.From(vmspec.ValidateName(name))
}

func (s volumeService) ListVolumes(ctx context.Context, req *blixardv1.ListVolumesRequest) (*blixardv1.ListVolumesResponse, error) {
	var orphaned []*blixardv1.OrphanedVolume // only on the last page
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Volume) bool) {
		for v := range listed[*logv1.ClusterVolume](view, after, req.Labels) {
			if !add(v.Name, resource.Volume(view, v)) {
				return
			}
		}
		orphaned = orphanedVolumes(view)
	})
	if err != nil {
		return nil, err
	}

	if req.Measure {
		s.conditions.Measure(ctx, s.localState(ctx), p.items...)
	}
	return &blixardv1.ListVolumesResponse{
		Volumes:         p.items,
		OrphanedVolumes: orphaned,
		NextPageToken:   p.next,
		Revision:        p.revision,
	}, nil
}

// orphanedVolumes returns the named volumes that hosts have, and that the cluster neither has nor is locating.
func orphanedVolumes(view *cluster.State) (list []*blixardv1.OrphanedVolume) {
	for node := range cluster.Find[*logv1.Node](view, "", index.HasOrphans) {
		for _, report := range node.Host.OrphanVolumes {
			if vmspec.IsOwnVolumeName(report.Name) { // ListOrphanedDisks has these
				continue
			}
			if view.UnlocatedVolumeFor(report) != nil {
				continue
			}
			list = append(list, &blixardv1.OrphanedVolume{
				Id:        report.Uid,
				Name:      report.Name,
				Node:      node.Name,
				SizeBytes: report.SizeMib * mib,
			})
		}
	}
	return list
}

// The fields of a volume's spec that an update may change.
const (
	sizeField   = "size_bytes"
	copiesField = "copies"
	backupField = "backup"
)

func (s volumeService) UpdateVolume(ctx context.Context, req *blixardv1.UpdateVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, backend.Linearizable); err != nil {
		return nil, err
	}
	tags, fields, err := splitUpdate(req)
	if err != nil {
		return nil, err
	}
	changed, err := s.changedField(ctx, req, fields)
	if err != nil {
		return nil, err
	}

	cmd := patchTags(logv1.Kind_KIND_VOLUME, req.Name, tags)
	cmd.Project = req.Project
	switch changed {
	case sizeField:
		sizeMiB, err := wholeMiB(req.GetSpec().GetSizeBytes())
		if err != nil {
			return nil, err
		}
		if err := apierr.From(vmspec.ValidateVolume(req.Name, &logv1.VolumeSpec{SizeMib: sizeMiB})); err != nil {
			return nil, err
		}
		cmd.Op = &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: req.Name, SizeMib: sizeMiB}}
	case copiesField:
		if err := validateVolumeName(req.Name); err != nil {
			return nil, err
		}
		copyCount := max(req.GetSpec().GetCopies(), 1)
		cmd.Op = &logv1.Command_SetCopyCount{SetCopyCount: &logv1.SetCopyCountOp{Name: req.Name, CopyCount: copyCount}}
	case backupField:
		if err := validateVolumeName(req.Name); err != nil {
			return nil, err
		}
		cmd.Op = &logv1.Command_SetVolumeBackup{SetVolumeBackup: &logv1.SetVolumeBackupOp{Name: req.Name, Backup: req.GetSpec().GetBackup()}}
	}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

// changedField returns the field of the spec that an update changes, or "". fields are those of its mask.
func (s volumeService) changedField(ctx context.Context, req *blixardv1.UpdateVolumeRequest, fields []string) (string, error) {
	for _, field := range fields {
		if field != sizeField && field != copiesField && field != backupField {
			return "", apierr.Invalid("update_mask", "spec."+field+" of a volume can't be changed",
				"change spec.size_bytes, spec.copies or spec.backup, or create another volume")
		}
	}

	if len(req.UpdateMask) == 0 {
		fields = differingFields(req.Spec, nil)
	}
	switch len(fields) {
	case 0:
		return "", nil
	case 1:
		return fields[0], nil
	}
	return s.differingField(ctx, req, fields)
}

// differingField is changedField for a request with several fields. A client may return the whole spec that it has read,
// with one change.
func (s volumeService) differingField(ctx context.Context, req *blixardv1.UpdateVolumeRequest, fields []string) (string, error) {
	old, err := s.GetVolume(ctx, &blixardv1.GetVolumeRequest{Name: req.Name})
	if err != nil {
		return "", err
	}

	wanted := &blixardv1.VolumeSpec{SizeBytes: req.Spec.GetSizeBytes(), Copies: max(req.Spec.GetCopies(), 1), Backup: req.Spec.GetBackup()}
	changed := slices.DeleteFunc(differingFields(wanted, old.Spec), func(field string) bool { return !slices.Contains(fields, field) })
	switch len(changed) {
	case 0:
		return fields[0], nil
	case 1:
		return changed[0], nil
	}
	return "", apierr.Invalid("spec."+changed[1], "a request can't change both spec."+changed[0]+" and spec."+changed[1], "send two requests")
}

// differingFields returns the changeable fields in which two specs differ. Both may be nil.
func differingFields(a, b *blixardv1.VolumeSpec) (fields []string) {
	if a.GetSizeBytes() != b.GetSizeBytes() {
		fields = append(fields, sizeField)
	}
	if a.GetCopies() != b.GetCopies() {
		fields = append(fields, copiesField)
	}
	if a.GetBackup() != b.GetBackup() {
		fields = append(fields, backupField)
	}
	return fields
}

func (s volumeService) RecoverVolume(ctx context.Context, req *blixardv1.RecoverVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, backend.Linearizable); err != nil {
		return nil, err
	}
	if err := validateCopyName(req.Name, req.Node); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_RecoverVolume{RecoverVolume: &logv1.RecoverVolumeOp{Name: req.Name, From: req.Node}}}
	if req.ValidateOnly {
		return s.dryRun(ctx, req, cmd)
	}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

func (s volumeService) VerifyVolume(ctx context.Context, req *blixardv1.VerifyVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, backend.Linearizable); err != nil {
		return nil, err
	}
	if err := validateVolumeName(req.Name); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_VerifyVolume{VerifyVolume: &logv1.VerifyVolumeOp{Name: req.Name}}}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

func (s volumeService) RepairVolume(ctx context.Context, req *blixardv1.RepairVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, backend.Linearizable); err != nil {
		return nil, err
	}
	if err := validateCopyName(req.Name, req.Node); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_RepairVolume{RepairVolume: &logv1.RepairVolumeOp{Name: req.Name, From: req.Node}}}
	if req.ValidateOnly {
		return s.dryRun(ctx, req, cmd)
	}
	return submitChange(ctx, s.changes, req, cmd, s.volumeOf(ctx))
}

// validateCopyName checks the names of an existing volume and of the host with one of its copies.
func validateCopyName(volume, node string) error {
	if err := validateVolumeName(volume); err != nil {
		return err
	}
	if vmspec.ValidateName(node) != nil {
		return apierr.Invalid("node", fmt.Sprintf("%.100q is not the name of a host", node), "'blixard volume get "+volume+"' shows the copies")
	}
	return nil
}

// volumeRequest is a request that changes an existing volume.
type volumeRequest interface {
	GetName() string
	GetUid() string
	GetRevision() uint64
}

// dryRun returns the error with which the cluster would refuse cmd, or else the unchanged volume.
func (s volumeService) dryRun(ctx context.Context, req volumeRequest, cmd *logv1.Command) (*blixardv1.Volume, error) {
	cmd.IfUid = req.GetUid()
	cmd.IfRevision = req.GetRevision()
	view, _, err := s.tryCommand(ctx, cmd)
	if err != nil {
		return nil, err
	}
	return resource.Volume(view, view.Volume(req.GetName())), nil
}

func (s volumeService) DeleteVolume(ctx context.Context, req *blixardv1.DeleteVolumeRequest) (*blixardv1.Volume, error) {
	if err := s.resolveDiskName(ctx, &req.Name, backend.Linearizable); err != nil {
		return nil, err
	}
	if err := validateVolumeName(req.Name); err != nil {
		return nil, err
	}
	op := &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: req.Name, Purge: req.Purge}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, s.volumeOf(ctx))
}
