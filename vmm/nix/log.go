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

// sink is the log of one order. Each has its own limit, because orders join a build at different
// times.
type sink struct {
	w    io.Writer
	left int
}

func newLog() *log { return &log{} }

func newSink(w io.Writer) *sink { return &sink{w, maxLog} }

func (s *sink) writeLine(line string) {
	if s.w == nil {
		return
	}
	s.left -= len(line) + 1
	if s.left < 0 {
		line = fmt.Sprintf("the log exceeds %d MiB: the rest is omitted", maxLog>>20)
	}
	if _, err := io.WriteString(s.w, line+"\n"); err != nil || s.left < 0 {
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
	for i := range l.sinks {
		if l.sinks[i] == s {
			l.sinks = append(l.sinks[:i:i], l.sinks[i+1:]...)
			return
		}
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
	log     *log // may be nil
	part    []byte
	last    []string
	dropped bool // the current line exceeds maxLine
}

func (v *stderrTail) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		i := bytes.IndexByte(p, '\n')
		if i < 0 {
			v.appendToLine(p)
			break
		}
		v.appendToLine(p[:i])
		v.endLine()
		p = p[i+1:]
	}
	return n, nil
}

func (v *stderrTail) appendToLine(p []byte) {
	if remaining := maxLine - len(v.part); len(p) > remaining {
		p = p[:max(remaining, 0)]
		v.dropped = true
	}
	v.part = append(v.part, p...)
}

// endLine forwards and records the current line.
func (v *stderrTail) endLine() {
	line := sanitizeLine(v.part)
	if v.dropped {
		line += " ..."
	}
	v.part = v.part[:0]
	v.dropped = false
	if v.log != nil {
		v.log.writeLine(line)
	}
	if strings.TrimSpace(line) == "" {
		return
	}
	if len(line) > tailLine {
		line = strings.ToValidUTF8(line[:tailLine], "") + " ..."
	}
	v.last = append(v.last, line)
	if len(v.last) > tailLines {
		v.last = v.last[1:]
	}
}

// close flushes a last line that has no newline.
func (v *stderrTail) close() {
	if len(v.part) > 0 {
		v.endLine()
	}
}

// lastError returns the last "error:" line of Nix, or a heading for the output.
func (v *stderrTail) lastError() string {
	for i, line := range slices.Backward(v.last) {
		switch line = strings.TrimSpace(line); {
		case line == "Failed assertions:": // NixOS lists them below an empty "error:"
			return strings.Join(strings.Fields(strings.Join(v.last[i:], " ")), " ")
		case strings.HasPrefix(line, "error: "):
			return line
		}
	}
	return "its output"
}

// lastLines returns the last lines that fit in tailBytes.
func (v *stderrTail) lastLines() string {
	lines := v.last
	total := 0
	first := len(lines)
	for first > 0 && total+len(lines[first-1])+1 <= tailBytes {
		first--
		total += len(lines[first]) + 1
	}
	return strings.Join(lines[first:], "\n")
}

// containsAny reports whether one of the last lines contains one of the lower-case strings.
func (v *stderrTail) containsAny(words ...string) bool {
	for _, line := range v.last {
		line = strings.ToLower(line)
		for _, w := range words {
			if strings.Contains(line, w) {
				return true
			}
		}
	}
	return false
}

// sanitizeLine returns a line as valid UTF-8, without escape sequences and control characters.
func sanitizeLine(b []byte) string {
	if i := bytes.LastIndexByte(bytes.TrimRight(b, "\r"), '\r'); i >= 0 {
		b = b[i+1:] // keep only the final state of a progress bar
	}
	var s strings.Builder
	for len(b) > 0 {
		if n := escapeLen(b); n > 0 {
			b = b[n:]
			continue
		}
		r, n := utf8.DecodeRune(b)
		if r == '\t' || !unicode.IsControl(r) {
			s.WriteRune(r) // invalid UTF-8 becomes U+FFFD
		}
		b = b[n:]
	}
	return strings.TrimRight(s.String(), " ")
}

// escapeLen returns the length of the escape sequence at the beginning of b, or 0.
func escapeLen(b []byte) int {
	if b[0] != 0x1b {
		return 0
	}
	if len(b) < 2 {
		return 1
	}
	switch b[1] {
	case '[':
		for i := 2; i < len(b); i++ {
			if b[i] >= 0x40 && b[i] <= 0x7e {
				return i + 1
			}
		}
		return len(b)
	case ']':
		for i := 2; i < len(b); i++ {
			if b[i] == 0x07 {
				return i + 1
			}
			if b[i] == 0x1b && i+1 < len(b) && b[i+1] == '\\' {
				return i + 2
			}
		}
		return len(b)
	}
	return 2
}
