package docker

import (
	"bytes"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// ParseTime sets a time from a flag, unless that is empty: a duration before now, RFC 3339 or a part of
// it, or Unix seconds.
func ParseTime(t *time.Time, flag, text string) error {
	if text == "" {
		return nil
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds >= 0 && seconds < 1e11 {
		*t = time.UnixMicro(int64(seconds * 1e6))
		return nil
	}
	if d, err := time.ParseDuration(text); err == nil {
		*t = time.Now().Add(-d)
		return nil
	}
	for _, layout := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02T15", "2006-01-02"} {
		for _, zone := range []string{"Z07:00", ""} {
			if parsed, err := time.ParseInLocation(layout+zone, text, time.Local); err == nil {
				*t = parsed
				return nil
			}
		}
	}
	return failure.Usagef("%s %s: want a time such as 2026-01-02T13:23:37Z, or a duration such as 42m", flag, text)
}

// LogWriter selects the lines of a log by their timestamps, and separates its two streams. A line may arrive in pieces.
type LogWriter struct {
	Stdout, Stderr io.Writer
	Since, Until   time.Time // zero: no limit
	Timestamps     bool      // keep them
	LacksTimes     bool      // the lines of the log have no timestamps, so all are shown

	stamp    []byte // the beginning of the current line
	shown    bool
	inStderr bool
	inLine   [2]bool // for each stream: its current line has begun
}

const stampBytes = len("2006-01-02T15:04:05.000000000Z ")

// logPart is consecutive output of one stream.
type logPart struct {
	stderr bool
	data   []byte
}

// Skip is like Write, but shows nothing.
func (w *LogWriter) Skip(p []byte) { w.filter(p) }

func (w *LogWriter) Write(p []byte) (int, error) {
	for _, part := range w.filter(p) {
		to := w.Stdout
		if part.stderr {
			to = w.Stderr
		}
		if _, err := to.Write(part.data); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func (w *LogWriter) filter(p []byte) (parts []logPart) {
	for piece := range bytes.Lines(p) {
		endsLine := piece[len(piece)-1] == '\n'
		if n := min(stampBytes-len(w.stamp), len(piece)); n > 0 && !w.LacksTimes {
			w.stamp = append(w.stamp, piece[:n]...)
			piece = piece[n:]
			if len(w.stamp) < stampBytes && !endsLine {
				break
			}
			t, err := time.Parse(time.RFC3339+" ", string(w.stamp))
			w.shown = !t.Before(w.Since) && (w.Until.IsZero() || t.Before(w.Until))
			if err != nil { // these bytes are output, and the line has no time
				piece = slices.Concat(w.stamp, piece)
				clear(w.stamp)
			}
		}
		if w.shown || w.LacksTimes {
			parts = w.appendPiece(parts, piece)
		}
		if endsLine {
			w.stamp = w.stamp[:0]
			w.inStderr = false
		}
	}
	return parts
}

// appendPiece adds a piece of a line to the parts of its streams.
func (w *LogWriter) appendPiece(parts []logPart, piece []byte) []logPart {
	for _, b := range piece {
		if b == abi.StderrBegin || b == abi.StderrEnd {
			w.inStderr = b == abi.StderrBegin
			continue
		}
		if len(parts) == 0 || parts[len(parts)-1].stderr != w.inStderr {
			parts = append(parts, logPart{stderr: w.inStderr})
		}
		last := &parts[len(parts)-1]
		inLine := &w.inLine[0]
		if w.inStderr {
			inLine = &w.inLine[1]
		}
		if w.Timestamps && !*inLine && w.stamp[0] != 0 {
			last.data = append(last.data, w.stamp...)
		}
		last.data = append(last.data, b)
		*inLine = b != '\n'
	}
	return parts
}
