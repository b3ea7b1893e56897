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

var handshakeError = regexp.MustCompile(`^http: TLS handshake error from (\S+): (.*\b(?:tls|x509): .*)$`)

func (l errorLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	if m := handshakeError.FindStringSubmatch(text); m != nil {
		host, _, _ := net.SplitHostPort(m[1])
		if l.gate.warnings.allow(host + " " + m[2]) {
			l.gate.log.Warn("rejected a TLS connection", "from", host, "reason", m[2])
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

// warnInterval is the minimum time between warnings with the same address and reason.
const warnInterval = time.Minute

// throttle limits how often the same warning is logged.
type throttle struct {
	mu   sync.Mutex
	last map[string]time.Time // by address and reason
}

func (t *throttle) allow(warning string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.last[warning]) < warnInterval {
		return false
	}
	if t.last == nil || len(t.last) > 1000 {
		t.last = map[string]time.Time{}
	}
	t.last[warning] = time.Now()
	return true
}

// Truncate limits the length of a string that a client controls.
func Truncate(s string) string {
	if len(s) > 1000 {
		return strings.ToValidUTF8(s[:1000], "") + "..."
	}
	return s
}
