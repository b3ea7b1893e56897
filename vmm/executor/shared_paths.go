package executor

import (
	"fmt"
	"path/filepath"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// sharedMarker is the file that an operator creates once in the file system of a shared path. Other content proves
// nothing, because a bare mount point may have stray files, or the directories that systemd-tmpfiles creates.
const sharedMarker = ".blixard-shared"

// checkSharedPath returns an error if a share or an image is in a shared path that is not mounted, or that lacks it.
// A start creates nothing there: after a failover, this host can't tell a new path from one that has vanished.
func (h *Host) checkSharedPath(path string) error {
	for _, shared := range h.cfg.SharedPaths {
		if !bootspec.Within(path, []string{shared}) {
			continue
		}

		if marker := filepath.Join(shared, sharedMarker); !hostfs.Exists(marker) {
			return abi.WithRemedy(fmt.Errorf("the shared path %s lacks the file %s, so it may not be mounted", shared, sharedMarker),
				"mount it; if it is mounted, run 'touch "+marker+"'")
		}
		if !hostfs.Exists(path) {
			return abi.WithRemedy(fmt.Errorf("%s is missing in a shared path", path),
				"restore it; or create a new share with mkdir, and a new image with truncate and mkfs")
		}
	}
	return nil
}

// checkSharedSources returns a *missingDisks if a share of an image VM fails checkSharedPath.
func (h *Host) checkSharedSources(shares []*blixardv1.Share) error {
	missing := &missingDisks{}
	for _, share := range shares {
		if err := h.checkSharedPath(share.Source); err != nil {
			missing.add(share.Source, err)
		}
	}
	return missing.orNil()
}
