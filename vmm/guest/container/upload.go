package container

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// findUpload returns the upload that is mounted at a path. If only a part of it is bound there, rest is the path of that part.
func findUpload(mounts []Mount, at string) (upload Mount, rest string, ok bool) {
	bind := slices.IndexFunc(mounts, func(m Mount) bool { return m.Path == at && m.Bind != "" })
	for _, m := range slices.Backward(mounts) {
		if !m.Content {
			continue
		}
		if m.Path == at {
			return m, "", true
		}
		if bind >= 0 && strings.HasPrefix(mounts[bind].Bind+"/", m.Path+"/") {
			return m, strings.TrimPrefix(mounts[bind].Bind, m.Path), true
		}
	}
	return Mount{}, "", false
}

// isOnlySeed reports whether a mount is an upload that fills the volume at its path. The container does not get it.
func (c *Container) isOnlySeed(m Mount) bool {
	coversIt := func(other Mount) bool { return other.isVolume() && other.Path == m.Path }
	return (m.Content || m.Bind != "") && slices.ContainsFunc(c.Mounts, coversIt)
}

// addMountPoints gives the upload that is mounted at dir the directories at which containers mount volumes or a tmpfs.
func (g *Guest) addMountPoints(dir string) error {
	skeleton := dir + ".mount-points"
	isComplete := true
	for _, c := range g.config.Containers {
		for _, path := range c.mountPointsIn(dir) {
			if !isMissing(dir, path) {
				continue
			}
			isComplete = false
			if err := os.MkdirAll(filepath.Join(skeleton, path), 0o755); err != nil {
				return err
			}
		}
	}

	if isComplete {
		return nil
	}
	return mountAt("overlay", dir, "overlay", unix.MS_RDONLY, "lowerdir="+dir+":"+skeleton)
}

// mountPointsIn returns the container's mount points for addMountPoints, relative to dir.
func (c *Container) mountPointsIn(dir string) (paths []string) {
	for _, outer := range c.Mounts {
		upload, rest, ok := findUpload(c.Mounts, outer.Path)
		isCovered := outer.isVolume() || c.isOnlySeed(outer)
		if !ok || upload.sourceDir() != dir || isCovered {
			continue
		}

		for _, inner := range c.Mounts {
			below, isBelow := strings.CutPrefix(inner.Path, outer.Path+"/")
			if isBelow && (inner.isVolume() || inner.Tmpfs != nil) {
				paths = append(paths, filepath.Join(abi.ContentName, rest, below))
			}
		}
	}
	return paths
}
