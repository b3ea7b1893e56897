// Package location finds the place in a file system to which a path of the host leads.
//
// A mount point exists with and without its file system, so the existence of a directory does not show whose data it has.
// Its location does. Suppose that a disk is mounted at /tank. Then /tank/db is "/db in xfs". After a reboot without the
// disk, the same path is "/tank/db in ext4".
//
// A location has no device number and no fsid, because these change with a reboot, or when a disk is replaced by its copy.
// It is the same in each mount namespace, and through each bind mount.
package location

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// Location is a place in a file system.
type Location struct {
	// Type is that of the file system.
	Type string `json:"type"`
	// Dataset is set for ZFS, where each dataset has its own root. It is not part of Path, because the dataset tank/db must
	// differ from its mount point, the directory /db in tank.
	Dataset string `json:"dataset,omitempty"`
	// Path is absolute, and includes the subvolume of Btrfs and the export of NFS.
	Path string `json:"path"`
}

func (l Location) String() string {
	return l.Path + " in " + l.FileSystem()
}

// FileSystem returns the type of the file system, with the dataset if it has one.
func (l Location) FileSystem() string { return strings.TrimSpace(l.Type + " " + l.Dataset) }

// DescribeChange returns a clause about a path whose location has changed. The paths inside of a file system are hard to
// read, so the clause has them only if nothing else differs.
func DescribeChange(before, now Location) string {
	if before.FileSystem() != now.FileSystem() {
		return fmt.Sprintf("it was on %s, and is now on %s", before.FileSystem(), now.FileSystem())
	}
	return fmt.Sprintf("counted from the root of its %s file system, it was %s, and is now %s", now.FileSystem(), before.Path, now.Path)
}

func (l Location) join(name string) Location {
	l.Path = filepath.Join(l.Path, name)
	return l
}

// privateTmp matches the directory that systemd's PrivateTmp puts in place of /tmp or /var/tmp. Each start of the service
// gives it another name, so it counts as the directory that it replaces.
var privateTmp = regexp.MustCompile(`/systemd-private-[^/]+/tmp(/|$)`)

// ofMount returns the location that a mount shows at its mount point.
func ofMount(mount procfile.Mount) Location {
	root := Location{Type: mount.Type, Path: strings.TrimSuffix(mount.Root, "//deleted")}
	switch mount.Type {
	case "zfs":
		root.Dataset = mount.Source
	case "nfs", "nfs4": // even a bind mount has the root "/", and its directory is in the source
		_, export, _ := strings.Cut(mount.Source, ":/")
		root.Path = filepath.Join("/", export, root.Path)
	}
	root.Path = filepath.Clean(privateTmp.ReplaceAllLiteralString(root.Path, "/"))
	return root
}

// Of returns the location of an absolute path, whose links it follows. For a path that is missing, or that this process may
// not see, the nearest directory above it decides.
func Of(path string) (Location, error) {
	path = filepath.Clean(path)

	// Without O_DIRECTORY, the kernel would not trigger an automount.
	file, err := os.OpenFile(path, unix.O_PATH|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOTDIR) {
		file, err = os.OpenFile(path, unix.O_PATH, 0)
	}
	isHidden := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
	if isHidden && path != filepath.Dir(path) {
		parent, err := Of(filepath.Dir(path))
		return parent.join(filepath.Base(path)), err
	}
	if err != nil {
		return Location{}, err
	}
	defer file.Close() // only a path

	found, err := ofFile(file)
	if err != nil {
		return Location{}, fmt.Errorf("find the file system of %s: %w", path, err)
	}
	return found, nil
}

// ofFile asks the kernel for the mount of a file. The list of mounts alone does not show which ones are hidden by others.
func ofFile(file *os.File) (Location, error) {
	info, infoErr := os.ReadFile(fmt.Sprint("/proc/self/fdinfo/", file.Fd()))
	resolved, linkErr := os.Readlink(fmt.Sprint("/proc/self/fd/", file.Fd()))
	mounts, mountsErr := os.ReadFile("/proc/self/mountinfo")
	if err := errors.Join(infoErr, linkErr, mountsErr); err != nil {
		return Location{}, err
	}

	_, id, _ := strings.Cut(string(info), "mnt_id:\t")
	id, _, _ = strings.Cut(id, "\n")
	for _, mount := range procfile.ParseMounts(string(mounts)) {
		if mount.ID == id {
			return ofMount(mount).join(strings.TrimPrefix(resolved, mount.Point)), nil
		}
	}

	// A process in a chroot does not see the mount that contains its root.
	return Location{Type: "the root directory", Path: resolved}, nil
}

// IsMounted reports whether a directory is the top of a mount or of a subvolume. The bind mounts of a directory onto
// itself, which systemd creates for ReadWritePaths, don't count.
func IsMounted(dir string) (bool, error) {
	own, ownErr := Of(dir)
	parent, parentErr := Of(filepath.Dir(dir))
	if err := errors.Join(ownErr, parentErr); err != nil {
		return false, err
	}
	if dir == "/" || own != parent.join(filepath.Base(dir)) {
		return true, nil
	}

	// A subvolume of Btrfs may be mounted where it is anyway, as /@/srv is at /srv if /@ is the root.
	var ownStat, parentStat unix.Stat_t
	exists := unix.Stat(dir, &ownStat) == nil && unix.Stat(filepath.Dir(dir), &parentStat) == nil
	return exists && ownStat.Dev != parentStat.Dev, nil
}
