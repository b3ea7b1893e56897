package rpc

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"
)

// complaints writes the messages of net/http to a log. A handler that panicked is an
// error. A refused certificate is a warning: its owner sees only that the connection
// ended. The rest, such as peers that hang up, is for debugging.
type complaints struct {
	log *slog.Logger

	mu     sync.Mutex
	warned map[string]time.Time // by address and reason
}

// warnInterval is the minimum time between warnings with the same address and reason.
const warnInterval = time.Minute

var handshake = regexp.MustCompile(`^http: TLS handshake error from (\S+): (.*\b(?:tls|x509): .*)$`)

func (c *complaints) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	if m := handshake.FindStringSubmatch(text); m != nil {
		host, _, _ := net.SplitHostPort(m[1])
		if c.shouldWarn(host + " " + m[2]) {
			c.log.Warn("rejected a TLS connection", "from", host, "reason", m[2])
		}
		return len(line), nil
	}
	level := slog.LevelDebug
	if bytes.HasPrefix(line, []byte("http: panic serving ")) {
		level = slog.LevelError
	}
	c.log.Log(context.Background(), level, text)
	return len(line), nil
}

func (c *complaints) shouldWarn(what string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.warned[what]) < warnInterval {
		return false
	}
	if c.warned == nil || len(c.warned) > 1000 {
		c.warned = map[string]time.Time{}
	}
	c.warned[what] = time.Now()
	return true
}
