package rpc_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/rpctest"
)

const late = 200 * time.Millisecond

// lateEnd is a request body that delays its io.EOF, as on an overloaded host. The server has
// responded by then.
type lateEnd struct {
	io.ReadCloser
	left int64
}

func (b *lateEnd) Read(p []byte) (int, error) {
	if b.left == 0 {
		time.Sleep(late)
	}
	n, err := b.ReadCloser.Read(p)
	b.left -= int64(n)
	if n > 0 && err == io.EOF {
		err = nil // the next Read finds it
	}
	return n, err
}

// A server may respond before the forwarding host has read the EOF of the request.
func TestForwardSurvivesEarlyResponse(t *testing.T) {
	a := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, host)
	w.BootHost(host.ID)
	if _, err := rpctest.Dial(t, nil, a).API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	host.Logs.Append("hello")
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = &lateEnd{r.Body, r.ContentLength}
		host.Server.Handler.ServeHTTP(w, r.WithContext(host.Server.ConnContext(r.Context(), nil)))
	}))
	defer front.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := rpctest.Dial(t, nil, &rpctest.Node{Address: front.Listener.Addr().String()}).API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "web", Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	for begun := false; out.String() != "hello again" && stream.Receive(); begun = true {
		if !begun {
			time.Sleep(2 * late) // give the late EOF time to break the stream
			host.Logs.Append(" again")
		}
		out.Write(stream.Msg().Data)
	}
	if out.String() != "hello again" || stream.Err() != nil {
		t.Errorf("%q, %v", out.String(), stream.Err())
	}
}

// A host that reaches no server keeps the connection usable after its error, even if the request
// body is unread.
func TestRefusalKeepsTheConnection(t *testing.T) {
	a := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, host)
	a.Server.Shutdown(t.Context())
	var reused []bool
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { reused = append(reused, i.Reused) }})
	c := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}}
	defer c.CloseIdleConnections()
	for i := range 10 {
		// Without a Content-Length, net/http has to read the body to find its end.
		body := io.MultiReader(strings.NewReader(`{"name":`), strings.NewReader(`"web"}`))
		r, _ := http.NewRequestWithContext(ctx, "POST", "http://"+host.Address+blixardv1connect.VMServiceGetVMProcedure, body)
		r.Header.Set("Content-Type", "application/json")
		resp, err := c.Do(r)
		if err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
		if said, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusServiceUnavailable || !bytes.Contains(said, []byte("reach one")) {
			t.Errorf("request %d: %s: %s, %v", i, resp.Status, said, err)
		}
		resp.Body.Close()
	}
	if slices.Contains(reused[1:], false) {
		t.Errorf("a connection was closed after an answer: %v", reused)
	}
}

// A forwarded upload with an invalid header returns the refusal, however much data remains.
func TestForwardedUploadReturnsEarlyRefusal(t *testing.T) {
	a := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, host)
	content := bytes.Repeat([]byte("kernel! "), 4<<20) // more than sockets hold
	for range 3 {
		_, err := rpctest.UploadImage(t.Context(), rpctest.Dial(t, nil, host), content, "no digest", len(content), "")
		if connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Error(err)
		}
	}
}

// A host that is not a server forwards requests, and skips a server that is down. The host answers
// GetCluster itself.
func TestHostForwards(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, b, host)
	c := rpctest.Dial(t, nil, host)
	ctx := t.Context()
	down, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	a.Server.Shutdown(down)
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "a", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || st.Status.Node != "n3" {
		t.Errorf("status: %v, %v", st, err)
	}
	data := bytes.Repeat([]byte("x"), 3<<20)
	// With one of two servers down, the upload can't get its second copy, so don't wait for it.
	brief, stop := context.WithCancel(ctx)
	defer stop()
	go rpctest.UploadImage(brief, c, data, rpctest.DigestOf(data), len(data), "")
	for begun := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, ok := b.Artifacts.Has(rpctest.DigestOf(data)); ok {
			break
		}
		if time.Since(begun) > time.Minute {
			t.Fatal("the upload through the host did not reach a server")
		}
	}
	stop()
	b.Server.Shutdown(down)
	_, err = c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "a"})
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetAdvice() == "" {
		t.Errorf("no server left: %v", err)
	}
}

func TestForwardedRestoreKeepsItsUser(t *testing.T) {
	log := &rpctest.LogBuffer{}
	asked := &rpctest.Node{}
	owner := &rpctest.Node{Log: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, asked, owner)
	ann := rpctest.Dial(t, rpctest.LoginAs(t, asked, "ann", blixardv1.Role_ROLE_ADMIN), asked).API

	settings := &logv1.BackupSettings{Target: t.TempDir(), Server: owner.Name, RepositoryId: "1", Schedule: "03:00", Retention: backup.DefaultRetention()}
	op := &logv1.EnableBackupsOp{Settings: settings, EncryptedCredentials: []byte("sealed")}
	w.Lock()
	refusal := w.Apply(&logv1.Command{Op: &logv1.Command_EnableBackups{EnableBackups: op}}).GetError()
	w.Unlock()
	if refusal != nil {
		t.Fatal(refusal)
	}

	// The restore fails, but its log line has the principal that its commands would have.
	stream, err := ann.Restore.RestoreBackup(t.Context(), &blixardv1.RestoreBackupRequest{})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	stream.Receive()
	if !strings.Contains(log.String(), "procedure=RestoreBackup principal=ann") {
		t.Errorf("the server with the backups has logged:\n%s", log)
	}
}

func TestUserCannotNameAnotherCaller(t *testing.T) {
	node := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, node)
	viewer := rpctest.Dial(t, rpctest.LoginAs(t, node, "vic", blixardv1.Role_ROLE_VIEWER), node).API

	ctx, call := connect.NewClientContext(t.Context())
	gate.ForwardCaller(gate.AsServer(ctx, node.Status().Identity), call.RequestHeader())
	if _, err := viewer.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{}); connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("got %v, want a denial", err)
	}
}
