package restic

import (
	"bytes"
	"encoding/json"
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

func (m *messages) endLine() {
	text := string(m.partial)
	var fatal struct{ Message string } // the form of newer versions with --json
	if json.Unmarshal(m.partial, &fatal) == nil && fatal.Message != "" {
		text = fatal.Message
	}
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

	// A backup succeeds although its lock can't be removed.
	if strings.HasPrefix(line, "Remove(<lock/") {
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
