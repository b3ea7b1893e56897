package backuptest

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Line is a proxy in front of a REST server. Its settings may change at any time.
type Line struct {
	Target
	// Latency is added to each request, in nanoseconds.
	Latency atomic.Int64
	// BytesPerSecond limits all answers together; 0: no limit.
	BytesPerSecond atomic.Int64
	// Requests counts all requests, and DataRequests those that read a pack. SentBytes counts the bodies of the answers.
	Requests, DataRequests, SentBytes atomic.Int64

	mu sync.Mutex
	// busyUntil is when the line has carried all bytes so far.
	busyUntil time.Time
}

// RESTBehindLine starts rclone's server for restic, behind a Line without latency.
func RESTBehindLine(t testing.TB) *Line {
	t.Helper()
	credentials := newCredentials(t)
	if _, err := exec.LookPath("rclone"); err != nil {
		t.Skip("rclone is not installed: run scripts/test-slow")
	}
	port := freePorts(t, 1)[0]
	address := "127.0.0.1:" + port
	serve(t, port, "rclone", "serve", "restic", "--addr", address, t.TempDir())

	line := &Line{}
	server := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	server.ErrorLog = log.New(io.Discard, "", 0) // tests interrupt restic on purpose
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		line.Requests.Add(1)
		if r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, "/data/") {
			line.DataRequests.Add(1)
		}
		time.Sleep(time.Duration(line.Latency.Load()))
		server.ServeHTTP(lineWriter{w, line}, r)
	}))
	t.Cleanup(proxy.Close)

	line.Target = Target{Location: "rest:" + proxy.URL + "/", Credentials: credentials}
	return line
}

// carry waits until the line has had the time for some more bytes.
func (l *Line) carry(bytes int) {
	l.SentBytes.Add(int64(bytes))
	rate := l.BytesPerSecond.Load()
	if rate == 0 {
		return
	}

	// A short burst makes up for sleeps that last too long.
	const burst = 10 * time.Millisecond
	l.mu.Lock()
	if earliest := time.Now().Add(-burst); l.busyUntil.Before(earliest) {
		l.busyUntil = earliest
	}
	l.busyUntil = l.busyUntil.Add(time.Duration(int64(bytes) * int64(time.Second) / rate))
	wait := time.Until(l.busyUntil)
	l.mu.Unlock()
	time.Sleep(wait)
}

type lineWriter struct {
	http.ResponseWriter
	line *Line
}

func (w lineWriter) Write(data []byte) (int, error) {
	w.line.carry(len(data))
	return w.ResponseWriter.Write(data)
}
