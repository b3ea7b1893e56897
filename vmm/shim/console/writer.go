package console

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Writer appends to a log. The log keeps at least its newest keep bytes, and never uses
// more disk space than a quarter more than that.
type Writer struct {
	f    *os.File
	keep int64
	used int64 // bytes of disk space, rounded up

	times    *Writer // nil if the log has no times
	recorded time.Time
}

// Append opens a log, which is created if it doesn't exist.
func Append(path string, keep int64) (*Writer, error) {
	w, err := openWriter(path, keep, os.O_CREATE)
	if err != nil {
		return nil, err
	}
	w.times, _ = openWriter(path+timesSuffix, keepTimes, 0) // only Mark creates the file
	return w, nil
}

func openWriter(path string, keep int64, flags int) (*Writer, error) {
	f, err := os.OpenFile(path, flags|os.O_WRONLY|os.O_APPEND|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", err)
	}
	w := &Writer{f: f, keep: keep}
	if err := w.releaseOldest(); err != nil {
		_ = f.Close()
		return nil, err
	}
	return w, nil
}

// Write appends b, which is the end of the log afterwards, unless the disk is full.
func (w *Writer) Write(b []byte) (int, error) {
	maxUsed := w.keep + w.keep/4
	maxPiece := w.keep/8 + 1 // fits below maxUsed after releaseOldest

	written := 0
	for len(b) > 0 {
		piece := b[:min(int64(len(b)), maxPiece)]
		if w.used+int64(len(piece)) > maxUsed {
			if err := w.releaseOldest(); err != nil {
				return written, err
			}
		}

		w.recordTime()
		n, err := w.f.Write(piece)
		written += n
		w.used += int64(n)
		if err != nil {
			return written, err
		}
		b = b[n:]
	}
	return written, nil
}

// releaseOldest releases the disk space of all but the newest bytes.
func (w *Writer) releaseOldest() error {
	st, err := w.f.Stat()
	if err != nil {
		return fmt.Errorf("get the size of the log: %w", err)
	}
	if !st.Mode().IsRegular() {
		return fmt.Errorf("the log %s is not a regular file", w.f.Name())
	}

	hole := (st.Size() - w.keep) / block * block // rounded down to whole blocks
	if hole <= 0 {
		w.used = st.Size()
		return nil
	}
	if st.Size() < maxFileSize {
		err := unix.Fallocate(int(w.f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, hole)
		if err == nil {
			w.used = st.Size() - hole
			return nil
		}
	}

	// The file system has no holes, or the file is too large.
	if err := w.f.Truncate(0); err != nil { // every write appends, so the next one is at 0
		return fmt.Errorf("empty the full log: %w", err)
	}
	w.used = 0
	if w.times != nil {
		w.recorded = time.Time{}
		_ = w.times.f.Truncate(0)
	}
	return nil
}

// Close closes the log.
func (w *Writer) Close() error {
	if w.times != nil {
		_ = w.times.Close() // the times may be lost, unlike the output
	}
	return w.f.Close()
}
