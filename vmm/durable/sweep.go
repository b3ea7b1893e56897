package durable

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// Sweep deletes the temporary files that crashes have left in some directories, without their subdirectories.
// dirs are patterns of [path.Match], relative to root. They must not match a directory in which guests choose the names.
//
// Other processes may write there meanwhile, because each open [File] holds a lock. Locked and empty files stay.
func Sweep(root string, dirs ...string) error {
	var errs []error
	for _, dir := range dirs {
		names, err := fs.Glob(os.DirFS(root), path.Join(dir, TempPrefix+"*"))
		if err != nil {
			return err
		}

		for _, name := range names {
			err := removeIfAbandoned(filepath.Join(root, name))
			if !errors.Is(err, fs.ErrNotExist) { // a writer may have just renamed its file
				errs = append(errs, err)
			}
		}
	}
	return errors.Join(errs...)
}

func removeIfAbandoned(name string) error {
	info, err := os.Lstat(name)
	if err != nil {
		return err
	}

	// Without O_TMPFILE, a file has its name a moment before its lock, but is still empty then.
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return nil
	}

	f, err := os.OpenFile(name, os.O_RDONLY|fileFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	if mayHaveWriter(f) {
		return nil
	}
	return os.Remove(name)
}
