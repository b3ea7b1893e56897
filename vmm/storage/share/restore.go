package share

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// contentName is the restored directory or file in a staging directory. Nobody else can enter that directory.
const contentName = "content"

func (s Share) stagingPrefix() string { return "." + filepath.Base(s.Path) + ".restoring-" }

func (s Share) stagingName(id uint64) string { return fmt.Sprint(s.stagingPrefix(), id) }

// inParent calls do with the directory that has the share, and with the rights of the owner.
func (s Share) inParent(do func(parent *os.Root) error) error {
	return runAs(s.Owner, func() error {
		dir, err := openDirectory(unix.AT_FDCWD, filepath.Dir(s.Path))
		if err != nil {
			return err
		}
		defer dir.Close()

		if err := unix.Faccessat(int(dir.Fd()), ".", unix.R_OK|unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
			return fmt.Errorf("no directory can be created in %s: %w", dir.Name(), err)
		}
		parent, err := os.OpenRoot(pathOf(dir))
		if err != nil {
			return err
		}
		defer parent.Close()
		return do(parent)
	})
}

// CheckReplaceable returns why Swap would fail. A missing share is no obstacle.
func (s Share) CheckReplaceable() (exists bool, _ error) {
	err := s.inParent(func(parent *os.Root) (err error) {
		exists, err = s.checkPresent(parent)
		return err
	})
	return exists, err
}

func (s Share) checkPresent(parent *os.Root) (exists bool, _ error) {
	info, err := parent.Lstat(filepath.Base(s.Path))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if !info.IsDir() && !info.Mode().IsRegular() {
		return true, fmt.Errorf("%s is a symbolic link or a special file", s.Path)
	}

	// A mount point can't be renamed. One below the share would move away with the old files.
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	for _, mount := range procfile.ParseMounts(string(mounts)) {
		if hostfs.IsWithin(mount.Point, s.Path) {
			return true, fmt.Errorf("%s is a mount point", mount.Point)
		}
	}
	return true, err
}

// Stage unpacks an untrusted archive of a Copy beside the share, and makes it durable. id identifies the restore. leftOut is as
// in archive.Options: like the server of a share, Stage creates no devices and no set-ID programs. After an error, call Discard.
func (s Share) Stage(id uint64, data io.Reader, leftOut func(what, name string)) error {
	var head bytes.Buffer
	top, err := tar.NewReader(io.TeeReader(data, &head)).Next()
	if err != nil {
		return err
	}
	isFile := top.Typeflag == tar.TypeReg && top.Name == filepath.Base(s.Path)
	isDirectory := top.Typeflag == tar.TypeDir && top.Name == "."
	if !isFile && !isDirectory {
		return fmt.Errorf("the archive begins with %.200q, and is not that of %s", top.Name, s.Path)
	}

	var target *os.File
	err = s.inParent(func(parent *os.Root) (err error) {
		target, err = s.createStaging(parent, id, isDirectory)
		return err
	})
	if err != nil {
		return err
	}
	defer target.Close()

	return runAs(s.Writer, func() error {
		options := archive.Options{KeepOwners: true, OwnersIfPermitted: true, UpdateDirectories: true, LeftOut: leftOut}
		if err := archive.Unpack(io.MultiReader(&head, data), pathOf(target), options); err != nil {
			return err
		}
		if _, err := io.Copy(io.Discard, data); err != nil { // the end has the checksum
			return err
		}

		if isFile {
			if err := durable.Rename(filepath.Join(pathOf(target), top.Name), filepath.Join(pathOf(target), contentName)); err != nil {
				return err
			}
		}
		return unix.Syncfs(int(target.Fd()))
	})
}

// createStaging returns the new directory into which the archive is unpacked: the content itself, or else the staging directory.
func (s Share) createStaging(parent *os.Root, id uint64, isDirectory bool) (*os.File, error) {
	if err := s.removeLeftovers(parent); err != nil {
		return nil, err
	}

	name := s.stagingName(id)
	if err := parent.Mkdir(name, 0o700); err != nil {
		return nil, err
	}
	if isDirectory {
		name = filepath.Join(name, contentName)
	}

	// A guest that shares the parent may still run, and may have replaced the new directory with a link.
	at, err := parent.Open(".")
	if err != nil {
		return nil, err
	}
	defer at.Close()
	staging, err := openDirectory(int(at.Fd()), s.stagingName(id))
	if err != nil {
		return nil, err
	}
	defer staging.Close()
	if isDirectory {
		if err := unix.Mkdirat(int(staging.Fd()), contentName, 0o700); err != nil {
			return nil, err
		}
	}
	fd, err := unix.Openat2(int(at.Fd()), name, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return nil, err
	}

	target := os.NewFile(uintptr(fd), name)
	if s.Writer != nil && s.Owner == nil {
		if err := target.Chown(int(s.Writer.UID), int(s.Writer.GID)); err != nil {
			return nil, errors.Join(err, target.Close())
		}
	}
	return target, nil
}

// removeLeftovers removes what other restores of the share have staged. Their daemon or server may have crashed.
func (s Share) removeLeftovers(parent *os.Root) error {
	entries, err := fs.ReadDir(parent.FS(), ".")
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), s.stagingPrefix()) {
			if err := s.removeStaging(parent, entry.Name()); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeStaging first takes the name away, so that a restore that is still under way can't swap in a part of its data.
func (s Share) removeStaging(parent *os.Root, name string) error {
	removed := strings.TrimSuffix(name, "~") + "~"
	if err := parent.Rename(name, removed); err != nil && name != removed {
		return err
	}

	// Only root can empty a read-only directory. RemoveAll reports what remains in the way.
	if os.Geteuid() != 0 {
		_ = fs.WalkDir(parent.FS(), removed, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				_ = parent.Chmod(name, 0o700)
			}
			return nil
		})
	}
	return parent.RemoveAll(removed)
}

// Discard removes what Stage has created, if that exists.
func (s Share) Discard(id uint64) error {
	err := s.inParent(func(parent *os.Root) error { return s.removeStaging(parent, s.stagingName(id)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Swap puts what Stage has created in the place of the share, which keeps its path with a suffix. No guest may use the share.
//
// A crash between the two renames leaves the path missing, and a repeated restore fills it. The present data never have
// the name of a staging directory, which the next restore would remove.
func (s Share) Swap(id uint64, keptSuffix string) error {
	name := filepath.Base(s.Path)
	kept := name + keptSuffix
	content := filepath.Join(s.stagingName(id), contentName)

	return s.inParent(func(parent *os.Root) error {
		if _, err := parent.Lstat(content); err != nil {
			return fmt.Errorf("the restored data are gone, as after another restore of the share: %w", err)
		}
		exists, err := s.checkPresent(parent)
		if err != nil {
			return err
		}

		if exists {
			_, err := parent.Lstat(kept)
			if err == nil || filepath.Base(kept) != kept {
				return fmt.Errorf("the present data can't be kept as %.200q", kept)
			}
			if !errors.Is(err, fs.ErrNotExist) { // the rename would replace a file
				return err
			}
			if err := parent.Rename(name, kept); err != nil {
				return err
			}
		}
		if err := parent.Rename(content, name); err != nil {
			if exists {
				err = errors.Join(err, parent.Rename(kept, name))
			}
			return err
		}

		_ = parent.Remove(s.stagingName(id)) // the next restore tries again
		return durable.SyncDir(parent.Name())
	})
}
