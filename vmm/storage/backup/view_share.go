package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/share"
)

// shareView is the archive of a temporary copy of a share. It never fails the backup, because the disks must still be saved.
type shareView struct {
	files   *share.Copy
	scratch *os.File
	// skipped is why the view has no content, or nil.
	skipped error
	isTorn  bool
}

func (c *capture) newShareView(volume Volume) *shareView {
	found, err := volume.FindShare()
	if err != nil {
		return &shareView{skipped: err}
	}
	scratch, err := c.createScratch(0)
	if err != nil {
		return &shareView{skipped: err}
	}
	files, err := found.NewCopy(scratch)
	if err != nil {
		return &shareView{skipped: err}
	}

	c.shares = append(c.shares, files)
	return &shareView{files: files, scratch: scratch}
}

func hasShareToTake(view view) bool {
	v, isShare := view.(*shareView)
	return isShare && v.skipped == nil
}

// prepareShares measures all shares before it copies one, so that together they fit into the spare space.
func (c *capture) prepareShares(ctx context.Context) {
	spareBytes, spaceErr := storage.SpareBytes(vfs.OS, c.ScratchDir)

	var fitting []*shareView
	for _, view := range c.views {
		if !hasShareToTake(view) {
			continue
		}

		v := view.(*shareView)
		bytes, err := v.files.Measure(ctx, spareBytes)
		v.skipped = errors.Join(spaceErr, err)
		if v.skipped == nil {
			spareBytes -= bytes
			fitting = append(fitting, v)
		}
	}

	for _, v := range fitting {
		v.skipped = v.files.Prepare(ctx)
	}
}

func (v *shareView) take(ctx context.Context) (int64, error) {
	if v.skipped != nil {
		return 0, nil
	}

	// Another VM or a program of the host may write all the time, as to a log. Its files are better than none.
	copied, err := finishCopy(ctx, v.files.Finish)
	switch {
	case errors.Is(err, storage.ErrTorn):
		v.isTorn = true
	case errors.Is(err, storage.ErrWritten):
		v.skipped = errors.New("another program kept replacing its files during the copy")
	default:
		v.skipped = err
	}

	if v.skipped != nil {
		_ = v.scratch.Truncate(0) // the end of the backup frees the space too
	}
	return copied, ctx.Err()
}

func (v *shareView) remedy() string {
	return "to avoid the copy, keep large files that change often in a volume"
}

func (v *shareView) open(context.Context) (content, error) {
	if v.skipped == nil {
		disk, size, err := v.files.Archive()
		if err == nil {
			opened := copiedContent(disk, size)
			opened.description.IsTorn = v.isTorn
			return opened, nil
		}
		v.skipped = err
	}
	return content{description: &hostv1.CapturedVolume{WhySkipped: DescribeObstacle(v.skipped)}}, nil
}

// DescribeObstacle returns an error of a share as a short and valid text. It may have the name of a guest's file.
func DescribeObstacle(err error) string { return strings.ToValidUTF8(fmt.Sprintf("%.240s", err), "?") }
