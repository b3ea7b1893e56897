package vfs

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable"
)

// Exists reports whether a path exists, as a dangling symlink does. An error means that this is unknown.
func Exists(fsys FS, path string) (bool, error) {
	_, err := fsys.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// ReadFile reads a regular file of up to limit bytes. A symlink and a FIFO are errors.
func ReadFile(fsys FS, path string, limit int64) ([]byte, error) {
	f, err := fsys.OpenRead(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	info, err := f.Info()
	if err != nil {
		return nil, err
	}
	if !info.IsRegular {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}

	content, err := io.ReadAll(io.NewSectionReader(f, 0, limit+1))
	if err != nil {
		return content, err
	}
	if int64(len(content)) > limit {
		return content, fmt.Errorf("%s has more than %d bytes", path, limit)
	}
	return content, nil
}

// WriteJSON creates or replaces a file atomically and durably.
func WriteJSON(fsys FS, path string, value any) error {
	content, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode %s: %w", filepath.Base(path), err)
	}
	return durable.WriteFileIn(fsys, path, append(content, '\n'), 0o600)
}

// Walk calls visit for root and for each path below it, a directory before its entries, and follows no symlink. It skips
// what is missing. Walk continues after an error, and returns all errors.
func Walk(fsys FS, root string, visit func(path string, info Info) error) error {
	info, err := fsys.Lstat(root)
	if err != nil {
		return unlessMissing(err)
	}
	errs := []error{visit(root, info)}
	if !info.IsDir {
		return errs[0]
	}

	entries, err := fsys.ReadDir(root)
	errs = append(errs, unlessMissing(err))
	for _, entry := range entries {
		if err := Walk(fsys, filepath.Join(root, entry.Name), visit); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
