package container

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// Volumes get their first files at the boot, before any program runs. So no container sees half of them, and the
// repetition of an interrupted copy deletes nothing that a container has written.

// seed is what a container would have at the mount point of a volume without that volume.
type seed struct {
	root, path string // path is resolved in the directory root
	isUpload   bool
	// isFirstStart is set for a new container, which as in Docker also fills an old volume that is empty.
	isFirstStart bool
}

// refills reports whether the seed also fills a used volume that is empty. An upload stands for a local directory, whose
// files must not return after its service has deleted them.
func (s *seed) refills() bool { return s.isFirstStart && !s.isUpload }

// seedOf returns the upload at the same mount point, or else the directory of the image. As in Docker, a mount further up
// does not count. Projects rely on this for node_modules.
func (g *Guest) seedOf(u use) (*seed, error) {
	root := g.containers[u.container.Name].root
	if u.NoCopy || root == nil {
		return nil, nil
	}

	upload, rest, ok := findUpload(u.container.Mounts, u.Path)
	if !ok {
		return &seed{root: root.dir, path: u.Path, isFirstStart: !root.isUsed}, nil
	}
	from := &seed{root: upload.sourceDir(), path: "/" + abi.ContentName + rest, isUpload: true, isFirstStart: !root.isUsed}
	return from, g.mountSource(upload)
}

// fillVolume fills a volume, and then each of its mounted parts that is still empty.
func fillVolume(dir string, uses []use) error {
	seeds := map[string][]*seed{"": nil} // by subpath
	for _, u := range uses {
		// An upload stands for the whole volume, also if its container mounts only a part.
		if u.seed != nil && u.seed.isUpload {
			seeds[""] = append(seeds[""], u.seed)
			u.seed = nil
		}
		seeds[u.Subpath] = append(seeds[u.Subpath], u.seed)
	}

	for _, subpath := range slices.Sorted(maps.Keys(seeds)) { // parents first
		if isMissing(dir, subpath) {
			_ = createBeneath(dir, filepath.Join(subpath, lostAndFound)) // the start of the container reports what is wrong
		}
		if info, err := statBeneath(dir, subpath); err != nil || !info.IsDir() {
			continue
		}
		if err := inRoot(dir, subpath, func() error { return fillRootDir(seeds[subpath]) }); err != nil {
			return err
		}
	}
	return nil
}

func statBeneath(dir, subpath string) (fs.FileInfo, error) {
	f, err := openBeneath(dir, subpath)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Stat()
}

func isMissing(dir, subpath string) bool {
	_, err := statBeneath(dir, subpath)
	return errors.Is(err, fs.ErrNotExist)
}

func createBeneath(dir, subpath string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.MkdirAll(subpath, 0o755)
}

// fillRootDir gives the root directory of this thread its first content, if it is new or empty. Seeds may be nil.
func fillRootDir(seeds []*seed) error {
	names := listNames("/")
	isOld := !isNew(names)
	if isOld && len(names) > 0 {
		return nil
	}

	seeds = slices.DeleteFunc(seeds, func(s *seed) bool { return s == nil || (isOld && !s.refills()) })
	if chosen := chooseSeed(seeds); chosen != nil {
		return chosen.copyTo("/")
	}
	if isOld {
		return nil
	}
	return leaveEmpty("/")
}

// chooseSeed returns an upload, or else the first seed with files. Without one, the last empty directory decides about
// the owner and the mode, as in Docker. The result may be nil.
func chooseSeed(seeds []*seed) (chosen *seed) {
	if i := slices.IndexFunc(seeds, func(s *seed) bool { return s.isUpload }); i >= 0 {
		return seeds[i]
	}

	for _, s := range seeds {
		err := inRoot(s.root, "", func() error {
			dir, err := os.OpenFile(s.path, unix.O_DIRECTORY, 0)
			if err != nil {
				return err
			}
			defer dir.Close()
			_, err = dir.Readdirnames(1)
			return err
		})
		if err == nil {
			return s
		}
		if isEmpty := err == io.EOF; isEmpty {
			chosen = s
		}
	}
	return chosen
}

// copyTo gives an empty volume the files, the owner, the mode and the time of the seed.
func (s *seed) copyTo(volume string) error {
	if err := clearVolume(volume); err != nil {
		return err
	}

	var st unix.Stat_t // set before the first byte of the archive
	packed := archive.Pipe(func(w io.Writer) error {
		return inRoot(s.root, "", func() error {
			if err := unix.Stat(s.path, &st); err != nil {
				return err
			}
			const followLink = false
			return archive.Pack(w, s.path+"/.", followLink, nil)
		})
	})
	defer packed.Close()
	if err := archive.Unpack(packed, volume, exactCopy); err != nil {
		return err
	}

	// The next boot would settle the import that an image pretends.
	if err := os.RemoveAll(filepath.Join(volume, importDir)); err != nil {
		return err
	}

	// The files must be on the disk before the mark goes. Its removal changes the time, so that is set last.
	if err := syncVolume(volume); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(volume, unfinished)); err != nil {
		return err
	}
	return unix.UtimesNano(volume, []unix.Timespec{st.Atim, st.Mtim})
}
