package rpctest

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// LogBuffer collects the log of a node.
type LogBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *LogBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

// AwaitRequests returns the n log lines of a procedure. A line may be written after the client has
// its response.
func (l *LogBuffer) AwaitRequests(t *testing.T, procedure string, n int) (all []map[string]any) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); len(all) < n && time.Now().Before(end); time.Sleep(time.Millisecond) {
		all = nil
		l.mu.Lock()
		text := l.b.String()
		l.mu.Unlock()
		for line := range strings.Lines(text) {
			m := map[string]any{}
			if err := json.Unmarshal([]byte(line), &m); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			if m["msg"] == "request" && m["procedure"] == procedure {
				all = append(all, m)
			}
		}
	}
	if len(all) != n {
		t.Fatalf("%s is in the log %d times, want %d: %v", procedure, len(all), n, all)
	}
	return all
}

// AwaitLine waits for a line with all of these parts.
func (l *LogBuffer) AwaitLine(t *testing.T, parts ...string) {
	t.Helper()
	text := ""
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		l.mu.Lock()
		text = l.b.String()
		l.mu.Unlock()
		for line := range strings.Lines(text) {
			if !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) }) {
				return
			}
		}
	}
	t.Errorf("no line has %q:\n%s", parts, text)
}

func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}
