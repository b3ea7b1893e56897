package restore

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/repository"
)

// Planner reads a repository, and decides which data a restore brings back. It changes nothing. All fields are required.
type Planner struct {
	Repository *repository.Repository
	// Server is the id of this node.
	Server uint64
	// ReadState returns the current state.
	ReadState     func() (*cluster.State, error)
	SecretDiffers func(present *logv1.Secret, value []byte) bool
	InspectShare  func(host *logv1.Node, share *hostv1.HostShare) (*hostv1.InspectShareResponse, error)
}

// Selection has the plan of a restore, and the data that it reads.
type Selection struct {
	Plan    *blixardv1.RestorePlan
	Listing *repository.Listing
	// Volumes has the volumes, the own disks and the shares.
	Volumes []SelectedVolume
	Images  []*logv1.ArtifactRecord
	Systems []*logv1.SavedSystem
}

// SelectedVolume is the content of a volume, an own disk or a share in one backup.
type SelectedVolume struct {
	BackupID string
	Saved    *logv1.SavedVolume
}

// Select plans a restore as [Service.RestoreBackup] does, for the simulator. earlier is a state from before the call.
func (p Planner) Select(ctx context.Context, req *blixardv1.RestoreBackupRequest, earlier *cluster.State) (*Selection, error) {
	planned, err := p.plan(ctx, req, earlier)
	if err != nil {
		return nil, err
	}

	selection := &Selection{Plan: planned.public(), Listing: planned.listing, Images: planned.images}
	for _, volume := range planned.allVolumes() {
		selection.Volumes = append(selection.Volumes, SelectedVolume{volume.backup.Id, volume.saved})
	}
	for _, share := range planned.shares {
		selection.Volumes = append(selection.Volumes, SelectedVolume{share.backup.Id, share.saved})
	}
	for _, vm := range planned.vms {
		if vm.system != nil {
			selection.Systems = append(selection.Systems, vm.system)
		}
	}
	return selection, nil
}

func (p Planner) plan(ctx context.Context, req *blixardv1.RestoreBackupRequest, earlier *cluster.State) (*plan, error) {
	listing, err := p.Repository.List(ctx)
	if err != nil {
		return nil, err
	}
	view, err := p.ReadState()
	if err != nil {
		return nil, err
	}

	return newPlan(sources{
		state:         view,
		server:        p.Server,
		listing:       listing,
		missing:       backup.Missing(earlier, listing),
		readManifest:  manifestReader(ctx, p.Repository),
		secretDiffers: p.SecretDiffers,
		inspectShare:  p.InspectShare,
		keptSuffix:    ".before-restore-" + listing.Time.UTC().Format("20060102-150405"),
	}, req)
}
