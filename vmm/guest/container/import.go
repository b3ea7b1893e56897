package container

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// An import unpacks the new files in importDir of the volume, beside the old ones. Each mount of the volume settles an
// import that was interrupted, so a program finds either all old files or all new ones:
//
//	step         the new files           settleImport
//	(none)       may be incomplete       deletes them
//	deleting     are on the disk         deletes the old files, and continues
//	moving       are the only files      moves them to the root
//
// The step is an attribute that only root can set. A mere name could come from a user of the service.
const (
	importDir     = ".blixard-import"
	stepAttribute = "trusted.blixard.step"

	stepDeleting = "deleting"
	stepMoving   = "moving"
)

// ErrNotEmpty means that an import would delete files.
var ErrNotEmpty = errors.New("the volume has files")

// Import gives the volume that is mounted at a directory the files of an archive, whose top entry is abi.ContentName.
// The volume must be empty, unless replace is set. The files are durable when Import returns nil. leftOut is as in archive.Options.
func Import(volume string, r io.Reader, replace bool, leftOut func(what, name string)) error {
	if !replace && len(listNames(volume)) > 0 {
		return ErrNotEmpty
	}

	stageErr := stageImport(volume, r, leftOut)
	if err := errors.Join(stageErr, settleImport(volume)); err != nil {
		return err
	}
	return syncVolume(volume)
}

// stageImport unpacks an archive in importDir, and begins stepDeleting if it is complete.
func stageImport(volume string, r io.Reader, leftOut func(what, name string)) error {
	staging := filepath.Join(volume, importDir)
	content := filepath.Join(staging, abi.ContentName)
	if err := os.Mkdir(staging, 0o700); err != nil {
		return err
	}
	removeACLs(staging)

	// If the archive has no entry for its root, the root stays as it is.
	if err := os.Mkdir(content, 0o700); err != nil {
		return err
	}
	if err := copyOwnerAndMode(volume, content); err != nil {
		return err
	}

	options := exactCopy
	options.LeftOut = leftOut
	if err := archive.Unpack(archive.RequireEnd(r), staging, options); err != nil {
		return err
	}
	for _, name := range []string{importDir, unfinished} {
		if _, err := os.Lstat(filepath.Join(content, name)); err == nil {
			return fmt.Errorf("the name %s is reserved in the root of a volume", name)
		}
	}

	if err := syncVolume(volume); err != nil {
		return err
	}
	return setImportStep(staging, stepDeleting)
}

func removeACLs(dir string) {
	_ = unix.Removexattr(dir, archive.AccessACL) // most directories have neither
	_ = unix.Removexattr(dir, archive.DefaultACL)
}

func syncVolume(volume string) error {
	dir, err := os.Open(volume)
	if err != nil {
		return err
	}
	defer dir.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(dir.Fd())))
}

// setImportStep needs no sync, because the journal of ext4 keeps the order of changes to attributes and directories.
func setImportStep(staging, step string) error {
	return os.NewSyscallError("setxattr", unix.Lsetxattr(staging, stepAttribute, []byte(step), 0))
}

func importStep(staging string) (string, error) {
	step := make([]byte, 32)
	n, err := unix.Lgetxattr(staging, stepAttribute, step)
	if errors.Is(err, unix.ENODATA) {
		return "", nil
	}
	if err != nil {
		return "", os.NewSyscallError("getxattr", err)
	}
	return string(step[:n]), nil
}

func hasUnsettledImport(volume string) bool {
	_, err := os.Lstat(filepath.Join(volume, importDir))
	return err == nil
}

// settleImport completes or undoes the import into a volume, if there is one.
func settleImport(volume string) error {
	if !hasUnsettledImport(volume) {
		return nil
	}
	staging := filepath.Join(volume, importDir)
	content := filepath.Join(staging, abi.ContentName)

	step, err := importStep(staging)
	if err != nil {
		return err
	}
	root, err := os.Lstat(content)
	if step == "" || errors.Is(err, os.ErrNotExist) {
		return os.RemoveAll(staging)
	}
	if err != nil {
		return err
	}

	if step == stepDeleting {
		if err := removeAllExcept(volume, importDir); err != nil {
			return err
		}
		if err := setImportStep(staging, stepMoving); err != nil {
			return err
		}
	}

	if err := moveContent(content, volume); err != nil {
		return err
	}
	if err := os.RemoveAll(staging); err != nil {
		return err
	}
	return os.Chtimes(volume, time.Time{}, root.ModTime())
}

// moveContent moves all entries of a directory to another, which also gets its owner, mode and attributes.
func moveContent(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if err := os.Rename(filepath.Join(from, entry.Name()), filepath.Join(to, entry.Name())); err != nil {
			return err
		}
	}

	removeACLs(to)
	return copyContent(from, to)
}

func copyOwnerAndMode(from, to string) error {
	var st unix.Stat_t
	if err := unix.Stat(from, &st); err != nil {
		return err
	}
	if err := os.Chown(to, int(st.Uid), int(st.Gid)); err != nil {
		return err
	}
	return unix.Chmod(to, st.Mode&0o7777)
}
