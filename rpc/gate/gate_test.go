package gate_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/rpc/rpctest"
)

// procedures returns the paths of all methods in a package of the schema.
func procedures(pkg protoreflect.FullName) (paths []string) {
	protoregistry.GlobalFiles.RangeFilesByPackage(pkg, func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			for j := range service.Methods().Len() {
				paths = append(paths, fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(j).Name()))
			}
		}
		return true
	})
	return paths
}

func TestEachPublicMethodHasARight(t *testing.T) {
	unused := maps.Clone(gate.MethodRights)
	for _, path := range procedures("blixard.v1") {
		if unused[gate.Method(path)] == "" {
			t.Errorf("add %s to methodRights in rights.go", gate.Method(path))
		}
		delete(unused, gate.Method(path))
	}
	if len(unused) > 0 {
		t.Errorf("these methods do not exist: %v", unused)
	}
}

// shortName returns the method or the last part of a path. The methods of HostService have a prefix.
func shortName(p string) string {
	if strings.HasPrefix(p, "/blixard.host.") {
		return gate.Method(p)
	}
	return cmp.Or(map[string]string{peer.Path: "peer", gate.MigrationPath: "migration"}[p], path.Base(p))
}

// openPaths returns the short names of all paths that the gate of a node lets a client through to.
func openPaths(t *testing.T, tls *mtls.TLS, n *rpctest.Node) (open []string) {
	t.Helper()
	c := &http.Client{Transport: rpctest.Dial(t, tls, n)}
	for _, p := range slices.Concat(procedures("blixard.v1"), procedures("blixard.log.v1"), procedures("blixard.host.v1"), []string{
		gate.MigrationPath, peer.Path, gate.WatchPath, gate.MetricsPath, gate.HealthPath, "/unknown",
	}) {
		resp, err := c.Post("https://blixard"+p+"?uid=1-1", "application/json", strings.NewReader("invalid"))
		if err != nil {
			t.Fatal(p, err)
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden {
			open = append(open, shortName(p))
		}
	}
	slices.Sort(open)
	return open
}

func TestGateOpensOnlyThePathsOfACaller(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewAuthority(t)
	quiet := slog.New(slog.DiscardHandler)
	server := &rpctest.Node{Log: quiet}
	host := &rpctest.Node{HostOnly: true, Log: quiet}
	other := &rpctest.Node{HostOnly: true}
	removed := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, ca.NodeCert, server, host, other, removed)
	admin := rpctest.LoginAs(t, server, "ann", blixardv1.Role_ROLE_ADMIN)
	if _, err := rpctest.Dial(t, admin, server).API.Cluster.RemoveNode(t.Context(), &blixardv1.RemoveNodeRequest{Name: removed.Name}); err != nil {
		t.Fatal(err)
	}
	invitation := rpctest.CreateToken(t, server, blixardv1.TokenKind_TOKEN_KIND_NODE, "", 0)
	for name, c := range map[string]struct {
		tls              *mtls.TLS
		atServer, atHost string
	}{
		"no credential":         {&mtls.TLS{}, "healthz", "healthz"},
		"a guessed token":       {mtls.NewToken(rpctest.CA, []string{"a:1"}).TLS(), "healthz", "healthz"},
		"the CA's key, as ann":  {ca.UserCert("ann"), "healthz", "healthz"},
		"the CA's key, as n1":   {ca.NodeCert("n1"), "healthz peer", "healthz"},
		"a removed host":        {removed.TLS.WithToken(nil), "healthz peer", "healthz"},
		"an invitation":         {ca.UserCert("new").WithToken(invitation), "AddMember CheckAdmission Readmit healthz", "healthz"},
		"a user without a role": {rpctest.LoginAs(t, server, "bob", blixardv1.Role_ROLE_NONE), "CheckAccess GetAuthority GetRevision Login healthz", "healthz"},
		"a host": {other.TLS.WithToken(nil),
			"AddMember CheckAccess CheckAdmission GetAuthority GetRevision Host.GetHostKey Host.GetVMSecret Host.SaveTails IssueTicket ListImages Readmit RenewCertificate healthz peer",
			"healthz"},
	} {
		for n, want := range map[*rpctest.Node]string{server: c.atServer, host: c.atHost} {
			if got := strings.Join(openPaths(t, rpctest.Trusting(c.tls), n), " "); got != want {
				t.Errorf("%s at %s: %s\nwant %s", name, n.Name, got, want)
			}
		}
	}
	reads := regexp.MustCompile(`^(Get.*|List.*|WaitVM|ExplainVM|StreamVMLogs|ReadStatsHistory|MeasureSpace|ForecastTrash|PlanNodeDrain|RehearseLoss|CheckFirewalls|EnsureHostKey|[wW]atch|CheckAccess|Login|healthz|metrics)$`)
	for _, p := range openPaths(t, rpctest.LoginAs(t, server, "eve", blixardv1.Role_ROLE_VIEWER), server) {
		if !reads.MatchString(p) || p == "ListTokens" || p == "ListUsers" {
			t.Errorf("a viewer may call %s", p)
		}
	}
	for _, p := range openPaths(t, admin, server) {
		if strings.HasPrefix(p, "Host.") || slices.Contains([]string{"AddMember", "CheckAdmission", "migration", "peer"}, p) {
			t.Errorf("an admin may call %s", p)
		}
	}
}

