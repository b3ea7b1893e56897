// Package frontend runs the real server of the public API without sockets, goroutines or timers.
//
//	Call ──► Connect's client ──► rpc/gate ──► interceptors ──► rpc/api ──► rpc/backend ──► Node
//
// A [Node] is a simulated daemon, or a [Moment] of one. A [Call] records what has passed between the handler and the
// node, so that a checker can compare it with what the caller has meant.
//
// These parts are replaced, because they need files, sockets or randomness that no seed controls:
//
//   - TLS. A call states its credential, and the signature of a ticket is the name of a key.
//   - The keyring. The value of a secret is stored as it is.
//   - The gate's repeated check of an open request, which runs on a timer.
//   - api.Membership. No port is opened, and no host is reached.
//
// A handler that calls a host, restic or a registry must not be served. [Server.Admit] runs only its gate.
package frontend

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/api"
	rpcclient "github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
)

// A Call is one call of the public API. The caller sets the first group of fields, and the server the others.
type Call struct {
	Credential *logv1.Credential
	// IsLocal is set for a caller at the server's Unix socket.
	IsLocal bool
	Request proto.Message
	// Meant is the command that Request stands for, or nil for a read.
	Meant *logv1.Command

	// Status and WallTime are those of the server when the call arrived.
	Status     core.Status
	WallTime   int64
	IsAdmitted bool
	// Gate and Handler are what these have read from the node.
	Gate, Handler Reads
	// Guards is the read by which the variables of guarded VMs were hidden in the answer. Without such a read, it has
	// a recent state, so that a checker notices a gate that has not looked.
	Guards Reads
	// Commands are those that the handler has submitted, each with its response.
	Commands  []*logv1.Command
	Responses []*logv1.Response

	// Answer is nil after an error. Of a stream, it is the first message.
	Answer proto.Message
	Header http.Header
	Err    error
}

// Reads has the last results of some reads.
type Reads struct {
	State     *cluster.State
	VMDetails *cluster.VMDetails
	// IsLinearizable and HasFailed are set if they apply to any of the reads.
	IsLinearizable, HasFailed bool
}

// Server is the API of one daemon.
type Server struct {
	server *rpc.Server
	node   *recorder
}

var discard = slog.New(slog.DiscardHandler)

// NewServer returns a server with a simulated clock.
func NewServer(now func() time.Time) *Server {
	node := &recorder{}
	config := rpc.Config{
		Node:       node,
		Membership: membership{},
		Sealer:     plainSealer{},
		Now:        now,
		Peers:      http.NotFoundHandler(),
		Log:        discard,
	}
	server := rpc.NewServer(config)
	server.Gate.ReadGuards = node.readGuards
	return &Server{server: server, node: node}
}

// Serve sends a call to the server of a node, and records its course.
func (s *Server) Serve(node Node, call *Call) {
	call.Answer, call.Err = MethodOf(call.Request).send(s.Context(node, call), call.Request)
	if call.Guards.State == nil && !call.Guards.HasFailed {
		call.Guards.State = node.Recent()
	}
}

// Admit is like Serve, but ends after the gate.
func (s *Server) Admit(node Node, call *Call) {
	request := &http.Request{URL: &url.URL{Path: MethodOf(call.Request).path}}
	_, call.Err = s.admit(node, call, request)
}

func (s *Server) admit(node Node, call *Call, r *http.Request) (gate.Caller, error) {
	*s.node = recorder{node: node, call: call}
	call.Status = node.Status()
	call.WallTime = s.server.Gate.Now().UnixNano()
	call.IsAdmitted = false

	proven := gate.Caller{Credential: call.Credential, Local: call.IsLocal, Owner: call.IsLocal && call.Credential.Owner}
	caller, err := s.server.Gate.Admit(r.WithContext(gate.WithCaller(context.Background(), proven)))
	call.IsAdmitted = err == nil
	return caller, err
}

// serveHTTP passes a request through the gate and the routes.
func (s *Server) serveHTTP(node Node, call *Call, r *http.Request) *http.Response {
	if session := call.Meant.GetIfSession(); session != 0 {
		r.Header.Set(rpcclient.IfSessionHeader, strconv.FormatUint(session, 10))
	}

	ctx, hangUp := context.WithCancel(context.Background())
	defer hangUp()
	response := &responseWriter{header: http.Header{}, status: http.StatusOK, hangUp: hangUp}
	if caller, err := s.admit(node, call, r); err != nil {
		s.server.Gate.Reject(response, r, err)
	} else {
		s.server.Routes.ServeHTTP(response, r.WithContext(gate.WithCaller(ctx, caller)))
	}

	call.Header = response.header
	return &http.Response{StatusCode: response.status, Header: response.header, Body: io.NopCloser(&response.body)}
}

// responseWriter collects a response. Its client hangs up after the first message of a stream, before the handler waits.
type responseWriter struct {
	header http.Header
	status int
	body   bytes.Buffer
	hangUp func()
}

func (w *responseWriter) Header() http.Header            { return w.header }
func (w *responseWriter) WriteHeader(status int)         { w.status = status }
func (w *responseWriter) Write(data []byte) (int, error) { return w.body.Write(data) }
func (w *responseWriter) Flush()                         { w.hangUp() }

// membership answers the questions of handlers about their machine. Simulated operators join and restore without the API.
type membership struct{ api.Membership }

func (membership) OpenPort(context.Context, string) error                   { return nil }
func (membership) ReachedHosts() []uint64                                   { return nil }
func (membership) UnrestoredNodes(context.Context, *cluster.State) []string { return nil }

type plainSealer struct{}

func (plainSealer) SealSecret(_ context.Context, _ string, value []byte) ([]byte, error) {
	return value, nil
}

func (plainSealer) SecretDiffers(stored *logv1.Secret, value []byte) bool {
	return !bytes.Equal(stored.Encrypted, value)
}
