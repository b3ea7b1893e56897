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
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// tempSuffix marks a file or directory that is not complete yet.
const tempSuffix = ".new"

func isTemporary(name string) bool { return strings.HasSuffix(name, tempSuffix) }

// removeTemporary removes what an operation has left under a temporary name. After a success, that name is gone already.
func removeTemporary(path string) {
	_ = os.RemoveAll(path) // nothing reads the rest, and the next start of the daemon removes it
}

// garbagePath returns an unused name in the garbage. A directory is renamed to it before its removal, so that a crash
// never leaves a part of the directory under its own name.
func garbagePath(garbage, kind, id string) string {
	return filepath.Join(garbage, fmt.Sprintf("%s.%s.%d", kind, id, time.Now().UnixNano()))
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
func regularSize(path string) (size int64, isRegular bool) {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return 0, false
	}
	return info.Size(), true
}

// fileSize returns the size of a file, or 0 if it can't be examined.
func fileSize(path string) int64 {
	info, err := os.Lstat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// padFile durably appends zeros to a file that is smaller than size.
func padFile(path string, size int64) error {
	if fileSize(path) >= size {
		return nil
	}
	if err := os.Truncate(path, size); err != nil {
		return err
	}
	return durable.SyncFile(path)
}

// hasSameContent reports whether two files are readable and equal.
func hasSameContent(ctx context.Context, a, b string) bool {
	if fileSize(a) != fileSize(b) {
		return false
	}

	// Each direction skips the holes of one file.
	return hasBlocksOf(ctx, a, b) && hasBlocksOf(ctx, b, a)
}

// hasBlocksOf reports whether a file has each block of another one that is not all zeros.
func hasBlocksOf(ctx context.Context, path, other string) bool {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer file.Close()

	source, err := os.OpenFile(other, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer source.Close()

	var got bytes.Buffer
	err = hostfs.EachBlock(ctx, source, fileSize(other), func(at int64, want []byte) error {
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

func modTime(path string) *timestamppb.Timestamp {
	info, err := os.Lstat(path)
	if err != nil {
		return nil
	}
	return timestamppb.New(info.ModTime())
}

func warnIfError(log *slog.Logger, what string, err error) {
	if err != nil {
		log.Warn(what, "err", err)
	}
}
