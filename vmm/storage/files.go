package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// tempSuffix marks a file or directory that is not complete yet.
const tempSuffix = ".new"

func isTemporary(name string) bool { return strings.HasSuffix(name, tempSuffix) }

// listTemporary returns the paths in a directory that have temporary names. The directory may be missing.
func listTemporary(fsys vfs.FS, dir string) (paths []string, _ error) {
	entries, err := fsys.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	for _, entry := range entries {
		if isTemporary(entry.Name) {
			paths = append(paths, filepath.Join(dir, entry.Name))
		}
	}
	return paths, nil
}

// mayExist reports whether a path exists, or can't be examined. It suits a caller that then keeps the path, or fails on it.
func mayExist(fsys vfs.FS, path string) bool {
	exists, err := vfs.Exists(fsys, path)
	return exists || err != nil
}

// removeTemporary removes what an operation has left under a temporary name. After a success, that name is gone already.
func removeTemporary(fsys vfs.FS, path string) {
	_ = fsys.RemoveAll(path) // nothing reads the rest, and the next start of the daemon removes it
}

// garbagePath returns an unused name in the garbage. A directory is renamed to it before its removal, so that a crash
// never leaves a part of the directory under its own name.
func garbagePath(sys System, garbage, kind, id string) string {
	return filepath.Join(garbage, fmt.Sprintf("%s.%s.%d", kind, id, sys.Now().UnixNano()))
}

// ceilMiB converts bytes to MiB, and rounds up.
func ceilMiB(bytes int64) uint64 { return uint64(bytes+1<<20-1) >> 20 }

// wasModified reports whether a file has got another size or time of modification.
func wasModified(before, after os.FileInfo) bool {
	return after.Size() != before.Size() || !after.ModTime().Equal(before.ModTime())
}

// IsUntouched reports whether two results of a stat are of the same file, which was not written between them.
func IsUntouched(before, after os.FileInfo) bool {
	return os.SameFile(before, after) && !wasModified(before, after)
}

// regularSize returns the size of a regular file, or notRegular for a path that is missing or something else.
func regularSize(fsys vfs.FS, path string) (int64, error) {
	info, err := fsys.Lstat(path)
	if hostfs.IsUnknown(err) {
		return notRegular, err
	}
	if !info.IsRegular {
		return notRegular, nil
	}
	return info.Size, nil
}

const notRegular = -1

// truncate changes the size of a file, without a sync.
func truncate(fsys vfs.FS, path string, size int64) error {
	file, err := fsys.Open(path, unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	return errors.Join(file.Truncate(size), file.Close())
}

// padFile durably appends zeros to a file that is smaller than minSize, and returns its size.
func padFile(fsys vfs.FS, path string, minSize int64) (int64, error) {
	size, err := regularSize(fsys, path)
	if err != nil {
		return 0, err
	}
	if size < minSize {
		if err := truncate(fsys, path, minSize); err != nil {
			return 0, err
		}
	}

	// An earlier attempt may have grown the file without a sync.
	return max(size, minSize), fsys.SyncTree(path)
}

// hasSameContent reports whether two files are readable and equal, also after a power cut. The second one is synced already.
func hasSameContent(ctx context.Context, fsys vfs.FS, pathA, pathB string) bool {
	a, err := fsys.OpenRead(pathA)
	if err != nil {
		return false
	}
	defer a.Close()

	// A guest may have ended before a flush. After a failed sync, only the cache has its writes.
	if a.Sync() != nil {
		return false
	}
	a.DropCache(0, 0)

	b, err := fsys.OpenRead(pathB)
	if err != nil {
		return false
	}
	defer b.Close()

	infoA, errA := a.Info()
	infoB, errB := b.Info()
	if errors.Join(errA, errB) != nil || infoA.Size != infoB.Size {
		return false
	}

	// Each direction skips the holes of one file.
	return hasBlocksOf(ctx, a, b, infoA.Size) && hasBlocksOf(ctx, b, a, infoA.Size)
}

// hasBlocksOf reports whether a file has each block of another one that is not all zeros.
func hasBlocksOf(ctx context.Context, file, source vfs.File, size int64) bool {
	var got bytes.Buffer
	err := hostfs.EachBlock(ctx, source, size, func(at int64, want []byte) error {
		got.Reset()
		section := io.NewSectionReader(file, at, int64(len(want)))
		if _, err := got.ReadFrom(section); err != nil {
			return err
		}
		if !bytes.Equal(got.Bytes(), want) {
			return errors.New("the files differ")
		}
		return nil
	})
	return err == nil
}

func modTime(fsys vfs.FS, path string) *timestamppb.Timestamp {
	info, err := fsys.Lstat(path)
	if err != nil {
		return nil
	}
	return timestamppb.New(info.ModTime)
}

func warnIfError(log *slog.Logger, what string, err error) {
	if err != nil {
		log.Warn(what, "err", err)
	}
}
