package httpvm

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/driver/drivertest"
)

// Each hypervisor's error format is parsed, and a timeout is distinguished from a closed socket.
func TestAPIErrorsAreParsed(t *testing.T) {
	t.Parallel()
	for answer, want := range map[string]string{
		`{"fault_message":"The requested operation is not supported"}`: "The requested operation is not supported",
		`["Error pausing VM","InvalidStateTransition"]`:                "Error pausing VM: InvalidStateTransition",
		"404 nothing": "404 nothing",
	} {
		if got := parseErrorBody([]byte(answer)); got != want {
			t.Errorf("%s: %q", answer, got)
		}
	}
	dir := drivertest.SocketDir(t)
	l, err := net.Listen("unix", filepath.Join(dir, "a"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := (Client{Socket: filepath.Join(dir, "a")}).Call(ctx, "GET", "/", nil, nil); !errors.Is(err, context.DeadlineExceeded) || IsNotListening(err) {
		t.Error(err)
	}
	l.Close()
	if err := (Client{Socket: filepath.Join(dir, "a")}).Call(t.Context(), "GET", "/", nil, nil); !IsNotListening(err) {
		t.Error(err)
	}
}
