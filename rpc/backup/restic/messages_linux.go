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
	// maxHopelessRetries of one request end a command early, because restic repeats each request for up to 15 minutes.
	maxHopelessRetries = 3
)

// messages collects the last lines of restic's standard error. They may quote the target, which is not trusted.
//
// The announcement of a retry is only a warning, and restic 0.14 prints nothing when the retry succeeds. So these
// lines are kept apart from those in which restic gives up.
type messages struct {
	// redact removes the credentials.
	redact *strings.Replacer
	// stop ends the command.
	stop func(cause error)
	// isLocal means that the repository is a directory, so that no download can be cut.
	isLocal bool

	lines, retries []string
	partial        []byte
	// hopelessRetries has a count for each request.
	hopelessRetries map[string]int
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
	switch {
	case isRetry:
		_, reason, _ := strings.Cut(retry, ": ")
		line = request + ": " + reason
		m.retries = appendMessage(m.retries, line)
		m.countRetry(request, line)
	case strings.Contains(line, wrongSize): // the errors of all files in the pack would displace this line
		m.stop(Damagedf("%s", line))
	case !strings.Contains(line, " operation successful after "):
		m.lines = appendMessage(m.lines, line)
	}
}

func appendMessage(lines []string, line string) []string {
	return append(lines[max(0, len(lines)+1-maxMessages):], line)
}

// countRetry stops the command when the retries of a request can't succeed.
func (m *messages) countRetry(request, line string) {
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
	mayBeOutage := failure.Cause == ErrUnreachable || (failure.Cause == errShortRead && !m.isLocal)
	if mayBeOutage && !strings.Contains(line, "(<config/") {
		return
	}

	m.hopelessRetries[request]++
	if m.hopelessRetries[request] == maxHopelessRetries {
		m.stop(failure)
	}
}

// failure returns the error of a command that has ended with exit.
func (m *messages) failure(exit error) *Error {
	if failure := diagnose(m.lines...); failure != nil {
		return failure
	}

	// Some commands give up without a reason. The retries may have it, but they may also have succeeded.
	if failure := diagnose(m.retries...); failure != nil && failure.Cause != ErrDamaged && failure.Cause != errShortRead {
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
