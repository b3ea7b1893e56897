package memrestic

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// shortIDDigits is how much of an id restic 0.14 prints.
const shortIDDigits = 8

// StoreDir stores a directory. It does not read a file that has the same path, size and time in the parent.
func (c *Client) StoreDir(ctx context.Context, dir, parent string, tags ...string) (restic.Stored, error) {
	return c.store(ctx, tags, func(stored *restic.Stored) (files []file, _ error) {
		var earlier []file
		if parent != "" {
			snapshot, err := c.load(parent)
			if err != nil {
				return nil, err
			}
			earlier = snapshot.files
		}

		// restic reads a file whose data the parent has lost, stores the snapshot, and then fails.
		var damage error
		err := vfs.Walk(c.Files, dir, func(name string, info vfs.Info) error {
			if info.IsDir {
				return nil
			}
			next := file{path: strings.TrimPrefix(name, dir), modTime: info.ModTime}

			i := slices.IndexFunc(earlier, func(f file) bool { return f.path == next.path })
			looksUnchanged := i >= 0 && int64(len(earlier[i].content)) == info.Size && earlier[i].modTime.Equal(info.ModTime)
			switch {
			case i < 0:
				stored.NewFiles++
			case looksUnchanged && c.Target.data[earlier[i].content]:
				stored.SkippedFiles++
				files = append(files, earlier[i])
				return nil
			case looksUnchanged:
				damage = restic.Damagedf("restic can't reuse the data of the snapshot %.8s", parent)
			}

			content, err := vfs.ReadFile(c.Files, name, info.Size)
			next.content = string(content)
			files = append(files, next)
			return err
		})
		if err != nil {
			return nil, err
		}
		return files, damage
	})
}

// StoreFile stores a whole file.
func (c *Client) StoreFile(ctx context.Context, content io.ReadSeeker, name string, tags ...string) (restic.Stored, error) {
	return c.store(ctx, tags, func(stored *restic.Stored) ([]file, error) {
		_, seekErr := content.Seek(0, io.SeekStart)
		data, err := io.ReadAll(content)
		if err := errors.Join(seekErr, err); err != nil {
			return nil, err
		}
		stored.NewFiles = 1
		return []file{{path: "/" + name, content: string(data)}}, nil
	})
}

// StoreStream stores what write writes, even if write then fails.
func (c *Client) StoreStream(ctx context.Context, write func(context.Context, io.Writer) error, name string, tags ...string) (restic.Stored, error) {
	return c.store(ctx, tags, func(stored *restic.Stored) ([]file, error) {
		var content strings.Builder
		err := write(ctx, &content)
		stored.NewFiles = 1
		return []file{{path: "/" + name, content: content.String()}}, err
	})
}

// store creates a snapshot if read returns files, even with an error.
func (c *Client) store(ctx context.Context, tags []string, read func(*restic.Stored) ([]file, error)) (restic.Stored, error) {
	var stored restic.Stored
	err := c.runLocked(ctx, "backup", func() error {
		files, err := read(&stored)
		if len(files) == 0 {
			return cmp.Or[error](err, &restic.Error{Cause: restic.ErrFailed, Detail: "snapshot is empty"})
		}

		snapshot, addedBytes := c.Target.add(files, tags, c.Now())
		stored.ShortID = snapshot.ID[:shortIDDigits]
		stored.AddedBytes = addedBytes
		if c.OnStored != nil {
			c.OnStored(snapshot)
		}
		return err
	})
	if err != nil {
		return restic.Stored{}, err
	}
	return stored, nil
}
