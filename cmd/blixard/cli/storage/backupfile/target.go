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
func WriteVM(ctx context.Context, path string, stdout io.Writer, h *blixardv1.VMBackup, need uint64, fill func(*Writer) error) error {
	write := func(name string, to io.Writer) error {
		w, err := NewWriter(target{ctx, name, to}, h)
		if err == nil {
			err = fill(w)
		}
		if err != nil {
			return err
		}
		return w.WriteTrailer()
	}
	if path == Standard {
		return write("standard output", stdout)
	}
	f, err := Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.checkFreeSpace(need); err != nil {
		return err
	}
	if err := write(path, f); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if _, err := VerifyVM(f); err != nil {
		return err
	}
	return f.Commit()
}

func (f *File) checkFreeSpace(need uint64) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return err
	}
	if free := st.Bavail * uint64(st.Bsize); free < need {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "no space for the backup",
			Why:  fmt.Sprintf("the backup needs about %d MiB, and %d MiB are free", need>>20, free>>20),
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
	if err := untilDone(t.ctx, func() error { _, err := t.to.Write(p); return err }); err != nil {
		return 0, writeError(t.name, err)
	}
	return len(p), nil
}

// Spool copies all of r to an empty file, and rewinds the file.
func Spool(ctx context.Context, f *os.File, r io.Reader) error {
	if err := untilDone(ctx, func() error { _, err := io.Copy(f, r); return err }); err != nil {
		return err
	}
	_, err := f.Seek(0, io.SeekStart)
	return err
}

// ReadHeader reads the start of a VM's backup, and returns its header, which no checksum has verified yet.
func ReadHeader(ctx context.Context, r io.Reader) (*blixardv1.VMBackup, error) {
	var b *Reader
	if err := untilDone(ctx, func() (err error) { b, err = NewReader(r); return err }); err != nil {
		return nil, err
	}
	return b.head, nil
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
