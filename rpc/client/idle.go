package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"
)

// errNoResponse reports that a server accepted the connection but sent no response.
var errNoResponse = errors.New("the server accepts connections but does not answer")

// watched is a response body with an idle timeout.
type watched struct {
	io.ReadCloser
	idleTimeout time.Duration
	timer       *time.Timer
	cancel      context.CancelFunc
	server      string
	mu          sync.Mutex
	timedOut    bool
}

// setIdleTimeout makes the body of a response fail when a Read gets no data for timeout. cancel ends the request.
func setIdleTimeout(resp *http.Response, server string, timeout time.Duration, cancel context.CancelFunc) {
	w := &watched{ReadCloser: resp.Body, idleTimeout: timeout, cancel: cancel, server: server}
	w.timer = time.AfterFunc(timeout, func() {
		w.mu.Lock()
		w.timedOut = true
		w.mu.Unlock()
		cancel()
	})
	resp.Body = w
}

func (w *watched) Read(b []byte) (int, error) {
	w.timer.Reset(w.idleTimeout)
	defer w.timer.Stop() // a slow caller is not a silent server
	n, err := w.ReadCloser.Read(b)

	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil && w.timedOut {
		err = connect.NewError(connect.CodeUnavailable, fmt.Errorf("%s has not responded for %s: it may be stopped or disconnected", w.server, w.idleTimeout))
	}
	return n, err
}

func (w *watched) Close() error {
	w.timer.Stop()
	w.cancel()
	return w.ReadCloser.Close()
}
