package rpc

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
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
	if b.left -= int64(n); n > 0 && err == io.EOF {
		err = nil // the next Read finds it
	}
	return n, err
}

// A server may respond before the forwarding host has read the EOF of the request.
func TestForwardSurvivesEarlyResponse(t *testing.T) {
	a, host := &node{}, &node{hostOnly: true}
	w := startCluster(t, noTLS, a, host)
	w.bootHost(host.id)
	if _, err := dialNodes(t, nil, a).API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()}); err != nil {
		t.Fatal(err)
	}
	host.logs.appendText("hello")
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = &lateEnd{r.Body, r.ContentLength}
		host.server.Handler().ServeHTTP(w, r.WithContext(host.server.http.ConnContext(r.Context(), nil)))
	}))
	defer front.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := dialNodes(t, nil, &node{address: front.Listener.Addr().String()}).API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "web", Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	for begun := false; out.String() != "hello again" && stream.Receive(); begun = true {
		if !begun {
			time.Sleep(2 * late) // give the late EOF time to break the stream
			host.logs.appendText(" again")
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
	a, host := &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, host)
	a.server.Shutdown(t.Context())
	var reused []bool
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { reused = append(reused, i.Reused) }})
	c := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}}
	defer c.CloseIdleConnections()
	for i := range 10 {
		// Without a Content-Length, net/http has to read the body to find its end.
		body := io.MultiReader(strings.NewReader(`{"name":`), strings.NewReader(`"web"}`))
		r, _ := http.NewRequestWithContext(ctx, "POST", "http://"+host.address+blixardv1connect.VMServiceGetVMProcedure, body)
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
	a, host := &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, host)
	content := bytes.Repeat([]byte("kernel! "), 4<<20) // more than sockets hold
	for range 3 {
		_, err := uploadImage(t.Context(), dialNodes(t, nil, host), content, "no digest", len(content), "")
		if connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Error(err)
		}
	}
}
