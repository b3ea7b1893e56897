package executor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// sharedMarker is the file that an operator creates once in the file system of a shared path. Other content proves
// nothing, because a bare mount point may have stray files, or the directories that systemd-tmpfiles creates.
const sharedMarker = ".blixard-shared"

// checkSharedPath returns a *missingDisks if a shared path lacks a share or an image. A start creates nothing there: after a
// failover, this host can't tell a new path from one that has vanished.
//
// A path that is not mounted, or can't be read, is a fault of this host. Its error is a plain one, so that the cluster tries another host.
func (h *Host) checkSharedPath(path string) error {
	for _, shared := range h.cfg.SharedPaths {
		if !bootspec.Within(path, []string{shared}) {
			continue
		}

		marker := filepath.Join(shared, sharedMarker)
		if _, err := os.Lstat(marker); err != nil {
			return abi.WithRemedy(fmt.Errorf("the shared path %s may not be mounted: %w", shared, err),
				"mount it; if it is mounted, run 'touch "+marker+"'")
		}

		_, err := os.Lstat(path)
		if errors.Is(err, fs.ErrNotExist) {
			missing := &missingDisks{}
			missing.add(path, abi.WithRemedy(fmt.Errorf("%s is missing in a shared path", path),
				"restore it; or create a new share with mkdir, and a new image with truncate and mkfs"))
			return missing
		}
		if err != nil {
			return fmt.Errorf("check the shared path %s: %w", shared, err)
		}
	}
	return nil
}

// checkSharedSources runs checkSharedPath for the shares of an image VM.
func (h *Host) checkSharedSources(shares []*blixardv1.Share) error {
	for _, share := range shares {
		// A user's share never fails over, and NFS may deny the daemon what it allows that user.
		if share.User != "" {
			continue
		}
		if err := h.checkSharedPath(share.Source); err != nil {
			return err
		}
	}
	return nil
}
