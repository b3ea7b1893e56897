package api_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestLogsFromAnyServer(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(b.ID)
	ctx := t.Context()
	c := rpctest.Dial(t, nil, a)
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	read := func(n *rpctest.Node, req *blixardv1.StreamVMLogsRequest) (string, error) {
		stream, err := rpctest.Dial(t, nil, n).API.VM.StreamVMLogs(ctx, req)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		for stream.Receive() {
			out.Write(stream.Msg().Data)
		}
		return out.String(), stream.Err()
	}
	for _, n := range []*rpctest.Node{a, b} {
		if _, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "web"}); connect.CodeOf(err) != connect.CodeFailedPrecondition {
			t.Errorf("%s, no console yet: %v", n.Name, err)
		}
	}
	// A follower waits for the console log, and receives new output.
	stream, err := c.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "web", Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(250*time.Millisecond, func() { b.Logs.Append("hello ") })
	next := func() string {
		for stream.Receive() {
			if b := stream.Msg().Data; len(b) > 0 {
				return string(b)
			}
		}
		return ""
	}
	if got := next(); got != "hello " {
		t.Fatalf("first: %q, %v", got, stream.Err())
	}
	b.Logs.Append("world")
	if got := next(); got != "world" {
		t.Fatalf("then: %q, %v", got, stream.Err())
	}
	for _, n := range []*rpctest.Node{a, b} {
		if got, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "web"}); got != "hello world" || err != nil {
			t.Errorf("%s: %q, %v", n.Name, got, err)
		}
		if got, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "web", TailBytes: 2}); got != "ld" || err != nil {
			t.Errorf("%s, tail: %q, %v", n.Name, got, err)
		}
		if _, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "nope"}); connect.CodeOf(err) != connect.CodeNotFound {
			t.Errorf("%s, no such VM: %v", n.Name, err)
		}
	}
	// When the host stops, the stream ends with the reason.
	down, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	go b.Server.Shutdown(down)
	if next() != "" || stream.Err() == nil || !strings.Contains(stream.Err().Error(), "shutting down") {
		t.Errorf("the host stops: %v", stream.Err())
	}
	<-down.Done()
	if _, err := read(a, &blixardv1.StreamVMLogsRequest{Name: "web"}); connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "host n2") {
		t.Errorf("the host is gone: %v", err)
	}
}

// A followed log resumes without gaps when its server stops, and when the VM moves. The log ends
// when the VM is deleted.
func TestFollowedLogsContinue(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	c := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b, c)
	w.BootHost(b.ID)
	ctx := t.Context()
	cl := rpctest.Dial(t, nil, a, b, c)
	spec := rpctest.PublicSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	if _, err := cl.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: spec}); err != nil {
		t.Fatal(err)
	}
	b.Logs.Append("cut off|one ")
	var mu sync.Mutex
	var got strings.Builder
	ended := make(chan error, 1)
	go func() {
		ended <- cl.FollowLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "web", TailBytes: 4}, func(m *blixardv1.StreamVMLogsResponse) error {
			b := m.Data
			mu.Lock()
			defer mu.Unlock()
			got.Write(b)
			return nil
		})
	}()
	await := func(want string) {
		t.Helper()
		for late := time.After(time.Minute); ; {
			mu.Lock()
			text := got.String()
			mu.Unlock()
			if text == want {
				return
			}
			select {
			case err := <-ended:
				t.Fatalf("it ended after %q, not %q: %v", text, want, err)
			case <-late:
				t.Fatalf("it shows %q, not %q", text, want)
			case <-time.After(5 * time.Millisecond):
			}
		}
	}
	await("one ")
	stop, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	go a.Server.Shutdown(stop)
	b.Logs.Append("two ")
	await("one two ")

	w.BootHost(c.ID)
	w.FenceHost(b.ID)
	b.Logs.Remove()
	c.Logs.Append("three ")
	await("one two three ")

	if _, err := cl.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	c.Logs.Append("last")
	await("one two three last")
	c.Logs.Remove()
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("after the VM was deleted: %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("it does not end with the VM")
	}
}

func TestLogsRejectVMWithoutHost(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	stream, err := c.API.VM.StreamVMLogs(t.Context(), &blixardv1.StreamVMLogsRequest{Name: "web"})
	if err != nil {
		t.Fatal(err)
	}
	for stream.Receive() {
		if len(stream.Msg().Data) > 0 {
			t.Errorf("its console says %q", stream.Msg().Data)
		}
	}
	if connect.CodeOf(stream.Err()) != connect.CodeFailedPrecondition {
		t.Errorf("%v", stream.Err())
	}
}

// The build log is separate from the console log.
func TestBuildLogsFromAnyServer(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	ctx := t.Context()
	flake := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:me/infra", StorePath: "/nix/store/runner"}}}
	for name, spec := range map[string]*blixardv1.VMSpec{"web": flake, "run": rpctest.PublicSpec()} {
		if _, err := rpctest.Dial(t, nil, a).API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: spec}); err != nil {
			t.Fatal(err)
		}
	}
	read := func(n *rpctest.Node, req *blixardv1.StreamVMLogsRequest) (string, error) {
		stream, err := rpctest.Dial(t, nil, n).API.VM.StreamVMLogs(ctx, req)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		for stream.Receive() {
			out.Write(stream.Msg().Data)
		}
		return out.String(), stream.Err()
	}
	refused := func(name, want string) {
		t.Helper()
		for _, n := range []*rpctest.Node{a, b} {
			if _, err := read(n, &blixardv1.StreamVMLogsRequest{Name: name, Build: true}); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(err.Error(), want) {
				t.Errorf("%s, %s: %v", n.Name, name, err)
			}
		}
	}
	refused("web", "has no host, so nothing is built")
	refused("run", "nothing is built for the VM run")
	w.BootHost(b.ID)
	refused("web", "no build log on n2")
	b.Logs.Append("console")
	b.Logs.Build.Append("building\n")
	for _, n := range []*rpctest.Node{a, b} {
		if got, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "web", Build: true}); got != "building\n" || err != nil {
			t.Errorf("%s: %q, %v", n.Name, got, err)
		}
		if got, err := read(n, &blixardv1.StreamVMLogsRequest{Name: "web"}); got != "console" || err != nil {
			t.Errorf("%s, its console: %q, %v", n.Name, got, err)
		}
	}
}
