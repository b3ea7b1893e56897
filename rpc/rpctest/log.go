package rpctest

import (
	"bytes"
	"encoding/json"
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
	deadline := time.Now().Add(10 * time.Second)
	for len(all) < n && time.Now().Before(deadline) {
		all = l.requests(t, procedure)
		time.Sleep(time.Millisecond)
	}

	if len(all) != n {
		t.Fatalf("%s is in the log %d times, want %d: %v", procedure, len(all), n, all)
	}
	return all
}

// requests returns the attributes of each line that the log has for a procedure.
func (l *LogBuffer) requests(t *testing.T, procedure string) []map[string]any {
	t.Helper()
	var found []map[string]any
	for line := range strings.Lines(l.String()) {
		attributes := map[string]any{}
		if err := json.Unmarshal([]byte(line), &attributes); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		if attributes["msg"] == "request" && attributes["procedure"] == procedure {
			found = append(found, attributes)
		}
	}
	return found
}

// AwaitLine waits for a line with all of these parts.
func (l *LogBuffer) AwaitLine(t *testing.T, parts ...string) {
	t.Helper()
	text := ""
	deadline := time.Now().Add(30 * time.Second)
	for time.Now().Before(deadline) {
		text = l.String()
		for line := range strings.Lines(text) {
			if containsAll(line, parts) {
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Errorf("no line has %q:\n%s", parts, text)
}

func containsAll(line string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(line, part) {
			return false
		}
	}
	return true
}

func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}
