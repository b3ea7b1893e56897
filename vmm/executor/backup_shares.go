package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/backup"
	"github.com/blixard/blixard/vmm/storage/share"
)

// A server names the shares of a backup or a restore. The host admits only a path that it would let a guest write, and
// with the rights of that guest. So a server, or a forged backup, gains nothing that a VM could not do.

// linkPolicy is how findShare treats a symbolic link below an allowed directory.
type linkPolicy bool

const (
	// followLinks finds the data that a start gives the guest.
	followLinks linkPolicy = true
	// refuseLinks is for a restore. Another guest may have created the link, so that its own data are replaced or revealed.
	refuseLinks linkPolicy = false
)

// findShare returns a share with its rights, or why no guest may write it.
func (h *Host) findShare(wanted *hostv1.HostShare, links linkPolicy) (share.Share, error) {
	path := wanted.GetPath()
	if !filepath.IsAbs(path) || filepath.Clean(path) != path {
		return share.Share{}, fmt.Errorf("the path %.200q is not valid", path)
	}

	if wanted.User != "" {
		if strings.Trim(wanted.User, "0123456789") != "" { // it becomes a part of the grant's path
			return share.Share{}, fmt.Errorf("the user %.20q is not a number", wanted.User)
		}
		owner, err := h.ShareGrants().Owner(&blixardv1.Share{Source: path, User: wanted.User})
		if err != nil {
			return share.Share{}, err
		}
		return share.Share{Path: path, Owner: owner, Writer: owner}, h.checkShareLocations(wanted)
	}

	resolved, err := h.resolveShare(path, links)
	if err == nil {
		err = h.checkShareLocations(wanted)
	}
	if err == nil && links == followLinks {
		err = checkContains(resolved, wanted.InnerPaths)
	}

	found := share.Share{Path: resolved}
	if wanted.Runner != "" {
		shares, sharesErr := nix.Shares(wanted.Runner)
		err = errors.Join(err, sharesErr)

		// The hypervisor itself serves a share with 9p.
		if slices.ContainsFunc(shares, func(s nix.Share) bool { return s.Source == path && s.Socket == "" }) {
			found.Writer = h.nixUser()
		}
	}
	return found, err
}

// checkShareLocations keeps a backup from saving a bare mount point, and a restore from filling one.
func (h *Host) checkShareLocations(wanted *hostv1.HostShare) error {
	for _, path := range append([]string{wanted.Path}, wanted.InnerPaths...) {
		if _, err := h.checkLocation(wanted.Vm, path); err != nil {
			return err
		}
	}
	return nil
}

// checkContains returns an error if a link leads from a directory to the data of an inner share. An archive has only the link.
func checkContains(dir string, innerPaths []string) error {
	for _, inner := range innerPaths {
		target, err := isolate.ResolveExisting(inner)
		if err == nil && !bootspec.Within(target, []string{dir}) {
			return fmt.Errorf("its inner share %s is a link to %s, so share that path instead", inner, target)
		}
	}
	return nil
}

// resolveShare returns an allowed path without the links that the policy permits.
func (h *Host) resolveShare(path string, links linkPolicy) (string, error) {
	allowed := isolate.AllowedPaths(h.cfg.AllowPaths)
	if err := allowed.CheckTarget("the share", path); err != nil {
		return "", err
	}
	if links == followLinks {
		resolved, err := filepath.EvalSymlinks(path)
		if err == nil && !allowed.AllowsTarget(resolved) { // a link has changed since the check
			err = allowed.Refusal("the share", resolved)
		}
		return resolved, err
	}

	// The links in an allowed directory's own path are those of the host's admin.
	outermost := path
	for _, dir := range allowed {
		if bootspec.Within(outermost, []string{dir}) {
			outermost = filepath.Clean(dir)
		}
	}
	resolved, err := isolate.ResolveExisting(outermost)
	return filepath.Join(resolved, strings.TrimPrefix(path, outermost)), err
}

// InspectShare returns whether a share can be saved or restored. Any goroutine may call it.
func (h *Host) InspectShare(ctx context.Context, req *hostv1.InspectShareRequest) *hostv1.InspectShareResponse {
	inspect := h.measureShare
	if req.ForRestore {
		inspect = h.checkShareReplaceable
	}

	resp := &hostv1.InspectShareResponse{}
	err := inspect(ctx, req.Share, resp)
	if !req.ForRestore {
		resp.Exists = !errors.Is(err, fs.ErrNotExist)
	}
	if err != nil {
		resp.Obstacle = backup.DescribeObstacle(err)
	}
	return resp
}

func (h *Host) measureShare(ctx context.Context, wanted *hostv1.HostShare, resp *hostv1.InspectShareResponse) error {
	found, err := h.findShare(wanted, followLinks)
	if err != nil {
		return err
	}
	spareBytes, err := storage.SpareBytes(vfs.OS, h.volumes.Dir())
	if err != nil {
		return err
	}
	files, err := found.NewCopy(nil)
	if err != nil {
		return err
	}
	defer files.Close()

	bytes, err := files.Measure(ctx, spareBytes)
	resp.Bytes = uint64(bytes)
	return err
}

func (h *Host) checkShareReplaceable(_ context.Context, wanted *hostv1.HostShare, resp *hostv1.InspectShareResponse) error {
	found, err := h.findShare(wanted, refuseLinks)
	if err != nil {
		return err
	}
	resp.ResolvedPath = strings.ToValidUTF8(found.Path, "?")

	// The daemon would continue with an old copy of its state and of all disks.
	if state, err := isolate.ResolveExisting(h.cfg.StateDir); err == nil && bootspec.Within(state, []string{found.Path}) {
		return errors.New("it contains the data directory of Blixard")
	}

	resp.Exists, err = found.CheckReplaceable()
	return err
}

// StageShare fills a new directory beside a share from the messages that next returns. leftOut is as in WriteDiskResponse.
func (h *Host) StageShare(ctx context.Context, staged *hostv1.StagedShare, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error) {
	found, err := h.findShare(staged.GetShare(), refuseLinks)
	if err != nil {
		return nil, err
	}

	// The share may be on the disk of the host's volumes, whose last space is kept for running guests.
	hadShortage := storage.MeasureShortage(vfs.OS, h.volumes.Dir(), nil) != nil
	nextWithSpace := func() (*logv1.VolumeData, error) {
		if !hadShortage && storage.MeasureShortage(vfs.OS, h.volumes.Dir(), nil) != nil {
			return nil, storage.ErrDiskFull
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		return next()
	}

	// next must not be called after the return.
	ended := make(chan struct{})
	data := archive.Pipe(func(w io.Writer) error {
		defer close(ended)
		return storage.CopyRaw(w, nextWithSpace)
	})
	defer func() {
		_ = data.Close() // never fails
		<-ended
	}()

	var omissions archive.Omissions
	if err := found.Stage(staged.Id, data, omissions.Add); err != nil {
		return nil, errors.Join(err, found.Discard(staged.Id))
	}
	return omissions.List(), nil
}

// FinishShare swaps or discards the result of StageShare.
func (h *Host) FinishShare(req *hostv1.FinishShareRequest) error {
	found, err := h.findShare(req.GetStaged().GetShare(), refuseLinks)
	if err != nil {
		return err
	}
	if req.KeptSuffix == "" {
		return found.Discard(req.Staged.Id)
	}
	return found.Swap(req.Staged.Id, req.KeptSuffix)
}
