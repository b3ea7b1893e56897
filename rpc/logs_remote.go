package rpc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/peer"
)

// Logs travel between nodes as frames. An empty frame is a heartbeat. The first byte of any
// other frame is its kind.
const (
	logsPath = "/blixard.internal/v1/logs"

	logsData = 0
	logsEnd  = 1 // the rest is the error; nothing if the log is complete
	// logsWithPosition is sent to clients that pass a position. The frame has a length byte, the
	// position after the data, and the data.
	logsWithPosition = 2

	logsBeat        = 3 * time.Second
	logsIdleTimeout = 12 * time.Second
)

// serveLogs streams a log of this host to another node.
func (s *Server) serveLogs(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	tail, err := strconv.ParseUint(q.Get("tail"), 10, 64)
	if err != nil {
		http.Error(w, "tail is not a number", http.StatusBadRequest)
		return
	}
	c, err := s.openLogs(r.Context(), LogQuery{UID: q.Get("uid"), Build: q.Get("build") == "true", Follow: q.Get("follow") == "true", Tail: tail, Position: q.Get("position")})
	if errors.Is(err, fs.ErrNotExist) {
		http.Error(w, "this host does not have the log", http.StatusNotFound)
		return
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	flush := http.NewResponseController(w)
	write := func(payload ...byte) error {
		if _, err := w.Write(peer.AppendFrame(nil, payload)); err != nil {
			return err
		}
		return flush.Flush()
	}
	if write() != nil {
		c.Close()
		return
	}
	err = s.pumpStream(r.Context(), c, func(b []byte, position string) error {
		if !q.Has("position") || len(position) > math.MaxUint8 {
			return write(append([]byte{logsData}, b...)...)
		}
		return write(slices.Concat([]byte{logsWithPosition, byte(len(position))}, []byte(position), b)...)
	}, func() error { return write() })
	end := []byte{logsEnd}
	if err != nil {
		end = append(end, err.Error()...)
	}
	write(end...)
}

// remoteLogs reads a log of another host.
func (s *Server) remoteLogs(ctx context.Context, host *logv1.Node, q LogQuery) (Log, error) {
	ctx, cancel := context.WithCancel(ctx)
	r := &remoteLogs{host: host, cancel: cancel, watchdog: time.AfterFunc(logsIdleTimeout, cancel)}
	u := url.URL{Scheme: s.cfg.TLS.Scheme(), Host: host.Address, Path: logsPath, RawQuery: url.Values{
		"uid": {q.UID}, "build": {strconv.FormatBool(q.Build)}, "follow": {strconv.FormatBool(q.Follow)}, "tail": {strconv.FormatUint(q.Tail, 10)},
		"position": {q.Position},
	}.Encode()}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		r.Close()
		return nil, err
	}
	resp, err := s.nodeClient.Do(req)
	if err != nil {
		r.Close()
		return nil, r.unreachableError(err)
	}
	r.body = resp.Body
	r.frames = bufio.NewReader(resp.Body)
	if resp.StatusCode == http.StatusOK {
		return r, nil
	}
	defer r.Close()
	if resp.StatusCode == http.StatusNotFound {
		return nil, fs.ErrNotExist
	}
	why, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
	if resp.StatusCode == http.StatusServiceUnavailable {
		return nil, errNoTicket()
	}
	return nil, fmt.Errorf("the host %s (%s) can't show the log: %s (%s)", host.Name, host.Address, bytes.TrimSpace(why), resp.Status)
}

type remoteLogs struct {
	host     *logv1.Node
	cancel   context.CancelFunc
	watchdog *time.Timer
	body     io.Closer
	frames   *bufio.Reader
	buf      bytes.Buffer
	rest     []byte
	after    string // the position after rest
	position string
}

func (r *remoteLogs) Read(b []byte) (int, error) {
	defer r.watchdog.Stop() // Time between reads is not silence.
	for len(r.rest) == 0 {
		r.watchdog.Reset(logsIdleTimeout)
		if err := peer.ReadFrame(r.frames, &r.buf, peer.Chunk); err != nil {
			return 0, r.unreachableError(err)
		}
		frame := r.buf.Bytes()
		switch {
		case len(frame) == 0:
		case frame[0] == logsData:
			r.rest = frame[1:]
		case frame[0] == logsWithPosition && len(frame) > 1 && len(frame) >= 2+int(frame[1]):
			r.after, r.rest = string(frame[2:2+int(frame[1])]), frame[2+int(frame[1]):]
		case len(frame) == 1:
			return 0, io.EOF
		default:
			return 0, r.unreachableError(errors.New(string(frame[1:])))
		}
	}
	n := copy(b, r.rest)
	if r.rest = r.rest[n:]; len(r.rest) == 0 {
		r.position = r.after
	}
	return n, nil
}

func (r *remoteLogs) Position() string { return r.position }

func (r *remoteLogs) Close() error {
	r.watchdog.Stop()
	r.cancel()
	if r.body != nil {
		return r.body.Close()
	}
	return nil
}

func (r *remoteLogs) unreachableError(err error) error {
	if errors.Is(err, context.Canceled) {
		err = fmt.Errorf("received no data for %s", logsIdleTimeout)
	}
	var u *url.Error
	if errors.As(err, &u) {
		err = u.Err // the internal URL means nothing to users
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "",
		fmt.Sprintf("the log is on the host %s (%s), which does not respond: %v", r.host.Name, r.host.Address, err),
		"see 'blixard node get "+r.host.Name+"'; repeat the command when the VM has moved")
}