func TestCertificateWithoutKeyUsageIsNotANode(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewAuthority(t)
	n := &rpctest.Node{Log: slog.New(slog.DiscardHandler)}
	rpctest.StartCluster(t, ca.NodeCert, n)
	signer, err := x509.ParsePKCS8PrivateKey(rpctest.CA.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	key := ca.UserCert("mallory")
	template := &x509.Certificate{Subject: pkix.Name{CommonName: n.Name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, n.TLS.CA(), key.Certificate().PublicKey, signer)
	if err = errors.Join(err, key.Install(mtls.Authority{Certificate: der}.PEM())); err != nil {
		t.Fatal(err)
	}
	if open := openPaths(t, rpctest.Trusting(key), n); !slices.Equal(open, []string{"healthz"}) {
		t.Errorf("the certificate opens %v", open)
	}
}

func TestHostPassesUsersOnAndCannotSpeakForThem(t *testing.T) {
	t.Parallel()
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)
	create := &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}
	if _, err := rpctest.Dial(t, rpctest.LoginAs(t, server, "ann", blixardv1.Role_ROLE_ADMIN), host).API.VM.CreateVM(t.Context(), create); err != nil {
		t.Fatal(err)
	}
	entries := len(w.Commands)
	if got := w.Commands[entries-1].Principal; got != "ann" {
		t.Errorf("the principal is %q", got)
	}
	for _, user := range []string{"", "0", "ann", "../n1/0"} {
		ctx, call := connect.NewClientContext(t.Context())
		call.RequestHeader().Set(gate.LocalUserHeader, user)
		if _, err := rpctest.Dial(t, host.TLS, server).API.VM.CreateVM(ctx, create); !apierr.IsDenial(err) {
			t.Errorf("a host as %q: %v", user, err)
		}
	}
	if len(w.Commands) != entries {
		t.Error("a denied request has entered the log")
	}
}

func TestNodesCallOnlyTheKeyInTheState(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewAuthority(t)
	server := &rpctest.Node{}
	a := &rpctest.Node{HostOnly: true}
	b := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, ca.NodeCert, server, a, b)
	for _, from := range []*rpctest.Node{server, a} {
		for _, to := range []*rpctest.Node{server, b} {
			for _, key := range []string{server.Key, a.Key, b.Key, ca.NodeCert(to.Name).Key()} {
				if err := from.TLS.VerifyNode(t.Context(), to.Address, key); (err == nil) != (key == to.Key && (from == server || to == server)) { // two hosts need a ticket
					t.Errorf("%s calls %s, and the key is right: %t: %v", from.Name, to.Name, key == to.Key, err)
				}
			}
		}
	}
}

func TestInvitationIsSpentByTheFirstKey(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewAuthority(t)
	n := &rpctest.Node{}
	rpctest.StartCluster(t, ca.NodeCert, n)
	token := rpctest.CreateToken(t, n, blixardv1.TokenKind_TOKEN_KIND_NODE, "", 0)
	first := ca.UserCert("new")
	join := func(key *mtls.TLS, address string) (uint64, error) {
		r, err := rpctest.MemberClient(rpctest.Dial(t, key.WithToken(token), n)).AddMember(t.Context(), &logv1.AddMemberRequest{
			Name: "n2", AnyName: true, Address: address, Host: true, MaxClusterVersion: cluster.MaxClusterVersion})
		if err != nil {
			return 0, err
		}
		return r.NodeId, key.Install(r.Certificates)
	}
	if _, err := join(first, n.Address); connect.CodeOf(err) != connect.CodeAlreadyExists {
		t.Errorf("the address of a server: %v", err)
	}
	id, err := join(first, "a:1")
	if again, errAgain := join(first, "a:1"); err != nil || errAgain != nil || again != id {
		t.Errorf("the ids are %d and %d: %v, %v", id, again, err, errAgain)
	}
	if _, err := join(ca.UserCert("new"), "b:1"); !apierr.IsDenial(err) {
		t.Errorf("a second key: %v", err)
	}
}

func TestStreamEndsWhenItsUserIsRemoved(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_VIEWER), n).API.Watch.Watch(ctx,
		&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_NODE}})
	if err != nil || !stream.Receive() {
		t.Fatal(err, stream.Err())
	}
	if _, err := rpctest.Dial(t, n.TLS, n).API.Access.DeleteUser(ctx, &blixardv1.DeleteUserRequest{Name: "ann"}); err != nil {
		t.Fatal(err)
	}
	for stream.Receive() {
	}
	if err := stream.Err(); connect.CodeOf(err) != connect.CodePermissionDenied || !strings.Contains(err.Error(), "ann was removed") {
		t.Errorf("the stream ended with %v", err)
	}
}

