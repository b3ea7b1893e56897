package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// addVolumes stores the content that volumes, and the shares of the saved VM, have now.
func (d *draft) addVolumes(ctx context.Context, volumes []*logv1.ClusterVolume, readAll bool) error {
	err := d.captureAll(ctx, volumes, readAll)

	// A damaged parent would fail each later backup too. A backup that reads all does not build on it.
	if errors.Is(err, restic.ErrDamaged) && !d.summary.ReadAll {
		d.warnf("all data were read again, because %v", err)
		return d.captureAll(ctx, volumes, true)
	}
	return err
}

// captureAll asks each host for its volumes. They are on several hosts only while their VM can't run.
func (d *draft) captureAll(ctx context.Context, volumes []*logv1.ClusterVolume, readAll bool) error {
	d.summary.Volumes = nil
	d.summary.ReadAll = true

	byHost := map[uint64][]*hostv1.CaptureVolume{}
	for _, volume := range volumes {
		if d.view.Node(volume.NodeId) == nil {
			return fmt.Errorf("the volume %s has no host", volume.Name)
		}
		byHost[volume.NodeId] = append(byHost[volume.NodeId], &hostv1.CaptureVolume{Uid: volume.Uid})
	}
	if host, shares := d.sharesToCapture(); len(shares) > 0 {
		byHost[host.Id] = append(byHost[host.Id], shares...)
	}

	for _, id := range slices.Sorted(maps.Keys(byHost)) {
		c := &capture{draft: d, readAll: readAll, parents: map[string]*repository.Index{}, records: map[string]*logv1.ClusterVolume{}}
		if err := c.run(ctx, d.view.Node(id), byHost[id]); err != nil {
			return err
		}
	}
	return nil
}

// capture receives the volumes of one host. The client of the host has checked the order of the messages.
type capture struct {
	*draft
	readAll bool
	// parents has the content of the previous backups, by the uid of the volume.
	parents map[string]*repository.Index
	// records has the volumes by their uids. A share counts as a directory volume whose name is its path.
	records map[string]*logv1.ClusterVolume

	// volume is the one whose pieces are arriving, and writer stores them. writer is nil between two volumes.
	volume *hostv1.CapturedVolume
	writer *repository.VolumeWriter
}

func (c *capture) run(ctx context.Context, host *logv1.Node, volumes []*hostv1.CaptureVolume) error {
	req := &hostv1.CaptureDisksRequest{
		Volumes:        volumes,
		ReadAll:        c.readAll,
		VmUid:          c.vmUID,
		SpecGeneration: c.specGeneration,
		HardLinks:      c.view.Settings().GetClusterVersion() >= vmspec.ShareBackupClusterVersion,
	}
	for _, volume := range volumes {
		token, err := c.loadParent(ctx, volume.Uid)
		if err != nil {
			return err
		}
		volume.ParentToken = token

		c.records[volume.Uid] = c.view.VolumeByUID(volume.Uid)
		if share := volume.Share; share != nil {
			directory := &logv1.VolumeSpec{Format: logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY}
			c.records[volume.Uid] = &logv1.ClusterVolume{Uid: volume.Uid, Name: share.Path, Spec: directory}
		}
	}

	defer c.closeWriter()
	err := c.Hosts.CaptureDisks(ctx, host, req, func(part *hostv1.CaptureDisksResponse) error { return c.receive(ctx, part) })
	if err != nil {
		return err
	}

	// The host has released the moment by now, so the guest does not pay for this upload.
	return c.finishVolume(ctx)
}

// loadParent reads the index of a volume's newest backup, and returns its token. Both are from one manifest, so the host
// reports the changes since exactly that content.
func (c *capture) loadParent(ctx context.Context, uid string) (token string, err error) {
	saved := c.listing.NewestVolume(c.summary.ClusterId, uid)
	if saved == nil {
		return "", nil
	}
	c.summary.ReadAll = c.readAll

	parent, err := c.Repository.ReadIndex(ctx, saved)
	if errors.Is(err, restic.ErrDamaged) && c.readAll {
		return "", nil // the parent would only serve to check the tracking
	}
	if err != nil {
		return "", err
	}
	c.parents[uid] = parent
	return saved.Tracking, nil
}

func (c *capture) receive(ctx context.Context, message *hostv1.CaptureDisksResponse) error {
	switch part := message.Part.(type) {
	case *hostv1.CaptureDisksResponse_Moment:
		c.summary.Time = timestamppb.New(c.Repository.Now())
		c.summary.WhyNotFrozen = part.Moment.WhyNotFrozen
		c.summary.PausedMs = part.Moment.PausedMs
		c.summary.WhyLongPause = part.Moment.WhyLongPause

	case *hostv1.CaptureDisksResponse_Volume:
		if err := c.finishVolume(ctx); err != nil {
			return err
		}
		return c.beginVolume(part.Volume)

	case *hostv1.CaptureDisksResponse_Piece:
		c.summary.ReadBytes += uint64(len(part.Piece.Data))
		c.Report.Progress(c.summary.ReadBytes)
		return c.writer.Write(ctx, part.Piece.Index, part.Piece.Data)
	}
	return nil
}

func (c *capture) beginVolume(volume *hostv1.CapturedVolume) (err error) {
	record := c.records[volume.Uid]
	if volume.WhySkipped != "" {
		c.lacking = append(c.lacking, lackingPath{path: record.Name, why: volume.WhySkipped})
		return nil
	}
	if volume.IsTorn {
		c.warnf("another VM or program has written to %s during its copy, so its files are not from one moment", record.Name)
	}

	// A host must not be able to fill the repository. The state rounds the size of a file down.
	sizeMiB := max(record.Spec.GetSizeMib(), record.Status.GetSizeMib())
	hasSize := record.Spec.GetFormat() != logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
	if hasSize && volume.Bytes>>20 > sizeMiB {
		return fmt.Errorf("the host offers %d MiB, but the volume %s has only %d MiB", volume.Bytes>>20, record.Name, sizeMiB)
	}
	content := repository.Content{Name: record.Name, Bytes: volume.Bytes}

	// Without a parent, restic gets each piece, and so stores again those that the repository has lost.
	if !c.readAll {
		content.Parent = c.parents[volume.Uid]
		if volume.Tracked {
			content.IsUnchanged = volume.IsUnchanged
		}
	}

	c.volume = volume
	c.writer, err = c.Repository.WriteVolume(content)
	return err
}

func (c *capture) finishVolume(ctx context.Context) error {
	if c.writer == nil {
		return nil
	}
	defer c.closeWriter()

	index, addedBytes, err := c.writer.Finish(ctx)
	if err != nil {
		return err
	}
	if c.volume.Tracked && slices.ContainsFunc(index.Differences(c.parents[c.volume.Uid]), c.volume.IsUnchanged) {
		c.summary.MissedChange = true
	}

	record := c.records[c.volume.Uid]
	saved := &logv1.SavedVolume{
		Uid:      record.Uid,
		Name:     record.Name,
		Disk:     record.Disk,
		Format:   record.Spec.GetFormat(),
		Tracking: c.volume.Token,
	}
	if saved.Format != logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
		saved.SizeMib = vmspec.Mebibytes(c.volume.Bytes)
	}
	index.Describe(saved)

	c.summary.Volumes = append(c.summary.Volumes, saved)
	c.summary.AddedBytes += addedBytes
	return nil
}

func (c *capture) closeWriter() {
	if c.writer != nil {
		_ = c.writer.Close() // the repository's Close tries again
		c.writer = nil
	}
}
