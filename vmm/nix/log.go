package nix

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/blixard/blixard/nixflake/eval"
)

// Limits for the log of one build, whose output is untrusted and may be endless.
const (
	maxLog  = 16 << 20 // bytes of a build's log
	maxLine = 8 << 10
	// These limit the output that an error quotes.
	tailLines = 20
	tailBytes = 2 << 10
	tailLine  = 400
)

// log copies lines to all callers that wait for one build.
type log struct {
	mu    sync.Mutex
	sinks []*sink
}

// sink is the log of one request. Each has its own limit, because requests join a build at different
// times.
type sink struct {
	w    io.Writer // nil after an error, or at the limit
	left int       // bytes
}

func newLog() *log { return &log{} }

func newSink(w io.Writer) *sink { return &sink{w: w, left: maxLog} }

func (s *sink) writeLine(line string) {
	if s.w == nil {
		return
	}

	s.left -= len(line) + 1
	isFull := s.left < 0
	if isFull {
		line = fmt.Sprintf("the log exceeds %d MiB: the rest is omitted", maxLog>>20)
	}

	if _, err := io.WriteString(s.w, line+"\n"); err != nil || isFull {
		s.w = nil
	}
}

func (l *log) addSink(s *sink) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sinks = append(l.sinks, s)
}

func (l *log) removeSink(s *sink) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.sinks, s); i >= 0 {
		l.sinks = slices.Delete(l.sinks, i, i+1)
	}
}

func (l *log) writeLine(line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.sinks {
		s.writeLine(line)
	}
}

// logStatus writes a message from Blixard to all sinks.
func (l *log) logStatus(format string, args ...any) {
	l.writeLine("blixard: " + fmt.Sprintf(format, args...))
}

// stderrTail receives a process's stderr, forwards it line by line, and keeps the last lines for errors.
type stderrTail struct {
	log     *log     // may be nil
	part    []byte   // the current line
	dropped bool     // the current line exceeds maxLine
	last    []string // at most tailLines lines that are not empty
}

func (t *stderrTail) Write(p []byte) (int, error) {
	for line := range bytes.Lines(p) {
		text, isComplete := bytes.CutSuffix(line, []byte("\n"))
		t.appendToLine(text)
		if isComplete {
			t.endLine()
		}
	}
	return len(p), nil
}

func (t *stderrTail) appendToLine(p []byte) {
	if remaining := maxLine - len(t.part); len(p) > remaining {
		p = p[:max(remaining, 0)]
		t.dropped = true
	}
	t.part = append(t.part, p...)
}

// endLine forwards and records the current line.
func (t *stderrTail) endLine() {
	line := sanitizeLine(t.part)
	if t.dropped {
		line += " ..."
	}
	t.part = t.part[:0]
	t.dropped = false
	if eval.IsNoise(line) {
		return
	}

	if t.log != nil {
		t.log.writeLine(line)
	}
	t.remember(line)
}

// remember adds a line to the last lines.
func (t *stderrTail) remember(line string) {
	if strings.TrimSpace(line) == "" {
		return
	}
	if len(line) > tailLine {
		line = strings.ToValidUTF8(line[:tailLine], "") + " ..."
	}

	t.last = append(t.last, line)
	if len(t.last) > tailLines {
		t.last = t.last[1:]
	}
}

// close flushes a last line that has no newline.
func (t *stderrTail) close() {
	if len(t.part) > 0 {
		t.endLine()
	}
}

// lastError returns the last "error:" line of Nix, or a heading for the output.
func (t *stderrTail) lastError() string { return eval.Cause(t.last, "its output") }

// lastLines returns the last lines that fit in tailBytes.
func (t *stderrTail) lastLines() string {
	size := 0
	for i, line := range slices.Backward(t.last) {
		size += len(line) + 1
		if size > tailBytes {
			return strings.Join(t.last[i+1:], "\n")
		}
	}
	return strings.Join(t.last, "\n")
}

// containsAny reports whether one of the last lines contains one of the lower-case phrases.
func (t *stderrTail) containsAny(phrases ...string) bool {
	for _, line := range t.last {
		line = strings.ToLower(line)
		for _, phrase := range phrases {
			if strings.Contains(line, phrase) {
				return true
			}
		}
	}
	return false
}

// sanitizeLine returns a line as valid UTF-8, without escape sequences and control characters.
func sanitizeLine(line []byte) string {
	// Keep only the final state of a progress bar.
	if i := bytes.LastIndexByte(bytes.TrimRight(line, "\r"), '\r'); i >= 0 {
		line = line[i+1:]
	}

	var clean strings.Builder
	for len(line) > 0 {
		if size := escapeLen(line); size > 0 {
			line = line[size:]
			continue
		}

		char, size := utf8.DecodeRune(line)
		if char == '\t' || !unicode.IsControl(char) {
			clean.WriteRune(char) // invalid UTF-8 becomes U+FFFD
		}
		line = line[size:]
	}
	return strings.TrimRight(clean.String(), " ")
}

// escapeLen returns the length of the ECMA-48 escape sequence at the beginning of text, or 0. A sequence without an
// end includes the rest of text.
func escapeLen(text []byte) int {
	const (
		escape     = 0x1b
		bell       = 0x07
		terminator = "\x1b\\"
	)
	if text[0] != escape {
		return 0
	}
	if len(text) < 2 {
		return 1
	}

	switch text[1] {
	case '[': // a control sequence, such as a colour
		for i := 2; i < len(text); i++ {
			if isFinalByte := text[i] >= '@' && text[i] <= '~'; isFinalByte {
				return i + 1
			}
		}
		return len(text)
	case ']': // an operating system command, such as a link
		for i := 2; i < len(text); i++ {
			if text[i] == bell {
				return i + 1
			}
			if bytes.HasPrefix(text[i:], []byte(terminator)) {
				return i + len(terminator)
			}
		}
		return len(text)
	}
	return 2
}
