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
	// Dir has the files of the repository.
	Dir string
	// Latency is added to each request, in nanoseconds.
	Latency atomic.Int64
	// BytesPerSecond limits all answers together; 0: no limit.
	BytesPerSecond atomic.Int64
	// Stall is how long a download sends nothing before it is cut, in nanoseconds.
	Stall atomic.Int64
	// Cuts counts the downloads that were cut.
	Cuts atomic.Int64
	// Requests counts all requests, and DataRequests those that read a pack. SentBytes counts the bodies of the answers.
	Requests, DataRequests, SentBytes atomic.Int64

	mu sync.Mutex
	// busyUntil is when the line has carried all bytes so far.
	busyUntil time.Time
	// cutPrefix and cutTimes are the arguments of Cut, and downloads counts the downloads of each path since that call.
	cutPrefix string
	cutTimes  int
	downloads map[string]int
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
	line := &Line{Dir: t.TempDir(), downloads: map[string]int{}}
	serve(t, port, "rclone", "serve", "restic", "--cache-objects=false", "--addr", address, line.Dir)

	server := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	server.ErrorLog = log.New(io.Discard, "", 0) // tests interrupt restic on purpose
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		line.Requests.Add(1)
		if r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, "/data/") {
			line.DataRequests.Add(1)
		}
		time.Sleep(time.Duration(line.Latency.Load()))
		server.ServeHTTP(lineWriter{ResponseWriter: w, line: line, isCut: line.cuts(r)}, r)
	}))
	t.Cleanup(proxy.Close)

	line.Target = Target{Location: "rest:" + proxy.URL + "/", Credentials: credentials}
	return line
}

// Cut closes the connection during the next downloads of each file and listing whose path has a prefix, such as /data/.
func (l *Line) Cut(prefix string, times int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cutPrefix = prefix
	l.cutTimes = times
	clear(l.downloads)
}

// cuts counts a request, and reports whether its answer is to be cut.
func (l *Line) cuts(r *http.Request) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Method != http.MethodGet || !strings.HasPrefix(r.URL.Path, l.cutPrefix) {
		return false
	}
	l.downloads[r.URL.Path]++
	return l.downloads[r.URL.Path] <= l.cutTimes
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
	line  *Line
	isCut bool
}

func (w lineWriter) Write(data []byte) (int, error) {
	w.line.carry(len(data))
	if !w.isCut {
		return w.ResponseWriter.Write(data)
	}

	_, _ = w.ResponseWriter.Write(data[:len(data)/2])
	_ = http.NewResponseController(w.ResponseWriter).Flush()
	time.Sleep(time.Duration(w.line.Stall.Load()))
	w.line.Cuts.Add(1)
	panic(http.ErrAbortHandler)
}
