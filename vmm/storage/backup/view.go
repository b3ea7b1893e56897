package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// view is one way to keep the content of a volume: see the table of the package.
type view interface {
	// open is called after the moment. The content is readable until ctx ends.
	open(ctx context.Context) (content, error)
}

// pausedView is a view that is taken while the guest is paused. Requests that the guest has begun may still complete
// meanwhile. The guest has not seen their results, so the content may have any part of them.
type pausedView interface {
	// take fixes the content, and returns how many bytes it had to copy for that.
	take(ctx context.Context) (copied int64, _ error)
	// remedy returns how a user can avoid that copy.
	remedy() string
}

// content is a volume at the moment.
type content struct {
	description *hostv1.CapturedVolume
	disk        storage.RawDisk
	// check returns nil if all that was read or skipped so far is valid.
	check func() error
}

func (v Volume) isDirectory() bool { return v.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY }

// isWrittenByHypervisor reports whether a running hypervisor writes the file of a volume itself.
func (c *capture) isWrittenByHypervisor(volume Volume) bool {
	isWritten := volume.Disk != "" && !c.Guest.IsPaused
	return isWritten && volume.Server == "" && !volume.isDirectory()
}

// prepare gives each volume a view.
func (c *capture) prepare(ctx context.Context, abort func(error)) error {
	if err := c.prepareHypervisor(ctx, abort); err != nil {
		return err
	}
	for _, volume := range c.Volumes {
		view, err := c.newView(volume)
		if err != nil {
			return volume.wrap(err)
		}
		c.views = append(c.views, view)
	}
	return nil
}

// prepareHypervisor sets c.hypervisor, if the hypervisor writes files and can capture them.
func (c *capture) prepareHypervisor(ctx context.Context, abort func(error)) error {
	var disks []driver.CaptureDisk
	for _, volume := range c.Volumes {
		if c.isWrittenByHypervisor(volume) {
			disks = append(disks, driver.CaptureDisk{Name: volume.Disk, ParentToken: volume.ParentToken})
		}
	}
	if len(disks) == 0 || c.Guest.Capturer == nil {
		return nil
	}

	prepared, err := c.Guest.Capturer.PrepareCapture(ctx, disks, abort)
	if errors.Is(err, driver.ErrNoSuchDisk) { // a Nix runner may use its image in another way, so the files are copied
		return nil
	}
	c.hypervisor = prepared
	return err
}

func (c *capture) newView(volume Volume) (view, error) {
	if volume.FindShare != nil {
		return c.newShareView(volume), nil
	}
	if volume.isDirectory() {
		scratch, err := c.createScratch(0)
		return directoryView{&storage.DirectoryCopy{Archiver: c.Archiver, Dir: volume.Path, Scratch: scratch}}, err
	}
	if c.isWrittenByHypervisor(volume) && c.hypervisor != nil {
		return hypervisorView{capture: c.hypervisor, disk: volume.Disk}, nil
	}

	file, err := os.OpenFile(volume.Path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	c.files = append(c.files, file)
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	switch {
	case volume.Server != "":
		return c.newServedView(volume, file, info.Size())
	case c.isWrittenByHypervisor(volume):
		return c.newFileView(volume, file)
	}
	return newIdleView(volume, file, info), nil
}

// createScratch returns a file with a hole of some bytes.
func (c *capture) createScratch(size int64) (*os.File, error) {
	file, err := storage.CreateScratch(c.ScratchDir)
	if err != nil {
		return nil, fmt.Errorf("create a scratch file: %w", err)
	}
	c.scratch = append(c.scratch, file)
	return file, file.Truncate(size)
}

// overwrittenDisk is the content of a disk whose writer saves old data before it overwrites them.
type overwrittenDisk struct {
	io.ReaderAt
	present, saved storage.RawDisk
}

// SkipHole returns the first position from an offset on at which the present disk or the saved data have data.
func (d overwrittenDisk) SkipHole(from int64) (int64, error) {
	present, err := d.present.SkipHole(from)
	if err != nil || present == from {
		return present, err
	}

	// The saved data come last, because the guest may have made the hole just now.
	saved, err := d.saved.SkipHole(from)
	return min(present, saved), err
}

// servedView is a volume whose block server keeps the content.
type servedView struct {
	capture     *blockserver.Capture
	parentToken string
	content     content
}

func (c *capture) newServedView(volume Volume, file *os.File, size int64) (view, error) {
	scratch, err := c.createScratch(size)
	if err != nil {
		return nil, err
	}
	served, err := c.Servers.PrepareCapture(volume.Server, file, scratch)
	if err != nil {
		return nil, err
	}
	c.served = append(c.served, served)

	disk := overwrittenDisk{ReaderAt: served, present: storage.Sparse(file), saved: storage.Sparse(scratch)}
	return &servedView{capture: served, parentToken: volume.ParentToken, content: content{disk: disk, check: served.Check}}, nil
}

// hold fixes the content. The writes of the guest wait until the first check.
func (v *servedView) hold() (err error) {
	v.content.description, err = v.capture.Take(v.parentToken)
	return err
}

func (v *servedView) open(context.Context) (content, error) { return v.content, nil }

// hypervisorView is a disk whose content QEMU keeps.
type hypervisorView struct {
	capture driver.Capture
	disk    string
}

func (v hypervisorView) open(ctx context.Context) (content, error) {
	data, err := v.connect(ctx, allocationContext)
	if err != nil {
		return content{}, err
	}

	token, changesContext := v.capture.Changes(v.disk)
	description := &hostv1.CapturedVolume{Bytes: uint64(data.size), Token: token, Tracked: changesContext != ""}
	if description.Tracked {
		changes, err := v.connect(ctx, changesContext)
		if err != nil {
			return content{}, err
		}
		description.Changed, err = changes.dirtyPieces()
		if err != nil {
			return content{}, err
		}
	}

	opened := content{description: description, disk: data, check: data.check}
	if saved := v.capture.SavedData(v.disk); saved != nil {
		opened.disk = overwrittenDisk{ReaderAt: data, present: data, saved: saved}
	}
	return opened, nil
}

// connect opens the export of the disk, until ctx ends.
func (v hypervisorView) connect(ctx context.Context, metaContext string) (*export, error) {
	conn, err := v.capture.Dial(ctx)
	if err != nil {
		return nil, connectionError(err)
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	return openExport(conn, v.disk, metaContext)
}
