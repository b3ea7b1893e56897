package httpvm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"

	"github.com/blixard/blixard/vmm/driver"
)

// Client is an HTTP client for a hypervisor's Unix socket, with one connection per request. The
// hypervisor is not trusted: each call ends with its context, and responses have a size limit.
type Client struct{ Socket string }

// Error is an error response of a hypervisor.
type Error struct {
	Status  int
	Message string
}

func (e *Error) Error() string {
	return fmt.Sprintf("the hypervisor refused the request (%d): %s", e.Status, e.Message)
}

const maxResponse = 1 << 20

// Call sends a JSON request, and decodes the response into result unless that is nil.
func (r Client) Call(ctx context.Context, method, path string, body, result any) error {
	what := method + " " + path
	var in io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return err
		}
		in = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://localhost"+path, in)
	if err != nil {
		return err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	req.Header.Set("Accept", "application/json")
	t := &http.Transport{DisableKeepAlives: true, DisableCompression: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := driver.DialHypervisor(ctx, r.Socket)
		if err != nil {
			return nil, err // avoids a non-nil Conn that holds a nil pointer
		}
		return c, nil
	}}
	defer t.CloseIdleConnections()
	resp, err := t.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	switch {
	case resp.StatusCode < 200 || resp.StatusCode > 299:
		return fmt.Errorf("%s: %w", what, &Error{resp.StatusCode, parseErrorBody(response)})
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	case result == nil:
		return nil
	}
	if err := json.Unmarshal(response, result); err != nil {
		return fmt.Errorf("%s: invalid response: %w", what, err)
	}
	return nil
}

// parseErrorBody returns the message of an error response: Firecracker's fault_message, or
// cloud-hypervisor's list of causes, outermost first.
func parseErrorBody(response []byte) string {
	var fault struct {
		Message string `json:"fault_message"`
	}
	var list []string
	switch {
	case json.Unmarshal(response, &fault) == nil && fault.Message != "":
		return driver.LastLines(fault.Message, 3, 600)
	case json.Unmarshal(response, &list) == nil && len(list) > 0:
		return driver.LastLines(strings.Join(list, ": "), 3, 600)
	}
	return driver.LastLines(string(response), 3, 600)
}

// IsNotListening reports whether err means that the hypervisor has not opened its socket yet, or has
// exited.
func IsNotListening(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT)
}
