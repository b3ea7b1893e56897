package hostapi_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/nixflake/eval"
	"github.com/blixard/blixard/nixflake/nixstore"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestClosureIsCopiedFromPeer(t *testing.T) {
	content := make([]byte, 3<<20)
	for i := range content {
		content[i] = byte(rand.Uint32())
	}
	at := func(name string) string { return strings.Replace(rpctest.StorePath, "microvm-run", name, 1) }
	gone := make(chan struct{})
	a := &rpctest.Node{Closures: rpctest.Closures{
		at("whole"):  func(_ context.Context, w io.Writer) error { _, err := io.Copy(w, bytes.NewReader(content)); return err },
		at("empty"):  func(context.Context, io.Writer) error { return nil },
		at("broken"): func(context.Context, io.Writer) error { return errors.New("nix-store says no") },
		at("half"): func(_ context.Context, w io.Writer) error {
			w.Write(content[:70_000])
			return errors.New("disk gone")
		},
		at("endless"): func(ctx context.Context, w io.Writer) error {
			defer close(gone)
			for ctx.Err() == nil {
				if _, err := w.Write(content); err != nil {
					return err
				}
			}
			return ctx.Err()
		},
	}}
	b := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	read := func(n *rpctest.Node, path string) ([]byte, error) {
		r, err := b.Server.Hosts.OpenClosure(t.Context(), n.Address, path, nil)
		if err != nil {
			return nil, err
		}
		defer r.Close()
		return io.ReadAll(r)
	}
	if got, err := read(a, at("whole")); err != nil || !bytes.Equal(got, content) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
	if got, err := read(a, at("empty")); err != nil || len(got) != 0 {
		t.Errorf("nothing: %q, %v", got, err)
	}
	if got, err := read(a, at("half")); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "disk gone") {
		t.Errorf("broken off: %d bytes, %v", len(got), err)
	}
	for path, want := range map[string]string{
		at("broken"):  "nix-store says no",
		"/etc/passwd": "not a path in a Nix store", at("a/../b"): "not a path in a Nix store", "/nix/../" + rpctest.StorePath[1:]: "not a path in a Nix store",
		rpctest.StorePath + "\n": "not a path in a Nix store", at("x;y"): "not a path in a Nix store", strings.ToUpper(rpctest.StorePath): "not a path in a Nix store",
	} {
		if _, err := read(a, path); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", path, err)
		}
	}
	// A missing path has its own error, because another host may have it.
	for _, n := range []*rpctest.Node{a, b} {
		if _, err := read(n, at("absent")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: %v", n.Name, err)
		}
	}
	// Closing the reader cancels the export.
	r, err := b.Server.Hosts.OpenClosure(t.Context(), a.Address, at("endless"), nil)
	if err != nil {
		t.Fatal(err)
	}
	io.ReadFull(r, make([]byte, 100_000))
	r.Close()
	select {
	case <-gone:
	case <-time.After(time.Minute):
		t.Error("the export continues")
	}
}

// The server validates the path itself, because it can't rely on its clients.
func TestClosurePathIsChecked(t *testing.T) {
	for path, ok := range map[string]bool{
		rpctest.StorePath: true, "/tmp/a.b/x_+1" + strings.TrimPrefix(rpctest.StorePath, "/nix/store"): true,
		"": false, "/": false, strings.TrimPrefix(rpctest.StorePath, "/nix/store"): false, "nix" + rpctest.StorePath: false, "/.." + rpctest.StorePath: false,
		"/nix/-e" + rpctest.StorePath: false, "/nix/.x" + rpctest.StorePath: false, "//nix" + rpctest.StorePath: false, rpctest.StorePath + "/bin": false, rpctest.StorePath + " --all": false, "-" + rpctest.StorePath: false,
		strings.Replace(rpctest.StorePath, "0123", "e123", 1): false, strings.Repeat("/nix", 300) + rpctest.StorePath: false,
	} {
		if err := nixstore.CheckPaths(path); (err == nil) != ok {
			t.Errorf("%q: %v", path, err)
		}
	}
}

// Heartbeats keep a slow export alive, and a host without them times out.
func TestClosureTimesOutOnlyWithoutHeartbeats(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for the silence to be long enough")
	}
	n := &rpctest.Node{Closures: rpctest.Closures{rpctest.StorePath: func(ctx context.Context, w io.Writer) error {
		select {
		case <-time.After(hostapi.IdleTimeout + 2*time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
		io.WriteString(w, "late")
		return nil
	}}}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	silent, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { silent.Close() })
	t.Run("slow", func(t *testing.T) {
		t.Parallel()
		r, err := n.Server.Hosts.OpenClosure(t.Context(), n.Address, rpctest.StorePath, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if got, err := io.ReadAll(r); string(got) != "late" || err != nil {
			t.Errorf("%q, %v", got, err)
		}
	})
	t.Run("silent", func(t *testing.T) {
		t.Parallel()
		if _, err := n.Server.Hosts.OpenClosure(t.Context(), silent.Addr().String(), rpctest.StorePath, nil); err == nil || !strings.Contains(err.Error(), "received no data for") {
			t.Error(err)
		}
	})
}

func TestEvaluateFlakeOnAnotherHost(t *testing.T) {
	summary := &blixardv1.FlakeSummary{Project: "shop"}
	web := func(sourceNode string) *blixardv1.FlakeVM {
		flake := &blixardv1.Flake{Derivation: "/nix/store/web.drv", SourceNode: sourceNode}
		return &blixardv1.FlakeVM{Name: "web", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}}
	}
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true, Flakes: func(req *blixardv1.EvaluateFlakeRequest) (*eval.Result, error) {
		if req.Attributes["web"] == "broken" {
			return nil, errors.New("syntax error \xff")
		}
		return &eval.Result{Summary: summary, VMs: []*blixardv1.FlakeVM{web("")}}, nil
	}}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)
	evaluate := func(attribute string) ([]*blixardv1.EvaluateFlakeResponse, error) {
		req := &blixardv1.EvaluateFlakeRequest{Ref: "github:a/b", Attributes: map[string]string{"web": attribute}}
		return server.Server.Hosts.EvaluateFlake(t.Context(), w.State.Node(host.ID), req, func(string) {})
	}
	want := []*blixardv1.EvaluateFlakeResponse{{Summary: summary}, {Vm: web(host.Name)}}
	equal := func(a, b *blixardv1.EvaluateFlakeResponse) bool { return proto.Equal(a, b) }
	if got, err := evaluate("web"); err != nil || !slices.EqualFunc(got, want, equal) {
		t.Errorf("%v, %v", got, err)
	}
	if _, err := evaluate("broken"); apierr.Code(err) != logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION || !strings.HasPrefix(err.Error(), "syntax error ?; correct") {
		t.Errorf("a broken flake: %v", err)
	}
	host.Server.Close()
	if _, err := evaluate("web"); apierr.Code(err) != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Errorf("an unreachable host: %v", err)
	}
}
