package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
)

// forgetful is a server that ends the first stream, and then reports that the later changes are
// compacted.
type forgetful struct {
	blixardv1connect.UnimplementedWatchServiceHandler
	calls atomic.Int32
}

func (f *forgetful) Watch(ctx context.Context, req *blixardv1.WatchRequest, stream *connect.ServerStream[blixardv1.WatchResponse]) error {
	switch f.calls.Add(1) {
	case 1:
		return stream.Send(&blixardv1.WatchResponse{Revision: 5, Vms: []*blixardv1.VM{{Name: "kept", Uid: "1"}, {Name: "deleted", Uid: "2"}}})
	case 2:
		return apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_COMPACTED, "revision", "not all is known", ""))
	}
	if req.Revision != 0 {
		return errors.New("it does not begin again")
	}
	if err := stream.Send(&blixardv1.WatchResponse{Revision: 9, Vms: []*blixardv1.VM{{Name: "kept", Uid: "1"}, {Name: "new", Uid: "3"}}}); err != nil {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

// After a long interruption, a watch starts over, and shows the VMs that were deleted in between.
func TestWatchContinuesAfterForgottenChanges(t *testing.T) {
	t.Parallel()
	_, handler := blixardv1connect.NewWatchServiceHandler(&forgetful{})
	server := httptest.NewServer(handler)
	defer server.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, in := io.Pipe()
	var errs bytes.Buffer
	ended := make(chan int, 1)
	go func() {
		ended <- Run(ctx, []string{"vm", "list", "-w", "--server", server.Listener.Addr().String()}, strings.NewReader(""), in, &errs)
		in.Close()
	}()
	var said []string
	for lines := bufio.NewScanner(out); len(said) < 5 && lines.Scan(); {
		words := strings.Fields(lines.Text())
		said = append(said, words[1])
		if len(said) == 3 && (words[1] != "deleted" || !strings.Contains(lines.Text(), "Gone")) {
			t.Errorf("the third line is %q", lines.Text())
		}
	}
	cancel()
	if want := []string{"kept", "deleted", "deleted", "kept", "new"}; !slices.Equal(said, want) {
		t.Errorf("it shows %q, want %q", said, want)
	}
	<-ended
	if !strings.Contains(errs.String(), "are not shown") {
		t.Errorf("it reports %s", &errs)
	}
}
