package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
)

// A Nix runner can have data without a volume of its own: shares, images with an absolute path, and images in a directory
// volume. A start creates these paths if they are missing, which would hide a loss. So the host lists the ones that it has
// seen, with their sizes, in STATE/paths/<uid>.json. The list outlasts the VM's directory, as the data does.

// runnerPath is such a path of one instance.
type runnerPath struct {
	Path    string `json:"path"`
	IsShare bool   `json:"share,omitempty"`
	// IsReplaceable marks an image in a directory volume, which the runner's script may delete and create again.
	// The list drops such an image if it is gone at the end of an instance, so only a later loss fails a start.
	IsReplaceable bool `json:"replaceable,omitempty"`
}

func (v *vm) seenPathsFile() string { return filepath.Join(v.h.paths.seenPathsDir(), v.uid+".json") }

// readSeenPaths returns the bytes that each path has durably had. A share has 0.
func (v *vm) readSeenPaths() (map[string]int64, error) {
	seen := map[string]int64{}
	content, err := os.ReadFile(v.seenPathsFile())
	if errors.Is(err, fs.ErrNotExist) {
		return seen, nil
	}
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(content, &seen); err != nil {
		return nil, fmt.Errorf("read %s: %w", v.seenPathsFile(), err)
	}
	return seen, nil
}

// runnerPathsOf returns the paths of an assignment's runner.
func (v *vm) runnerPathsOf(assignment *logv1.Assignment) (paths []runnerPath, err error) {
	shares, err := nix.Shares(assignment.Runner.StorePath)
	if err != nil {
		return nil, err
	}

	hasDirectory := bootspec.HasDirectory(assignment.Spec)
	for _, share := range shares {
		switch {
		case share.OnHost:
			paths = append(paths, runnerPath{Path: share.Source, IsShare: true})
		case filepath.IsAbs(share.Source):
			// The share is in the Nix store, which has no data of the VM.
		case !hasDirectory:
			return nil, fmt.Errorf("the share %s has the relative path %s, so no disk of the VM would keep its data: "+
				"use a disk or an absolute path, or read the flake again with 'blixard vm update %s --flake REF'", share.Tag, share.Source, assignment.Name)
		default:
			paths = append(paths, runnerPath{Path: filepath.Join(v.realWorkDir(assignment), share.Source), IsShare: true})
		}
	}

	for _, image := range bootspec.HostVolumes(assignment.Spec) {
		paths = append(paths, runnerPath{Path: image})
	}

	images, err := nix.VolumeImages(assignment.Runner.StorePath)
	if err != nil {
		return nil, err
	}
	for _, image := range images {
		// The cluster would neither keep the VM on this host, nor notice that its backups lack the image.
		if filepath.IsAbs(image) && !slices.Contains(bootspec.HostPaths(assignment.Spec), filepath.Clean(image)) {
			return nil, advice.NameConfiguration.For(
				fmt.Errorf("the runner creates the image %s, which the spec does not show, so another host would create an empty one", image))
		}

		isInDirectory := hasDirectory && filepath.IsLocal(image) && !bootspec.HasOwnDisk(assignment.Spec, image)
		if isInDirectory {
			paths = append(paths, runnerPath{Path: filepath.Join(v.realWorkDir(assignment), image), IsReplaceable: true})
		}
	}
	return paths, nil
}

// claimRunnerPaths checks the paths of a start, and lists them in its record.
func (v *vm) claimRunnerPaths(action vmm.Action, rec *record) (err error) {
	assignment := action.Assignment
	if !isNixSpec(assignment.Spec) {
		return nil
	}

	rec.Paths, err = v.runnerPathsOf(assignment)
	if err != nil {
		return err
	}
	if err := checkLinksBelow(v.realWorkDir(assignment), rec.Paths); err != nil {
		return err
	}

	var built []string
	for _, path := range rec.Paths {
		if path.IsShare && !bootspec.Within(path.Path, []string{v.realWorkDir(assignment)}) {
			built = append(built, path.Path)
		}
	}
	if err := v.h.checkPathsExist(assignment, built); err != nil {
		return err
	}

	// Two kinds of images are absent from the directory without a loss. One has become a volume, and a snapshot brings the other back.
	isElsewhere := func(path runnerPath) bool {
		exists, err := vfs.Exists(vfs.OS, path.Path)
		if !path.IsReplaceable || exists || err != nil { // checkRunnerPaths examines the path again
			return false
		}
		return v.h.volumes.HasDiskOf(v.uid, filepath.Base(path.Path)) || action.Restore != nil
	}
	return v.checkRunnerPaths(slices.DeleteFunc(slices.Clone(rec.Paths), isElsewhere))
}

