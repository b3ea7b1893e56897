package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// addVolumes stores the content that volumes have now.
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

	byHost := map[uint64][]*logv1.ClusterVolume{}
	for _, volume := range volumes {
		byHost[volume.NodeId] = append(byHost[volume.NodeId], volume)
	}
	for id, volumes := range byHost {
		host := d.view.Node(id)
		if host == nil {
			return fmt.Errorf("the volume %s has no host", volumes[0].Name)
		}

		c := &capture{draft: d, readAll: readAll, parents: map[string]*repository.Index{}}
		if err := c.run(ctx, host, volumes); err != nil {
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

	// volume is the one whose pieces are arriving, and writer stores them. writer is nil between two volumes.
	volume *hostv1.CapturedVolume
	writer *repository.VolumeWriter
}

func (c *capture) run(ctx context.Context, host *logv1.Node, volumes []*logv1.ClusterVolume) error {
	req := &hostv1.CaptureDisksRequest{ReadAll: c.readAll, VmUid: c.vmUID, SpecGeneration: c.specGeneration}
	for _, volume := range volumes {
		token, err := c.loadParent(ctx, volume.Uid)
		if err != nil {
			return err
		}
		req.Volumes = append(req.Volumes, &hostv1.CaptureVolume{Uid: volume.Uid, ParentToken: token})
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
		c.summary.Time = timestamppb.Now()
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
	// A host must not be able to fill the repository. The state rounds the size of a file down.
	record := c.view.VolumeByUID(volume.Uid)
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

	record := c.view.VolumeByUID(c.volume.Uid)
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
