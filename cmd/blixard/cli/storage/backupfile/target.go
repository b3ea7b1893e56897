package backupfile

import (
	"context"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Standard is the path that means standard output or standard input.
const Standard = "-"

// WriteVM writes the backup of a VM to path or to stdout, with the parts that fill adds. A file is refused
// unless its file system has need bytes free.
func WriteVM(ctx context.Context, path string, stdout io.Writer, header *blixardv1.VMBackup, need uint64, fill func(*Writer) error) error {
	if path == Standard {
		return writeAll(target{ctx: ctx, name: "standard output", to: stdout}, header, fill)
	}

	f, err := Create(path)
	if err != nil {
		return err
	}
	defer f.Close() // Commit syncs the file, and without it the file is discarded
	if err := f.checkFreeSpace(need); err != nil {
		return err
	}
	if err := writeAll(target{ctx: ctx, name: path, to: f}, header, fill); err != nil {
		return err
	}

	// Only a backup that can be read again gets its name.
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("verify the backup: %w", err)
	}
	if _, err := VerifyVM(f); err != nil {
		return err
	}
	return f.Commit()
}

// writeAll writes the header, the parts that fill adds, and the trailer.
func writeAll(to io.Writer, header *blixardv1.VMBackup, fill func(*Writer) error) error {
	w, err := NewWriter(to, header)
	if err != nil {
		return err
	}
	if err := fill(w); err != nil {
		return err
	}
	return w.WriteTrailer()
}

func (f *File) checkFreeSpace(need uint64) error {
	var stat unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &stat); err != nil {
		return fmt.Errorf("find the free space for %s: %w", f.Name(), err)
	}

	const mib = 1 << 20
	if free := stat.Bavail * uint64(stat.Bsize); free < need {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "no space for the backup",
			Why:  fmt.Sprintf("the backup needs about %d MiB, and %d MiB are free", need/mib, free/mib),
			Next: "use a file on another disk",
		}
	}
	return nil
}

// target is a writer whose calls end with ctx, and whose errors include the next step for the user.
type target struct {
	ctx  context.Context
	name string
	to   io.Writer
}

func (t target) Write(p []byte) (int, error) {
	err := untilDone(t.ctx, func() error {
		_, err := t.to.Write(p)
		return err
	})
	if err != nil {
		return 0, writeError(t.name, err)
	}
	return len(p), nil
}

// Spool copies all of r to an empty file, and rewinds the file.
func Spool(ctx context.Context, f *os.File, r io.Reader) error {
	err := untilDone(ctx, func() error {
		_, err := io.Copy(f, r)
		return err
	})
	if err != nil {
		return err
	}
	_, err = f.Seek(0, io.SeekStart)
	return err
}

// ReadHeader reads the start of a VM's backup, and returns its header, which no checksum has verified yet.
func ReadHeader(ctx context.Context, r io.Reader) (*blixardv1.VMBackup, error) {
	var backup *Reader
	err := untilDone(ctx, func() (err error) {
		backup, err = NewReader(r)
		return err
	})
	if err != nil {
		return nil, err
	}
	return backup.head, nil
}

// untilDone abandons a call when ctx ends, because a read or write of a standard file can't be interrupted.
func untilDone(ctx context.Context, call func() error) error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-done:
		return err
	}
}