// checkLinksBelow rejects the paths in dir that lead out of it. Another host or a guest may have written their links.
func checkLinksBelow(dir string, paths []runnerPath) error {
	for _, p := range paths {
		name, isBelow := strings.CutPrefix(p.Path, dir+"/")
		if !isBelow {
			continue
		}
		if err := storage.CheckLinks(dir, name); err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
	}
	return nil
}

// checkRunnerPaths returns an error if a path that the host has seen is missing, or smaller than it was.
func (v *vm) checkRunnerPaths(paths []runnerPath) error {
	if len(paths) == 0 {
		return nil
	}
	seen, err := v.readSeenPaths()
	if err != nil {
		return err
	}

	missing := &missingDisks{}
	for _, path := range paths {
		size, wasSeen := seen[path.Path]
		if !wasSeen {
			continue
		}

		// No volume has the path as its uid, so only the backoff repeats the start.
		exists, err := vfs.Exists(vfs.OS, path.Path)
		if exists {
			err = storage.CheckSize(vfs.OS, path.Path, size)
		}
		switch {
		case errors.Is(err, storage.ErrShrunk):
			missing.add(path.Path, err)
		case err != nil:
			return err
		case !exists:
			missing.add(path.Path, v.missingPathError(path))
		}
	}
	return missing.orNil()
}

// missingPathError describes the loss of a path, with its remedy.
func (v *vm) missingPathError(path runnerPath) error {
	if path.IsShare {
		return fmt.Errorf("this host had the share %s, and the directory is missing; restore it, or create it to start the VM with an empty one", path.Path)
	}
	return fmt.Errorf("this host had %s, and the file is missing; restore it, or delete %s to start the VM with an empty one", path.Path, v.seenPathsFile())
}

// sizePolicy is how recordRunnerPaths treats the recorded size of a replaceable image.
type sizePolicy int

const (
	// keepSizes lets a size only grow, as that of any other path.
	keepSizes sizePolicy = iota
	// resetSizes accepts a smaller image. That is right directly after a start, which has checked the earlier file.
	resetSizes
)

// recordRunnerPaths adds the existing paths of the instance to the list.
func (v *vm) recordRunnerPaths(policy sizePolicy) error {
	if v.rec == nil || len(v.rec.Paths) == 0 {
		return nil
	}
	before, err := v.readSeenPaths()
	if err != nil {
		return err
	}

	seen := maps.Clone(before)
	for _, path := range v.rec.Paths {
		exists, err := vfs.Exists(vfs.OS, path.Path)
		if err != nil {
			return err
		}
		mayBeReplaced := policy == resetSizes || !exists
		if path.IsReplaceable && mayBeReplaced {
			delete(seen, path.Path)
		}
		if !exists {
			continue
		}

		size, err := storage.SizeToRecord(vfs.OS, path.Path, seen[path.Path])
		if err != nil {
			return err
		}
		seen[path.Path] = size
	}
	if maps.Equal(seen, before) {
		return nil
	}
	return v.writeSeenPaths(seen)
}

// forgetSeenPath removes an image that has become a volume from the list.
func (v *vm) forgetSeenPath(path string) error {
	seen, err := v.readSeenPaths()
	if err != nil {
		return err
	}
	if _, wasSeen := seen[path]; !wasSeen {
		return nil
	}

	delete(seen, path)
	return v.writeSeenPaths(seen)
}

func (v *vm) writeSeenPaths(seen map[string]int64) error {
	content, err := json.Marshal(seen)
	if err != nil {
		return err
	}
	return durable.WriteFileWithParents(v.seenPathsFile(), content, 0o600)
}
