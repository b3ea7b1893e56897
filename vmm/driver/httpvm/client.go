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

// Call sends a request with body as JSON, and decodes the response into result. Both may be nil. If the hypervisor
// rejects the request, the error wraps an *Error.
func (c Client) Call(ctx context.Context, method, path string, body, result any) error {
	request, err := newRequest(ctx, method, path, body)
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	response, err := c.roundTrip(request)
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}

	if result == nil {
		return nil
	}
	if err := json.Unmarshal(response, result); err != nil {
		return fmt.Errorf("%s %s: invalid response: %w", method, path, err)
	}
	return nil
}

func newRequest(ctx context.Context, method, path string, body any) (*http.Request, error) {
	var content io.Reader
	if body != nil {
		encoded, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(encoded)
	}

	request, err := http.NewRequestWithContext(ctx, method, "http://localhost"+path, content)
	if err != nil {
		return nil, err
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	request.Header.Set("Accept", "application/json")
	return request, nil
}

// roundTrip sends a request on a new connection, and returns the body of a successful response.
func (c Client) roundTrip(request *http.Request) ([]byte, error) {
	transport := &http.Transport{DisableKeepAlives: true, DisableCompression: true, DialContext: c.dial}
	defer transport.CloseIdleConnections()

	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	// An error status is reported even if its body is incomplete.
	body, readErr := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	if response.StatusCode < 200 || response.StatusCode > 299 {
		return nil, &Error{Status: response.StatusCode, Message: driver.Excerpt(parseErrorBody(body))}
	}
	return body, readErr
}

func (c Client) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	conn, err := driver.DialHypervisor(ctx, c.Socket)
	if err != nil {
		return nil, err // avoids a non-nil Conn that holds a nil pointer
	}
	return conn, nil
}

// parseErrorBody returns the message of an error response: Firecracker's fault_message, or
// cloud-hypervisor's list of causes, outermost first.
func parseErrorBody(body []byte) string {
	var fault struct {
		Message string `json:"fault_message"`
	}
	if err := json.Unmarshal(body, &fault); err == nil && fault.Message != "" {
		return fault.Message
	}

	var causes []string
	if err := json.Unmarshal(body, &causes); err == nil && len(causes) > 0 {
		return strings.Join(causes, ": ")
	}

	return string(body)
}

// IsNotListening reports whether err means that the hypervisor has not opened its socket yet, or has
// exited.
func IsNotListening(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT)
}
