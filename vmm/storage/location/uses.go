package location

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/vmm/procfile"
)

// Uses is what some processes hold, whatever has been mounted or unmounted since they have opened it.
type Uses struct {
	// files has their descriptors and their root directories. A hypervisor holds an image or a 9p share in that way.
	files []os.FileInfo
	// mounts has the mounts of the processes with a root directory of their own. virtiofsd holds its share in that way.
	mounts []Location
}

// UsesOf returns the uses of some processes. It leaves out those that have ended, or that this process may not inspect.
func UsesOf(pids []int) (uses Uses) {
	ownRoot, _ := os.Stat("/")
	for _, pid := range pids {
		process := fmt.Sprint("/proc/", pid)
		descriptors, _ := filepath.Glob(process + "/fd/*") // the pattern is valid
		for _, link := range descriptors {
			if info, err := os.Stat(link); err == nil {
				uses.files = append(uses.files, info)
			}
		}

		root, err := os.Stat(process + "/root")
		if err != nil || os.SameFile(root, ownRoot) {
			continue
		}
		uses.files = append(uses.files, root)
		mounts, _ := os.ReadFile(process + "/mountinfo")
		for _, mount := range procfile.ParseMounts(string(mounts)) {
			uses.mounts = append(uses.mounts, ofMount(mount))
		}
	}
	return uses
}

// Include reports whether the processes hold what a path leads to now, which is at a location.
func (u Uses) Include(path string, at Location) bool {
	if slices.Contains(u.mounts, at) {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(u.files, func(held os.FileInfo) bool { return os.SameFile(held, info) })
}

// HasOwnMounts reports whether one of the processes has a root directory of its own.
func (u Uses) HasOwnMounts() bool { return len(u.mounts) > 0 }
