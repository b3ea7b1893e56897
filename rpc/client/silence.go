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

// errSilent is a server that does not even begin to answer.
var errSilent = errors.New("it accepts connections but does not answer")

// watched is the body of an answer that must not be silent for long.
type watched struct {
	io.ReadCloser
	patience time.Duration
	timer    *time.Timer
	cancel   context.CancelFunc
	server   string
	mu       sync.Mutex
	silent   bool
}

func watch(resp *http.Response, server string, patience time.Duration, cancel context.CancelFunc) {
	w := &watched{ReadCloser: resp.Body, patience: patience, cancel: cancel, server: server}
	w.timer = time.AfterFunc(patience, func() {
		w.mu.Lock()
		w.silent = true
		w.mu.Unlock()
		cancel()
	})
	resp.Body = w
}

func (w *watched) Read(b []byte) (int, error) {
	w.timer.Reset(w.patience)
	defer w.timer.Stop() // Time between reads is not silence.
	n, err := w.ReadCloser.Read(b)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil && w.silent {
		err = connect.NewError(connect.CodeUnavailable, fmt.Errorf("%s has not responded for %s: it may be stopped or disconnected", w.server, w.patience))
	}
	return n, err
}

func (w *watched) Close() error {
	w.timer.Stop()
	w.cancel()
	return w.ReadCloser.Close()
}