// The client returns the reason instead of trying until its time is over, and the server's log has a warning.
func TestRefusedCredentialIsReportedAtOnce(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewAuthority(t)
	log := &rpctest.LogBuffer{}
	n := &rpctest.Node{Log: slog.New(slog.NewJSONHandler(log, nil))}
	rpctest.StartCluster(t, ca.NodeCert, n)
	for want, tls := range map[string]*mtls.TLS{
		"blixard login":        ca.UserCert("mallory"),
		"does not have the CA": mtls.NewToken(mtls.Authority{}, nil).TLS(),
		"400 Bad Request":      nil,
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, err := rpctest.Dial(t, tls, n, n).API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web"})
		if err == nil || ctx.Err() != nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q: %v, %v", want, err, ctx.Err())
		}
		cancel()
	}
	for _, reason := range []string{"rejected a request", "bad certificate"} {
		log.AwaitLine(t, `"level":"WARN"`, reason)
	}
}

// BenchmarkGate measures the gate with an empty handler, and the request for a ticket over loopback.
func BenchmarkGate(b *testing.B) {
	leader := &rpctest.Node{}
	follower := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(b, rpctest.NewAuthority(b).NodeCert, leader, follower, host)
	requestTicket := func(b *testing.B) string {
		issued, err := gate.RequestTicket(follower.Server.Gate, b.Context(), access.TicketUse{Holder: follower.Key, Purpose: logv1.Purpose_PURPOSE_LOG}, host.Address)
		if err != nil {
			b.Fatal(err)
		}
		return issued.Signed
	}
	pass := func(at *rpctest.Node, path, ticket string) func(*testing.B) {
		return func(b *testing.B) {
			r := httptest.NewRequest(http.MethodGet, path, nil)
			w := httptest.NewRecorder()
			r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{follower.TLS.Certificate()}}
			r.Header.Set(gate.TicketHeader, ticket)
			handler := at.Server.Gate.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			for b.Loop() {
				handler.ServeHTTP(w, r)
				if w.Code != http.StatusOK {
					b.Fatal(w.Body)
				}
			}
		}
	}
	b.Run("key", pass(leader, blixardv1connect.VMServiceGetVMProcedure, ""))
	b.Run("ticket", pass(host, hostv1connect.HostServiceReadLogProcedure, requestTicket(b)))
	b.Run("issue", func(b *testing.B) {
		for b.Loop() {
			requestTicket(b)
		}
	})
}

func TestOpenRequestEndsWithItsRightWithoutAQuorum(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	demotion := &logv1.SetRoleOp{Name: "local/" + n.Name, Role: logv1.Role_ROLE_NONE}

	hasEnded := false
	shell := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		n.Lock()
		n.Apply(&logv1.Command{Op: &logv1.Command_SetRole{SetRole: demotion}})
		n.Down = true
		n.Unlock()

		select {
		case <-r.Context().Done():
			hasEnded = true
		case <-time.After(30 * time.Second):
		}
	})
	n.Server.Gate.Wrap(shell).ServeHTTP(httptest.NewRecorder(), localRequest(t, blixardv1connect.GuestServiceExecVMProcedure, ""))
	if !hasEnded {
		t.Error("the request has stayed open")
	}
}

func TestRemoteAdminCannotMoveAServerToAnotherCluster(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n)

	_, err := admin.API.Cluster.RejoinCluster(t.Context(), &blixardv1.RejoinClusterRequest{Server: "192.0.2.1:7946"})
	if connect.CodeOf(err) != connect.CodeFailedPrecondition {
		t.Errorf("the rejoin returns %v", err)
	}
}

// The gate admits a request by its headers, and the caller sends the body after the loss of the role.
func TestDemotedLocalAdminCannotFinishARejoin(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	demotion := &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name + "/1000", Role: blixardv1.Role_ROLE_VIEWER}
	demoteAndServe := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := rpctest.Dial(t, n.TLS, n).API.Access.SetUserRole(t.Context(), demotion); err != nil {
			t.Error(err)
		}
		n.Server.Routes.ServeHTTP(w, r)
	})

	rejoin := func(handler http.Handler) int {
		request := localRequest(t, blixardv1connect.ClusterServiceRejoinClusterProcedure, `{"server": "192.0.2.1:7946"}`)
		response := httptest.NewRecorder()
		n.Server.Gate.Wrap(handler).ServeHTTP(response, request)
		return response.Code
	}
	if status := rejoin(n.Server.Routes); status != http.StatusOK {
		t.Fatalf("an admin gets the status %d", status)
	}
	if status := rejoin(demoteAndServe); status != http.StatusForbidden {
		t.Errorf("a former admin gets the status %d", status)
	}
}

// localRequest returns a request of the user 1000 at the Unix socket.
func localRequest(t *testing.T, path, body string) *http.Request {
	ctx := gate.WithCaller(t.Context(), gate.Caller{Local: true, Credential: &logv1.Credential{LocalUser: "1000"}})
	request := httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	return request
}
