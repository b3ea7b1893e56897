package rpc

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
)

// largestGRPC is the size above which ordinary gRPC clients refuse a message.
const largestGRPC = 4 << 20

func createVM(w *world, name string, arguments ...string) {
	spec := processSpec()
	spec.GetProcess().Argv = append(spec.GetProcess().Argv, arguments...)
	w.applyCommand(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}})
}

func TestWatchAfterListMissesNothing(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	createVM(w, "b")
	createVM(w, "c")
	req := &blixardv1.ListVMsRequest{PageSize: 1}
	first, err := c.API.VM.ListVMs(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	createVM(w, "a") // behind the page that has just been read
	req.PageToken = first.NextPageToken
	last, err := c.API.VM.ListVMs(t.Context(), req)
	if err != nil || last.NextPageToken != "" {
		t.Fatal(last, err)
	}
	steps, _ := followWatch(t, c, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Revision: last.Revision})
	awaitStep(t, steps, hasVM("a"))
}

func TestLargeAnswersArriveInPieces(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	const count = 100
	for i := range count {
		createVM(w, fmt.Sprintf("vm%d", i), strings.Repeat("x", 60_000))
	}
	listed, req := 0, &blixardv1.ListVMsRequest{PageSize: 1000}
	for {
		page, err := c.API.VM.ListVMs(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if size := proto.Size(page); size > largestGRPC {
			t.Errorf("a page has %d bytes", size)
		}
		listed += len(page.Vms)
		if req.PageToken = page.NextPageToken; req.PageToken == "" {
			break
		}
	}
	stream, err := c.API.Watch.Watch(t.Context(), &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	watched := 0
	for stream.Receive() {
		if size := proto.Size(stream.Msg()); size > largestGRPC {
			t.Errorf("a message of the watch has %d bytes", size)
		}
		watched += len(stream.Msg().Vms)
		if stream.Msg().Revision != 0 {
			break
		}
	}
	if listed != count || watched != count {
		t.Errorf("listed %d and watched %d of %d VMs (%v)", listed, watched, count, stream.Err())
	}
}

func TestManyStreamsOnOneConnection(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	h := h2cClient()
	h.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{StrictMaxConcurrentRequests: true} // as a gRPC channel
	watch := blixardv1connect.NewWatchServiceClient(h, "http://"+n.address, connect.WithGRPC())
	for range 300 {
		stream, err := watch.Watch(t.Context(), everything)
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		defer stream.Close()
	}
	vm := blixardv1connect.NewVMServiceClient(h, "http://"+n.address, connect.WithGRPC())
	if _, err := vm.ListVMs(t.Context(), &blixardv1.ListVMsRequest{}); err != nil {
		t.Fatal(err)
	}
}

func TestStreamRefusesUnknownField(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	req := proto.CloneOf(everything)
	req.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	stream, err := c.API.Watch.Watch(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for stream.Receive() && stream.Msg().Revision == 0 {
	}
	if d, _ := apierr.Refused(stream.Err()); d.GetCode() != logv1.ErrorCode_ERROR_CODE_INVALID {
		t.Errorf("a stream with an unknown field: %v", stream.Err())
	}
}

func TestStreamIsNotBufferedByProxies(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	stream, err := dialNodes(t, nil, n).API.Watch.Watch(t.Context(), everything)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if !stream.Receive() || stream.ResponseHeader().Get("X-Accel-Buffering") != "no" {
		t.Errorf("headers %v (%v)", stream.ResponseHeader(), stream.Err())
	}
}
