package original

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// openFiles has a user for each file that is open on this machine. The paths in /proc would not do, because virtiofsd and
// containers see the files under other names.
//
// Errors are ignored: they are those of processes that have ended, or that a daemon without root may not inspect.
type openFiles struct {
	byID map[fileID]string
	// byPath has the mapped files again, because btrfs and overlayfs show another device for a mapping.
	byPath map[string]string
}

// findOpenFiles lists the descriptors, directories, programs and mappings of all other processes, and the files of loop devices.
func findOpenFiles(ignoredPIDs []int) *openFiles {
	open := &openFiles{byID: map[fileID]string{}, byPath: map[string]string{}}

	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		pid, _ := strconv.Atoi(filepath.Base(process))
		if pid == os.Getpid() || slices.Contains(ignoredPIDs, pid) {
			continue
		}

		name, _ := os.ReadFile(process + "/comm")
		user := fmt.Sprintf("the process %d (%q)", pid, strings.TrimSpace(string(name)))
		descriptors, _ := filepath.Glob(process + "/fd/*")
		for _, link := range append(descriptors, process+"/cwd", process+"/root", process+"/exe") {
			open.add(link, user)
		}
		open.addMappings(process+"/maps", user)
	}

	loops, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
	for _, loop := range loops {
		backing, _ := os.ReadFile(loop)
		open.add(strings.TrimSuffix(string(backing), "\n"), "the device /dev/"+filepath.Base(filepath.Dir(filepath.Dir(loop))))
	}
	return open
}

func (o *openFiles) add(path, user string) {
	// The flag avoids a request to a server of NFS or FUSE, which may hang.
	var stat unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &stat); err == nil {
		o.byID[idOf(&stat)] = user
	}
}

// addMappings adds the files in the file maps of a process.
func (o *openFiles) addMappings(maps, user string) {
	for _, mapping := range procfile.ReadMappings(maps) {
		o.byPath[mapping.Path] = user
		o.byID[fileID{device: unix.Mkdev(mapping.Major, mapping.Minor), inode: mapping.Inode}] = user
	}
}

// describe returns a sentence about a user of a file, or "".
func (o *openFiles) describe(f *file) string {
	user := cmp.Or(o.byID[f.id()], o.byPath[f.path])
	if user == "" {
		return ""
	}
	return fmt.Sprintf("%s has %.300q open", user, f.path)
}
