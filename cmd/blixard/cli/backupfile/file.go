package backupfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// File is a file that gets its name when it is complete. Until then it has none, so
// the kernel removes it when this process ends, however that happens. On file systems
// without nameless files it has a temporary name, which stays after a SIGKILL.
type File struct {
	*os.File
	path string
	temp string // the temporary name, if it needs one
}

// Create creates a file that Commit will name path.
func Create(path string) (*File, error) {
	fd, err := unix.Open(filepath.Dir(path), unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err == nil {
		return &File{File: os.NewFile(uintptr(fd), path), path: path}, nil
	}
	f, err := os.CreateTemp(filepath.Dir(path), tempPattern(path))
	if err != nil {
		return nil, writeError(path, err)
	}
	return &File{File: f, path: path, temp: f.Name()}, nil
}

func tempPattern(path string) string { return "." + filepath.Base(path) + ".*" }

func writeError(path string, err error) error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: "cannot write " + path,
		Why:  err.Error(),
		Next: "free some space, or name a file in a directory that you may write to",
	}
}

// Commit syncs the file and gives it its final name, replacing any existing file.
func (f *File) Commit() error {
	err := f.Sync()
	if err == nil {
		err = f.linkTemp()
	}
	if err == nil {
		err = os.Rename(f.temp, f.path)
	}
	if err != nil {
		return writeError(f.path, err)
	}
	f.temp = ""
	return nil
}

// linkTemp gives a nameless file a temporary name, because only a rename can replace another file.
func (f *File) linkTemp() error {
	for try := 0; f.temp == ""; try++ {
		name := filepath.Join(filepath.Dir(f.path), fmt.Sprintf(".%s.%d-%d", filepath.Base(f.path), os.Getpid(), try))
		err := unix.Linkat(unix.AT_FDCWD, fmt.Sprintf("/proc/self/fd/%d", f.Fd()), unix.AT_FDCWD, name, unix.AT_SYMLINK_FOLLOW)
		if err == nil {
			f.temp = name
		} else if !errors.Is(err, unix.EEXIST) {
			return err
		}
	}
	return nil
}

// Close closes the file, and removes it unless it was committed.
func (f *File) Close() error {
	if f.temp != "" {
		os.Remove(f.temp)
	}
	return f.File.Close()
}
