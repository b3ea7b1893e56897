package console

import (
	"bytes"
	"encoding/binary"
	"io"
	"math"
	"os"
	"sort"
	"time"

	"golang.org/x/sys/unix"
)

// The times of a log are in a second log, as records of two numbers: an offset, and the Unix time in
// nanoseconds of the bytes from there on. A full disk loses times, and never output.
const (
	timesSuffix = ".times"
	recordBytes = 16
	keepTimes   = Keep / 4
	// timeResolution limits the rate of records.
	timeResolution = 10 * time.Millisecond
	// markTime is the time of a line of Mark.
	markTime = -1
	// timeLayout has a fixed width, as in Docker.
	timeLayout = "2006-01-02T15:04:05.000000000Z "
)

func appendRecord(b []byte, offset, unixNano int64) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(offset))
	return binary.BigEndian.AppendUint64(b, uint64(unixNano))
}

// recordMark records that a line of Mark is between two offsets.
func recordMark(path string, start, end int64) {
	w, err := openWriter(path+timesSuffix, keepTimes, os.O_CREATE)
	if err != nil {
		return
	}
	defer w.Close() // the times may be lost

	if start == 0 { // the log is new, so existing times belong to a removed log
		_ = w.f.Truncate(0)
	}
	records := appendRecord(nil, start, markTime)
	records = appendRecord(records, end, time.Now().UnixNano())
	_, _ = w.Write(records)
}

// recordTime records the time of the next write.
func (w *Writer) recordTime() {
	if w.times == nil || time.Since(w.recorded) < timeResolution {
		return
	}
	if end, err := w.f.Seek(0, io.SeekEnd); err == nil {
		w.recorded = time.Now()
		_, _ = w.times.Write(appendRecord(nil, end, w.recorded.UnixNano()))
	}
}

// AddTimestamps makes the reader begin each line with its time, and leave out the lines of Mark. The
// buffer of each Read must then be longer than a timestamp. Call AddTimestamps before the first Read.
func (r *Reader) AddTimestamps() { r.timestamps = true }

// readWithTimes reads the available output, with a timestamp before each line and without the lines of Mark.
func (r *Reader) readWithTimes(b []byte) (int, error) {
	if len(b) <= len(timeLayout) {
		return 0, io.ErrShortBuffer
	}

	// The times are read after the data, because they are written before them.
	data := make([]byte, len(b))
	n, err := r.f.ReadAt(data, r.at)
	if n == 0 {
		return 0, err
	}
	times := openTimes(r.f.Name())
	defer times.f.Close()

	out := b[:0]
	startsLine := r.startsLine(times)
	data = data[:n]
	for len(data) > 0 && len(b)-len(out) > len(timeLayout) {
		// All bytes of a piece have the same time.
		unixNano, _, end := times.lookUp(r.at)
		pieceLength := min(int64(len(data)), end-r.at)
		piece := data[:pieceLength]

		if unixNano != markTime {
			if startsLine {
				out = time.Unix(0, unixNano).UTC().AppendFormat(out, timeLayout)
			}
			piece = firstLine(piece, len(b)-len(out))
			out = append(out, piece...)
			startsLine = piece[len(piece)-1] == '\n'
		}

		data = data[len(piece):]
		r.at += int64(len(piece))
	}

	if len(out) == 0 { // only marks were read
		return r.readWithTimes(b)
	}
	return len(out), nil
}

// firstLine returns the first line of data with its newline, but at most limit bytes.
func firstLine(data []byte, limit int) []byte {
	if newline := bytes.IndexByte(data, '\n'); newline >= 0 {
		data = data[:newline+1]
	}
	return data[:min(len(data), limit)]
}

// startsLine reports whether the next output begins a line, apart from the lines of Mark.
func (r *Reader) startsLine(times *timeIndex) bool {
	first := firstOffset(r.f)
	for at := r.at; at > first; {
		unixNano, start, _ := times.lookUp(at - 1)
		if unixNano != markTime {
			var last [1]byte
			_, err := r.f.ReadAt(last[:], at-1)
			return err != nil || last[0] == '\n'
		}
		at = start
	}
	return true
}

// timeIndex reads the records of a log.
type timeIndex struct {
	f     *os.File // nil without records
	first int64    // the offset in f of the oldest record that is kept
	count int      // of the records

	// The result of the last lookUp.
	unixNano, start, end int64
}

func openTimes(path string) *timeIndex {
	f, err := os.OpenFile(path+timesSuffix, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return &timeIndex{}
	}

	first := firstOffset(f)
	size, _ := f.Seek(0, io.SeekEnd) // 0 after an error, which means no records
	keptBytes := max(size-first, 0)
	return &timeIndex{f: f, first: first, count: int(keptBytes / recordBytes)}
}

func (t *timeIndex) record(i int) (offset, unixNano int64) {
	var b [recordBytes]byte
	_, _ = t.f.ReadAt(b[:], t.first+int64(i)*recordBytes) // zeros are an unknown time
	offset = int64(binary.BigEndian.Uint64(b[:8]))
	unixNano = int64(binary.BigEndian.Uint64(b[8:]))
	return offset, unixNano
}

// lookUp returns the time of a byte, and the range of the bytes with that time. The time is 0 if its record is not kept.
func (t *timeIndex) lookUp(at int64) (unixNano, start, end int64) {
	if t.start <= at && at < t.end {
		return t.unixNano, t.start, t.end
	}

	// The byte lies between the records next-1 and next. Either of them may be missing.
	next := sort.Search(t.count, func(i int) bool {
		offset, _ := t.record(i)
		return offset > at
	})

	t.unixNano = 0
	t.start = 0
	t.end = math.MaxInt64
	if next > 0 {
		t.start, t.unixNano = t.record(next - 1)
	}
	if next < t.count {
		t.end, _ = t.record(next)
	} else {
		t.unixNano = max(t.unixNano, 0) // a mark without its end hides nothing
	}

	// The range must contain at, even if the file has changed during the search.
	t.start = min(t.start, at)
	t.end = max(t.end, at+1)
	return t.unixNano, t.start, t.end
}
