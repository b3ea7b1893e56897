package restic

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"os"
	"strings"
	"unicode"
)

const (
	maxMessages     = 50
	maxMessageBytes = 500
	maxLineBytes    = 64 << 10
	// maxHopelessRetries ends a command early, because restic repeats each request for up to 15 minutes.
	maxHopelessRetries = 3
)

// messages collects the last lines of restic's standard error. They may quote the target, which is not trusted.
type messages struct {
	// redact removes the credentials.
	redact *strings.Replacer
	// stop ends the command.
	stop func(cause error)

	lines           []string
	partial         []byte
	hopelessRetries int
}

func (m *messages) Write(data []byte) (int, error) {
	for part := range bytes.Lines(data) {
		if len(m.partial) < maxLineBytes {
			m.partial = append(m.partial, part...)
		}
		if bytes.HasSuffix(part, []byte("\n")) {
			m.endLine()
		}
	}
	return len(data), nil
}

// takeFile adds the lines of a file if it exists, and removes it. The lines only explain a failure, so errors are ignored.
func (m *messages) takeFile(path string) {
	if file, err := os.Open(path); err == nil {
		defer file.Close()
		_, _ = io.CopyN(m, file, maxLineBytes)
		_ = os.Remove(path)
	}
}

func (m *messages) endLine() {
	// With --json, newer versions print their errors in one of these forms. Other lines leave the fields empty.
	var wrapped struct {
		Message string
		Error   struct{ Message string }
	}
	_ = json.Unmarshal(m.partial, &wrapped)
	text := cmp.Or(wrapped.Message, wrapped.Error.Message, string(m.partial))
	m.partial = nil

	for line := range strings.Lines(m.redact.Replace(text)) {
		if !isStackFrame(line) {
			m.add(line)
		}
	}
}

// isStackFrame reports whether a line belongs to the stack trace that restic prints after some errors.
func isStackFrame(line string) bool {
	return strings.HasPrefix(line, "\t") || !strings.Contains(strings.TrimSpace(line), " ")
}

func (m *messages) add(line string) {
	line = line[:min(len(line), maxMessageBytes)]
	isSeparator := func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }
	line = strings.Join(strings.FieldsFunc(strings.ToValidUTF8(line, "?"), isSeparator), " ")
	line = strings.TrimPrefix(line, "Fatal: ")

	request, retry, isRetry := strings.Cut(line, " returned error, retrying after ")
	if isRetry {
		_, reason, _ := strings.Cut(retry, ": ")
		line = request + ": " + reason
		m.countRetry(line)
	}

	m.lines = append(m.lines, line)
	if len(m.lines) > maxMessages {
		m.lines = m.lines[1:]
	}
}

// countRetry stops the command when its retries can't succeed.
func (m *messages) countRetry(line string) {
	failure := diagnose(line)
	if failure == nil {
		return
	}

	// A command succeeds although it can't remove its lock, or read that of another process. A listing continues after a
	// damaged snapshot.
	if strings.HasPrefix(line, "Remove(<lock/") || strings.HasPrefix(line, "Load(<lock/") || strings.HasPrefix(line, "Load(<snapshot/") {
		return
	}

	// Work that has begun may outlast an outage. The file config is the first that restic reads.
	if failure.Cause == ErrUnreachable && !strings.Contains(line, "(<config/") {
		return
	}

	m.hopelessRetries++
	if m.hopelessRetries == maxHopelessRetries {
		m.stop(failure)
	}
}

// failure returns the error of a command that has ended with exit.
func (m *messages) failure(exit error) *Error {
	if failure := diagnose(m.lines...); failure != nil {
		return failure
	}
	if len(m.lines) == 0 {
		return &Error{Cause: ErrFailed, Detail: exit.Error()}
	}

	const shownLines = 3
	last := m.lines[max(0, len(m.lines)-shownLines):]
	return &Error{Cause: ErrFailed, Detail: strings.Join(last, "; ")}
}

func (m *messages) contains(text string) bool {
	return strings.Contains(strings.Join(m.lines, "\n"), text)
}
