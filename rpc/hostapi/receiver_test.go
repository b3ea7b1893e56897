package hostapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// pipeHost responds to a call with what the test writes.
type pipeHost struct{ body *io.PipeReader }

func (h pipeHost) Do(r *http.Request) (*http.Response, error) {
	context.AfterFunc(r.Context(), func() { h.body.Close() })
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {r.Header.Get("Content-Type")}}, Body: h.body}, nil
}

func TestDownloadWaitsForSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		body, host := io.Pipe()
		go func() {
			for _, m := range []*hostv1.Chunk{{Data: []byte("ab"), Position: "2"}, {}, {Data: []byte("c"), Position: "3"}} {
				host.Write(append([]byte{0, 0, 0, 0, byte(proto.Size(m))}, logv1.Encode(m)...))
			}
		}()
		service := hostv1connect.NewHostServiceClient(pipeHost{body}, "http://host")
		d, err := openDownload(t.Context(), service.ReadLog, &hostv1.ReadLogRequest{}, cause)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		for _, position := range []string{"", "2", "3"} {
			time.Sleep(2 * idleTimeout)
			if _, err := d.Read(make([]byte, 1)); err != nil || d.Position() != position {
				t.Fatalf("a busy reader is at %q, want %q: %v", d.Position(), position, err)
			}
		}
		if _, err := d.Read(make([]byte, 1)); !errors.Is(err, errIdle) {
			t.Errorf("a host that sends nothing: %v", err)
		}
	})
}
