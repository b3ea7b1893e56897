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
	entries, _ := fsys.ReadDir(dir)
	for _, entry := range entries {
		if isTemporary(entry.Name) {
			paths = append(paths, filepath.Join(dir, entry.Name))
		}
	}
	return paths, nil
}

func has(fsys vfs.FS, path string) bool {
	exists, _ := vfs.Exists(fsys, path)
	return exists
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

// regularSize returns the size of a regular file. isRegular is false for a path that is missing or something else.
func regularSize(fsys vfs.FS, path string) (size int64, isRegular bool) {
	info, err := fsys.Lstat(path)
	if err != nil || !info.IsRegular {
		return 0, false
	}
	return info.Size, true
}

// fileSize returns the size of a file, or 0 if it can't be examined.
func fileSize(fsys vfs.FS, path string) int64 {
	info, err := fsys.Lstat(path)
	if err != nil {
		return 0
	}
	return info.Size
}

// truncate changes the size of a file, without a sync.
func truncate(fsys vfs.FS, path string, size int64) error {
	file, err := fsys.Open(path, unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	return errors.Join(file.Truncate(size), file.Close())
}

// padFile durably appends zeros to a file that is smaller than size.
func padFile(fsys vfs.FS, path string, size int64) error {
	if fileSize(fsys, path) >= size {
		return nil
	}
	if err := truncate(fsys, path, size); err != nil {
		return err
	}
	return fsys.SyncTree(path)
}

// hasSameContent reports whether two files are readable and equal.
func hasSameContent(ctx context.Context, fsys vfs.FS, a, b string) bool {
	if fileSize(fsys, a) != fileSize(fsys, b) {
		return false
	}

	// Each direction skips the holes of one file.
	return hasBlocksOf(ctx, fsys, a, b) && hasBlocksOf(ctx, fsys, b, a)
}

// hasBlocksOf reports whether a file has each block of another one that is not all zeros.
func hasBlocksOf(ctx context.Context, fsys vfs.FS, path, other string) bool {
	file, err := fsys.OpenRead(path)
	if err != nil {
		return false
	}
	defer file.Close()

	source, err := fsys.OpenRead(other)
	if err != nil {
		return false
	}
	defer source.Close()

	var got bytes.Buffer
	err = hostfs.EachBlock(ctx, source, fileSize(fsys, other), func(at int64, want []byte) error {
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
