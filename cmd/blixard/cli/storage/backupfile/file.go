package backupfile

import (
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/durable"
)

// File is a backup that gets its name when it is complete. Errors include the next step for the user.
type File struct{ *durable.File }

// Create creates a file that Commit will name path, or the target of that link. The caller closes the file.
func Create(path string) (*File, error) {
	// Commit would replace a device, or a link such as /dev/stdout.
	if _, err := os.Lstat(path); err == nil {
		target, ok := regularTarget(path)
		if !ok {
			return nil, &failure.Failure{
				Code: failure.ExitError,
				What: "cannot write " + path,
				Why:  "the path is not a regular file",
				Next: "name a file, or - for standard output",
			}
		}
		path = target
	}

	f, err := durable.Create(path, 0o600)
	if err != nil {
		return nil, writeError(path, err)
	}
	return &File{f}, nil
}

// regularTarget follows the links of a path, and reports whether they lead to a regular file.
func regularTarget(path string) (target string, ok bool) {
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", false
	}
	info, err := os.Stat(target)
	return target, err == nil && info.Mode().IsRegular()
}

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
	if err := f.File.Commit(); err != nil {
		return writeError(f.Name(), err)
	}
	return nil
}
