// Package durable writes files that survive a power cut.
//
// A new file gets its name only when its content is on the disk, and the directory is synced afterwards.
// So a reader finds the complete old file or the complete new one, also after a crash.
//
// All of Blixard writes and renames its files with this package. TestFilesAreWrittenDurably in package core
// lists the exceptions.
package durable

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// WriteFile creates or replaces the file at path. The umask applies to perm. A symlink at path is replaced, not followed.
func WriteFile(path string, content []byte, perm fs.FileMode) error {
	return WriteFileIn(OS{}, path, content, perm)
}

// WriteFileIn is [WriteFile] for any tree.
func WriteFileIn(tree Tree, path string, content []byte, perm fs.FileMode) error {
	f, err := tree.Create(path, perm)
	if err != nil {
		return err
	}
	defer f.Close() // commit syncs the file, so the close can't lose data

	if _, err := f.Write(content); err != nil {
		return err
	}
	return commit(tree, f, path)
}

// WriteFileWithParents is [WriteFile], and first creates the missing directories of path with mode 0755.
func WriteFileWithParents(path string, content []byte, mode fs.FileMode) error {
	if err := MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return WriteFile(path, content, mode)
}

// File is a new file that has no name until Commit, so that a process that is killed earlier leaves nothing behind.
// On a file system without O_TMPFILE, the file has a temporary name that starts with TempPrefix.
type File struct {
	*os.File
	path string
	temp string // the temporary name, while the file has one
}

// Create returns an empty file that Commit names path. The umask applies to perm. The caller closes the file.
func Create(path string, perm fs.FileMode) (*File, error) {
	if f := openNameless(path, perm); f != nil {
		lockDraft(f)
		return &File{File: f, path: path}, nil
	}
	return createNamed(path, perm)
}

func createNamed(path string, perm fs.FileMode) (*File, error) {
	temp := tempName(path)
	f, err := os.OpenFile(temp, os.O_CREATE|os.O_EXCL|os.O_RDWR, perm)
	if err != nil {
		// The temporary name means nothing to the caller.
		return nil, &fs.PathError{Op: "create", Path: path, Err: errors.Unwrap(err)}
	}
	lockDraft(f)
	return &File{File: f, path: path, temp: temp}, nil
}

// TempPrefix starts each temporary name. A crash can leave such a file behind, which [Sweep] deletes.
const TempPrefix = ".new-"

func tempName(path string) string { return filepath.Join(filepath.Dir(path), TempPrefix+rand.Text()) }

// Commit syncs the file and gives it its name. An existing file with that name is replaced.
func (f *File) Commit() error { return commit(OS{}, f, f.path) }

func commit(tree Tree, f Draft, path string) error {
	// Only a rename can replace a file, and a rename needs a name.
	temp, err := f.TempName()
	if err != nil {
		return err
	}

	if err := f.Sync(); err != nil { // after the link, because btrfs skips a file without a name
		return err
	}
	return RenameIn(tree, temp, path)
}

// TempName implements [Draft].
func (f *File) TempName() (string, error) {
	if f.temp == "" {
		temp := tempName(f.path)
		if err := linkNameless(f.File, temp); err != nil {
			return "", &fs.PathError{Op: "create", Path: f.path, Err: err}
		}
		f.temp = temp
	}
	return f.temp, nil
}

// Name returns the path that Commit gives the file.
func (f *File) Name() string { return f.path }

// Close closes the file, and discards it unless it was committed.
func (f *File) Close() error {
	if f.temp != "" {
		_ = os.Remove(f.temp) // fails after Commit, which has renamed the file
	}
	unlockDraft(f.File)
	return f.File.Close()
}

// Rename renames a file or directory, and syncs both parent directories. The content must already be synced.
func Rename(from, to string) error { return RenameIn(OS{}, from, to) }

// RenameIn is [Rename] for any tree.
func RenameIn(tree Tree, from, to string) error {
	if err := tree.Rename(from, to); err != nil {
		return err
	}

	if err := tree.SyncDir(filepath.Dir(to)); err != nil {
		return err
	}
	if filepath.Dir(from) == filepath.Dir(to) {
		return nil
	}
	return tree.SyncDir(filepath.Dir(from))
}

// MkdirAll is [os.MkdirAll], and also syncs the parent of each new directory.
func MkdirAll(path string, perm fs.FileMode) error { return MkdirAllIn(OS{}, path, perm) }

// MkdirAllIn is [MkdirAll] for any tree.
func MkdirAllIn(tree Tree, path string, perm fs.FileMode) error {
	parent := filepath.Dir(filepath.Clean(path))
	isRoot := parent == path

	err := tree.Find(path)
	if err == nil || isRoot {
		return tree.Mkdir(path, perm) // creates nothing, but reports a path that is not a directory
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if err := MkdirAllIn(tree, parent, perm); err != nil {
		return err
	}
	if err := tree.Mkdir(path, perm); err != nil {
		return err
	}
	return tree.SyncDir(parent)
}

// SyncFile makes a file durable that was changed in place, also by other processes. A symlink is an error.
func SyncFile(path string) error { return syncPath(path, fileFlags) }

// SyncDir makes the entries of a directory durable.
func SyncDir(path string) error {
	err := syncPath(path, dirFlags)
	if errors.Is(err, syscall.EINVAL) { // some network file systems can't sync directories
		return nil
	}
	return err
}

// SyncTree makes dir durable, with all files and directories below it.
func SyncTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return SyncDir(path)
		case e.Type().IsRegular():
			return SyncFile(path)
		}
		return nil
	})
}

func syncPath(path string, flags int) error {
	f, err := os.OpenFile(path, os.O_RDONLY|flags, 0)
	if err != nil {
		return err
	}

	if err := f.Sync(); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}
