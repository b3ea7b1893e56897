// Package console is the output of a VM: one bounded file for all its attempts, readable while it
// is written.
//
// # The model
//
// The hypervisor writes to a pipe, and the shim appends the data to the file. So no output is lost
// while the daemon is down. A guest can't fill the disk, because the shim replaces the oldest bytes
// with a hole:
//
//	0 ........ hole ........ | kept ........................ | end
//	                         start                           size
//
// So an offset always means the same byte. If the file system has no holes, or the file exceeds 1
// TiB, the file is truncated instead. Readers then continue at its beginning. Readers end when the
// file is deleted.
//
// A second file has the times of the output: see times.go. Each container of a pod also has a log of its own: see pod.go.
package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// Keep is the length of a VM's log, in bytes; see Writer.
	Keep = 16 << 20
	// maxFileSize is the file size, with holes, at which a log is truncated.
	maxFileSize = 1 << 40
	// block is the unit of holes, in bytes.
	block = 4096
)

// Mark writes the line that begins an attempt.
func Mark(path string, attempt uint32) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return fmt.Errorf("open the console log: %w", err)
	}

	line := fmt.Sprintf("--- attempt %d ---\n", attempt)
	if !endsLine(path) {
		line = "\n" + line
	}
	if start, err := f.Seek(0, io.SeekEnd); err == nil {
		recordMark(path, start, start+int64(len(line)))
	}

	_, writeErr := f.WriteString(line)
	closeErr := f.Close()
	if err := errors.Join(writeErr, closeErr); err != nil {
		return fmt.Errorf("mark the attempt in the console log: %w", err)
	}
	return nil
}

// End returns the Position after the last byte of a log.
func End(path string) (string, error) {
	r, err := Open(context.Background(), path, false, 0)
	if err != nil {
		return "", err
	}
	defer r.Close()

	r.at, err = r.f.Seek(0, io.SeekEnd)
	if err != nil {
		return r.Position(), fmt.Errorf("find the end of the console log: %w", err)
	}
	return r.Position(), nil
}

// endsLine reports whether a log is empty or ends with a newline.
func endsLine(path string) bool {
	last, err := Tail(path, 1)
	if err != nil || len(last) == 0 {
		return true
	}
	return last[0] == '\n'
}

// firstOffset returns the offset of the oldest byte that is kept.
func firstOffset(f *os.File) int64 {
	at, err := unix.Seek(int(f.Fd()), 0, unix.SEEK_DATA)
	if err != nil {
		return 0
	}
	return at
}

// Tail returns up to limit bytes from the end of a log.
func Tail(path string, limit int64) ([]byte, error) {
	r, err := Open(context.Background(), path, false, uint64(limit))
	if err != nil {
		return nil, err
	}
	defer r.Close()

	data, err := io.ReadAll(io.LimitReader(r, limit))
	if err != nil {
		return data, fmt.Errorf("read the console log: %w", err)
	}
	return data, nil
}

// Reader reads a log. Close may be called from another goroutine.
type Reader struct {
	ctx        context.Context
	cancel     context.CancelFunc
	f          *os.File
	id         string // identifies the file, also after another has its name or its inode number
	at         int64  // the offset of the next Read
	follow     bool
	timestamps bool
	done       <-chan struct{} // nil, or closed when nothing more comes

	mu     sync.Mutex // held during a read of the file, so that Close does not pull it away
	closed bool
}

// Open returns a reader of the last tail bytes, or of the whole log if tail is 0. With follow, the
// reader waits for new data until ctx ends, it is closed, or the log is removed.
func Open(ctx context.Context, path string, follow bool, tail uint64) (*Reader, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open the console log: %w", err)
	}
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		_ = f.Close()
		return nil, fmt.Errorf("open the console log: %s is not a regular file", path)
	}

	r := &Reader{f: f, follow: follow, at: firstOffset(f), id: idOf(f)}
	keptBytes := uint64(st.Size() - r.at)
	if tail > 0 && tail < keptBytes {
		r.at = st.Size() - int64(tail)
	}
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r, nil
}

// idOf identifies a file by its inode number and, if available, its creation time.
func idOf(f *os.File) string {
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
		return ""
	}
	return fmt.Sprintf("%x-%x-%x", st.Ino, st.Btime.Sec, st.Btime.Nsec)
}

// Position returns where the next Read begins.
func (r *Reader) Position() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return fmt.Sprintf("%s.%d", r.id, r.at)
}

// Resume continues at the Position of an earlier reader. If that read another log, as of a VM
// that has left its host and returned, all that is kept of this one follows. Resume is called
// before the first Read.
func (r *Reader) Resume(position string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.at = firstOffset(r.f)
	id, offsetText, _ := strings.Cut(position, ".")
	offset, err := strconv.ParseInt(offsetText, 10, 64)
	if err != nil || id != r.id {
		return
	}
	r.at = max(r.at, offset)
}

// Until makes the reader stop at the end of the log once done is closed. Call it before the first
// Read.
func (r *Reader) Until(done <-chan struct{}) { r.done = done }

const pollInterval = 100 * time.Millisecond

// Read returns the next data. At the end of the log, a following reader waits.
func (r *Reader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}

	for {
		// Check before reading, so that the last data are not missed.
		isLastRead := !r.follow || r.isDone()
		n, isDeleted, err := r.readAvailable(b)
		if n > 0 || err != nil {
			return n, err
		}
		if isLastRead || isDeleted {
			return 0, io.EOF
		}

		select {
		case <-r.done:
		case <-r.ctx.Done():
			return 0, r.ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}

// isDone reports whether the channel of Until is closed.
func (r *Reader) isDone() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// readAvailable reads without waiting. At the end of the log, it returns 0 and no error.
func (r *Reader) readAvailable(b []byte) (n int, isDeleted bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return 0, false, os.ErrClosed
	}

	var st unix.Stat_t
	if err := unix.Fstat(int(r.f.Fd()), &st); err != nil {
		return 0, false, err
	}
	if st.Size < r.at {
		r.at = 0 // the file was truncated
	}
	if r.at < st.Size { // the position may be in a hole by now
		if nextData, err := unix.Seek(int(r.f.Fd()), r.at, unix.SEEK_DATA); err == nil {
			r.at = nextData
		}
	}

	if r.timestamps {
		n, err = r.readWithTimes(b)
	} else {
		n, err = r.f.ReadAt(b, r.at)
		r.at += int64(n)
	}
	if err == io.EOF {
		err = nil
	}
	return n, st.Nlink == 0, err
}

// Close ends the reader, and a Read that waits.
func (r *Reader) Close() error {
	r.cancel()

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil
	}
	r.closed = true
	return r.f.Close()
}
