package gate

import (
	"bytes"
	"context"
	"log"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"
)

// ErrorLog returns the logger for the node's http.Server. The panic of a handler is an error. A
// rejected certificate is a warning, because its owner sees only that the connection ended. The rest
// is for debugging.
func (g *Gate) ErrorLog() *log.Logger { return log.New(errorLog{g}, "", 0) }

type errorLog struct{ gate *Gate }

// handshakeError matches the line of net/http for a failed handshake. The groups are the client's address and the reason.
var handshakeError = regexp.MustCompile(`^http: TLS handshake error from (\S+): (.*\b(?:tls|x509): .*)$`)

func (l errorLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	if match := handshakeError.FindStringSubmatch(text); match != nil {
		host, _, _ := net.SplitHostPort(match[1])
		reason := match[2]
		if l.gate.warnings.allow(host + " " + reason) {
			l.gate.log.Warn("rejected a TLS connection", "from", host, "reason", reason)
		}
		return len(line), nil
	}

	level := slog.LevelDebug
	if bytes.HasPrefix(line, []byte("http: panic serving ")) {
		level = slog.LevelError
	}
	l.gate.log.Log(context.Background(), level, text)
	return len(line), nil
}

const (
	// warnInterval is the minimum time between warnings with the same address and reason.
	warnInterval = time.Minute
	// maxWarnings bounds the memory that strangers can fill with different warnings.
	maxWarnings = 1000
	// maxClientText is the number of bytes that Truncate keeps.
	maxClientText = 1000
)

// throttle limits how often the same warning is logged.
type throttle struct {
	mu   sync.Mutex
	last map[string]time.Time // by address and reason
}

// allow reports whether a warning may be logged now, and if so records that.
func (t *throttle) allow(warning string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if time.Since(t.last[warning]) < warnInterval {
		return false
	}

	if t.last == nil || len(t.last) > maxWarnings {
		t.last = map[string]time.Time{}
	}
	t.last[warning] = time.Now()
	return true
}

// Truncate cuts a string that a client controls to 1000 bytes, and marks the cut with "...".
func Truncate(s string) string {
	if len(s) > maxClientText {
		return strings.ToValidUTF8(s[:maxClientText], "") + "..."
	}
	return s
}
