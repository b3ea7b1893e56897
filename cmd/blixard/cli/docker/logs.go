package docker

import (
	"bytes"
	"io"
	"strconv"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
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

// LogWriter selects the lines of a log by their timestamps. A line may arrive in pieces.
type LogWriter struct {
	To           io.Writer
	Since, Until time.Time // zero: no limit
	Timestamps   bool      // keep them

	stamp []byte // the beginning of the current line
	shown bool
}

const stampBytes = len("2006-01-02T15:04:05.000000000Z ")

// Skip is like Write, but shows nothing.
func (w *LogWriter) Skip(p []byte) { w.filter(p) }

func (w *LogWriter) Write(p []byte) (int, error) {
	_, err := w.To.Write(w.filter(p))
	return len(p), err
}

func (w *LogWriter) filter(p []byte) (out []byte) {
	for piece := range bytes.Lines(p) {
		endsLine := piece[len(piece)-1] == '\n'
		if n := min(stampBytes-len(w.stamp), len(piece)); n > 0 {
			w.stamp, piece = append(w.stamp, piece[:n]...), piece[n:]
			if len(w.stamp) < stampBytes && !endsLine {
				break
			}
			t, err := time.Parse(time.RFC3339+" ", string(w.stamp))
			w.shown = !t.Before(w.Since) && (w.Until.IsZero() || t.Before(w.Until))
			if w.shown && (w.Timestamps || err != nil) {
				out = append(out, w.stamp...)
			}
		}
		if w.shown {
			out = append(out, piece...)
		}
		if endsLine {
			w.stamp = w.stamp[:0]
		}
	}
	return out
}
