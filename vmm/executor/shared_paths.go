package executor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A start creates a missing share or image, as microvm.nix does. After a failover, a move or a restore, that would give the
// guest an empty directory in place of its data. So each start first checks the paths that must exist.
//
// All errors of this file are plain ones, and not *missingDisks. Another host may have the path, so the cluster may try that.

// sharedMarker is the file that an operator creates once in the file system of a shared path. Other content proves
// nothing, because a bare mount point may have stray files, or the directories that systemd-tmpfiles creates.
const sharedMarker = ".blixard-shared"

// checkPathsExist fails if this host lacks a path that a start must not create. built has the shares of the VM's Nix runner.
func (h *Host) checkPathsExist(assignment *logv1.Assignment, built []string) error {
	listed := bootspec.HostPaths(assignment.Spec)
	for _, use := range bootspec.PathUses(assignment.Spec, built) {
		// A user's share never fails over, and NFS may deny the daemon what it allows that user.
		if use.Kind == bootspec.LivePath {
			continue
		}

		var err error
		switch {
		case bootspec.Within(use.Path, h.cfg.SharedPaths):
			err = h.checkSharedPath(use)
		case assignment.Spec.Copies > 1 && !slices.Contains(listed, use.Path): // the cluster has checked the listed ones
			err = advice.ReplaceShare.For(fmt.Errorf("a module shares %s, which only this host has, so no copy of the VM could take over", use.Path))
		case slices.Contains(assignment.ExistingPaths, use.Path):
			err = checkExists(use, "the VM has used it before")
		case use.Kind == bootspec.CredentialPath:
			err = checkExists(use, "the VM needs it as a credential")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkSharedPath fails if a shared path lacks what a VM uses, or may not be mounted. A start creates nothing there,
// because another VM may have had its data at the same place.
func (h *Host) checkSharedPath(use bootspec.PathUse) error {
	for _, shared := range h.cfg.SharedPaths {
		if !bootspec.Within(use.Path, []string{shared}) {
			continue
		}

		// Each host may create a read-only directory for itself, as sops-nix does with /run/secrets, and then has no marker.
		marker := filepath.Join(shared, sharedMarker)
		_, err := os.Lstat(marker)
		if err == nil || (use.IsProvidedByHost() && containsFile(use.Path)) {
			continue
		}

		if use.ReadOnly {
			return advice.ProvideFiles.For(fmt.Errorf("%s is missing or empty, so the shared path %s may not be mounted", use.Path, shared), marker)
		}
		return advice.MountSharedPath.For(fmt.Errorf("the shared path %s may not be mounted: %w", shared, err), marker)
	}
	return checkExists(use, "a start creates nothing in a shared path")
}

// containsFile reports whether a path is a file, or a directory with anything but directories below it.
func containsFile(path string) (found bool) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}

	_ = filepath.WalkDir(resolved, func(_ string, entry fs.DirEntry, err error) error { // an unreadable directory shows no file
		found = err == nil && !entry.IsDir()
		if found {
			return fs.SkipAll
		}
		return nil
	})
	return found
}

// checkExists fails if a path is missing. why is the reason that it is not created.
func checkExists(use bootspec.PathUse, why string) error {
	_, err := os.Stat(use.Path)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	missing := fmt.Errorf("%s is missing on this host, and %s", use.Path, why)
	switch {
	case use.Kind == bootspec.SharePath:
		return advice.CreateDirectory.For(missing, use.Path)
	case !use.ReadOnly:
		return advice.CreateImage.For(missing)
	}
	return advice.MountPath.For(missing)
}

// A host looks at its shared paths once in each sharedPathInterval. A path that hangs for sharedPathTimeout counts as empty.
const (
	sharedPathInterval = time.Second
	sharedPathTimeout  = 5 * time.Second
)

// sharedPathState is what a host finds in a shared path.
type sharedPathState struct{ isMarked, hasFiles bool }

func inspectSharedPath(path string) sharedPathState {
	_, err := os.Lstat(filepath.Join(path, sharedMarker))
	return sharedPathState{isMarked: err == nil, hasFiles: err == nil || containsFile(path)}
}

// sharedPathProbe inspects one path, with at most one goroutine that may hang on its file system.
type sharedPathProbe struct {
	inspect func() sharedPathState
	// result is nil unless an inspection is under way.
	result chan sharedPathState
}

// state returns the result of an inspection, or that of an empty path if there is none when timeout fires.
func (p *sharedPathProbe) state(timeout <-chan struct{}) sharedPathState {
	if p.result == nil {
		result := make(chan sharedPathState, 1)
		p.result = result
		go func() { result <- p.inspect() }() // Close must not wait for a hung mount
	}

	select {
	case state := <-p.result:
		p.result = nil
		return state
	case <-timeout:
		return sharedPathState{}
	}
}

// watchSharedPaths reports the shared paths with which checkSharedPath would refuse a start, until the host is closed.
func (h *Host) watchSharedPaths() {
	if len(h.cfg.SharedPaths) == 0 {
		return
	}
	var probes []*sharedPathProbe
	for _, path := range h.cfg.SharedPaths {
		probes = append(probes, &sharedPathProbe{inspect: func() sharedPathState { return inspectSharedPath(path) }})
	}

	report := func() {
		var unmarked, empty []string
		for i, path := range h.cfg.SharedPaths {
			ctx, cancel := context.WithTimeout(h.ctx, sharedPathTimeout)
			state := probes[i].state(ctx.Done())
			cancel()

			if !state.isMarked {
				unmarked = append(unmarked, path)
			}
			if !state.hasFiles {
				empty = append(empty, path)
			}
		}

		if h.ctx.Err() == nil {
			h.updateFacts(func(facts *logv1.HostFacts) {
				facts.UnmarkedPaths = unmarked
				facts.EmptyPaths = empty
			})
		}
	}
	report()
	h.runEvery(sharedPathInterval, report)
}
