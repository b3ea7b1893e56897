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

	const maxUnixSeconds = 1e11 // in the year 5138
	seconds, err := strconv.ParseFloat(text, 64)
	isInRange := seconds >= 0 && seconds < maxUnixSeconds
	if err == nil && isInRange {
		*t = time.UnixMicro(int64(seconds * 1e6))
		return nil
	}

	if age, err := time.ParseDuration(text); err == nil {
		*t = time.Now().Add(-age)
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

	// ShownBytes counts the output that Write has passed on.
	ShownBytes int

	// The state of the current line of the log.
	stamp    []byte // its first stampBytes; cleared to zeros if they are not a timestamp
	shown    bool   // its time is between Since and Until
	inStderr bool   // the next byte belongs to standard error

	// One line of the log can mix both streams, so each stream has lines of its own.
	stdoutInLine, stderrInLine bool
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
		w.ShownBytes += len(part.data)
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

// filter returns the output for the next bytes of the log.
func (w *LogWriter) filter(p []byte) (parts []logPart) {
	for piece := range bytes.Lines(p) {
		endsLine := piece[len(piece)-1] == '\n'

		if !w.LacksTimes && len(w.stamp) < stampBytes {
			taken := min(stampBytes-len(w.stamp), len(piece))
			w.stamp = append(w.stamp, piece[:taken]...)
			if len(w.stamp) < stampBytes && !endsLine {
				break // the next write has the rest of the stamp
			}
			piece = w.applyStamp(piece[taken:])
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

// applyStamp decides whether the current line is shown, and returns its first output. rest follows the stamp.
func (w *LogWriter) applyStamp(rest []byte) []byte {
	written, err := time.Parse(time.RFC3339+" ", string(w.stamp))
	isTooEarly := written.Before(w.Since)
	isTooLate := !w.Until.IsZero() && !written.Before(w.Until)
	w.shown = !isTooEarly && !isTooLate

	if err != nil { // the line has no time, so these bytes are output
		rest = slices.Concat(w.stamp, rest)
		clear(w.stamp)
	}
	return rest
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

		inLine := &w.stdoutInLine
		if w.inStderr {
			inLine = &w.stderrInLine
		}
		needsStamp := w.Timestamps && !*inLine
		if needsStamp && w.stamp[0] != 0 { // see applyStamp
			last.data = append(last.data, w.stamp...)
		}

		last.data = append(last.data, b)
		*inLine = b != '\n'
	}
	return parts
}
