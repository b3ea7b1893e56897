package client_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// The kernel still accepts connections for a server that hangs (SIGSTOP, a stuck disk). The client
// tries the next server, or names the only one in its error.
func TestClientSkipsUnresponsiveServer(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	// The timeout also applies to the working server, and the machine may be busy.
	c := client.Dial([]string{mute.Addr().String(), n.Address}, nil)
	defer c.Close()
	c.ResponseTimeout = 3 * time.Second
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Errorf("create: %v", err)
	}
	if _, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"}); err != nil {
		t.Errorf("get: %v", err)
	}
	// The client prefers one server's refusal to another's timeout.
	n.Lock()
	n.Down = true
	n.Unlock()
	short, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	_, err = c.API.VM.DeleteVM(short, &blixardv1.DeleteVMRequest{Name: "web"})
	if detail, _ := apierr.Refused(err); detail.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Errorf("no quorum: %v", err)
	}

	alone := client.Dial([]string{mute.Addr().String()}, nil)
	defer alone.Close()
	short, cancel = context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err = alone.API.VM.GetVM(short, &blixardv1.GetVMRequest{Name: "web"})
	if connect.CodeOf(err) != connect.CodeDeadlineExceeded || !strings.Contains(err.Error(), mute.Addr().String()) {
		t.Errorf("alone: %v", err)
	}
}

// With slow disks, each server needs longer than ResponseTimeout for a change.
func TestClientWaitsLongerIfMostServersAreSlow(t *testing.T) {
	t.Parallel()
	nodes := []*rpctest.Node{{}, {}, {}}
	world := rpctest.StartCluster(t, rpctest.NoTLS, nodes...)
	world.QuorumDelay.Store(int64(1100 * time.Millisecond))

	c := client.Dial([]string{nodes[0].Address, nodes[1].Address, nodes[2].Address}, nil)
	defer c.Close()
	c.ResponseTimeout = time.Second
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Error(err)
	}
}

func TestClientReportsReadThatWaitsForQuorum(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	n.Lock()
	n.Down = true
	n.Unlock()

	c := client.Dial([]string{n.Address}, nil)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var reported error
	c.Delayed = func(err error) {
		reported = err
		cancel()
	}

	if _, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"}); err == nil {
		t.Fatal("a read has succeeded without a quorum")
	}
	if detail, _ := apierr.Refused(reported); detail.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Errorf("reported: %v", reported)
	}
}

// startMuteServer starts a server that writes one string to each connection, and nothing more.
func startMuteServer(t *testing.T, says string) (address string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { conn.Close() })
			go func() {
				conn.Read(make([]byte, 1)) // net/http rejects a response that arrives before its request
				io.WriteString(conn, says)
			}()
		}
	}()
	return l.Addr().String()
}

// A stream that doesn't begin is opened at the next server. An open stream fails when its heartbeats
// stop.
func TestStreamDetectsUnresponsiveServer(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	logs := func(timeout time.Duration, servers ...string) (string, error) {
		c := client.Dial(servers, nil)
		defer c.Close()
		c.ResponseTimeout = timeout
		c.IdleTimeout = timeout
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		stream, err := c.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "web"})
		if err != nil {
			return "", err
		}
		var out strings.Builder
		for stream.Receive() {
			out.Write(stream.Msg().Data)
		}
		return out.String(), stream.Err()
	}
	c := client.Dial([]string{n.Address}, nil)
	defer c.Close()
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	n.Logs.Append("hello")
	if got, err := logs(5*time.Second, startMuteServer(t, ""), n.Address); got != "hello" || err != nil {
		t.Errorf("the first is mute: %q, %v", got, err)
	}
	if _, err := logs(200*time.Millisecond, startMuteServer(t, "")); connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "does not answer") {
		t.Errorf("the only one is mute: %v", err)
	}
	begun := "HTTP/1.1 200 OK\r\nContent-Type: application/connect+proto\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n\x00\x00\x00\x00\x00\r\n"
	if _, err := logs(5*time.Second, startMuteServer(t, begun)); connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "has not responded") {
		t.Errorf("it falls silent: %v", err)
	}
}

// A stalled upload restarts from the beginning at the next server.
func TestUploadFailsOver(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := client.Dial([]string{startMuteServer(t, ""), n.Address}, nil)
	defer c.Close()
	c.UploadTimeout = 5 * time.Second                  // also applies to the working server
	content := bytes.Repeat([]byte("kernel! "), 4<<20) // more than sockets hold
	header := &blixardv1.UploadImageHeader{Digest: rpctest.DigestOf(content), SizeBytes: uint64(len(content))}
	r, err := c.Upload(t.Context(), header, bytes.NewReader(content))
	if err != nil || r.GetUid() != header.Digest {
		t.Fatalf("%v, %v", r, err)
	}
	if size, ok := n.Artifacts.Has(header.Digest); !ok || size != header.SizeBytes {
		t.Errorf("stored %d bytes, %t", size, ok)
	}
	alone := client.Dial([]string{startMuteServer(t, "")}, nil)
	defer alone.Close()
	alone.UploadTimeout = 300 * time.Millisecond
	if _, err := alone.Upload(t.Context(), header, bytes.NewReader(content)); connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "accepted no data") {
		t.Errorf("alone: %v", err)
	}
}

func TestClientRetriesUnderOneID(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	c := rpctest.Dial(t, nil, a, b)
	w.Lock()
	w.Down = true
	w.Unlock()
	time.AfterFunc(300*time.Millisecond, func() {
		w.Lock()
		w.Down = false
		w.Unlock()
	})
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	a.Server.Shutdown(ctx)
	for range 3 {
		if _, err := c.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "a"}); err != nil {
			t.Fatal(err)
		}
	}
	b.Server.Shutdown(ctx)
	long, cancel := context.WithTimeout(t.Context(), 24*time.Hour) // which the client must not use up
	defer cancel()
	if _, err := c.API.VM.GetVM(long, &blixardv1.GetVMRequest{Name: "a"}); connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("nobody there: %v", err)
	}
}
