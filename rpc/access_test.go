package rpc

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// trusting makes a client accept any node, as an attacker does.
func trusting(t *mtls.TLS) *mtls.TLS {
	t.VerifyNode = func(context.Context, string, string) error { return nil }
	return t
}

func createToken(t *testing.T, n *node, kind blixardv1.TokenKind, name string, role blixardv1.Role) *mtls.Token {
	t.Helper()
	r, err := dialNodes(t, n.tls, n).API.Access.CreateToken(t.Context(), &blixardv1.CreateTokenRequest{Kind: kind, Name: name, Role: role})
	if err != nil {
		t.Fatal(err)
	}
	token, err := mtls.ParseToken(r.Secret)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func loginAs(t *testing.T, n *node, name string, role blixardv1.Role) *mtls.TLS {
	t.Helper()
	key, token := newAuthority(t).userCert(name), createToken(t, n, blixardv1.TokenKind_TOKEN_KIND_USER, name, role)
	if _, err := dialNodes(t, key.WithToken(token), n).API.Access.Login(t.Context(), &blixardv1.LoginRequest{}); err != nil {
		t.Fatal(err)
	}
	return key
}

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
	unused := maps.Clone(methodRights)
	for _, path := range procedures("blixard.v1") {
		if unused[Method(path)] == "" {
			t.Errorf("add %s to methodRights in rights.go", Method(path))
		}
		delete(unused, Method(path))
	}
	if len(unused) > 0 {
		t.Errorf("these methods do not exist: %v", unused)
	}
}

// openPaths returns the last parts of all paths that the gate of a node lets a client through to.
func openPaths(t *testing.T, tls *mtls.TLS, n *node) (open []string) {
	t.Helper()
	c := &http.Client{Transport: dialNodes(t, tls, n)}
	for _, p := range slices.Concat(procedures("blixard.v1"), procedures("blixard.log.v1"), []string{
		directoryPath, evaluatePath, packedFlakePath, hostKeyPath, keyringPath,
		logsPath, closurePath, diskPath, leftPath, peer.PassagePath, peer.PeerPath, watchPath, metricsPath, healthPath, "/unknown",
	}) {
		resp, err := c.Post("https://blixard"+p+"?uid=1-1", "application/json", strings.NewReader("invalid"))
		if err != nil {
			t.Fatal(p, err)
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden {
			open = append(open, strings.Replace(path.Base(p), "v1", "peer", 1))
		}
	}
	slices.Sort(open)
	return open
}

func TestGateOpensOnlyThePathsOfACaller(t *testing.T) {
	t.Parallel()
	ca, quiet := newAuthority(t), slog.New(slog.DiscardHandler)
	server, host, other, removed := &node{log: quiet}, &node{hostOnly: true, log: quiet}, &node{hostOnly: true}, &node{hostOnly: true}
	startCluster(t, ca.nodeCert, server, host, other, removed)
	admin := loginAs(t, server, "ann", blixardv1.Role_ROLE_ADMIN)
	if _, err := dialNodes(t, admin, server).API.Cluster.RemoveNode(t.Context(), &blixardv1.RemoveNodeRequest{Name: removed.name}); err != nil {
		t.Fatal(err)
	}
	invitation := createToken(t, server, blixardv1.TokenKind_TOKEN_KIND_NODE, "", 0)
	for name, c := range map[string]struct {
		tls              *mtls.TLS
		atServer, atHost string
	}{
		"no credential":         {&mtls.TLS{}, "healthz", "healthz"},
		"a guessed token":       {mtls.NewToken(testCA, []string{"a:1"}).TLS(), "healthz", "healthz"},
		"the CA's key, as ann":  {ca.userCert("ann"), "healthz", "healthz"},
		"the CA's key, as n1":   {ca.nodeCert("n1"), "healthz peer", "healthz"},
		"a removed host":        {removed.tls.WithToken(nil), "healthz peer", "healthz"},
		"an invitation":         {ca.userCert("new").WithToken(invitation), "AddMember healthz", "healthz"},
		"a user without a role": {loginAs(t, server, "bob", blixardv1.Role_ROLE_NONE), "CheckAccess GetAuthority GetRevision Login healthz", "healthz"},
		"a host": {other.tls.WithToken(nil),
			"AddMember CheckAccess GetAuthority GetRevision IssueTicket ListImages Readmit RenewCertificate healthz peer",
			"healthz"},
	} {
		for n, want := range map[*node]string{server: c.atServer, host: c.atHost} {
			if got := strings.Join(openPaths(t, trusting(c.tls), n), " "); got != want {
				t.Errorf("%s at %s: %s\nwant %s", name, n.name, got, want)
			}
		}
	}
	reads := regexp.MustCompile(`^(Get.*|List.*|WaitVM|ExplainVM|StreamVMLogs|PlanNodeDrain|EnsureHostKey|[wW]atch|CheckAccess|Login|healthz|metrics)$`)
	for _, p := range openPaths(t, loginAs(t, server, "eve", blixardv1.Role_ROLE_VIEWER), server) {
		if !reads.MatchString(p) || p == "ListTokens" || p == "ListUsers" {
			t.Errorf("a viewer may call %s", p)
		}
	}
	for _, p := range openPaths(t, admin, server) {
		if slices.Contains([]string{"AddMember", "Download", "closure", "disk", "logs", "passage", "peer"}, p) {
			t.Errorf("an admin may call %s", p)
		}
	}
}

func TestCertificateWithoutKeyUsageIsNotANode(t *testing.T) {
	t.Parallel()
	ca, n := newAuthority(t), &node{log: slog.New(slog.DiscardHandler)}
	startCluster(t, ca.nodeCert, n)
	signer, err := x509.ParsePKCS8PrivateKey(testCA.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	key := ca.userCert("mallory")
	template := &x509.Certificate{Subject: pkix.Name{CommonName: n.name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, n.tls.CA(), key.Certificate().PublicKey, signer)
	if err = errors.Join(err, key.Install(mtls.Authority{Certificate: der}.PEM())); err != nil {
		t.Fatal(err)
	}
	if open := openPaths(t, trusting(key), n); !slices.Equal(open, []string{"healthz"}) {
		t.Errorf("the certificate opens %v", open)
	}
}

func TestLogHasOnlyTheHashOfAToken(t *testing.T) {
	t.Parallel()
	n := &node{}
	w := startCluster(t, newAuthority(t).nodeCert, n)
	token := createToken(t, n, blixardv1.TokenKind_TOKEN_KIND_API, "ci", blixardv1.Role_ROLE_EDITOR)
	_, err := dialNodes(t, token.TLS(), n).API.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "web"})
	if log := fmt.Sprint(w.cmds); strings.Count(log, token.Hash()) != 2 || strings.Contains(log, token.Secret) || strings.Contains(log, token.String()) {
		t.Errorf("the log after the answer %v: %s", err, log)
	}
}

func TestHostPassesUsersOnAndCannotSpeakForThem(t *testing.T) {
	t.Parallel()
	server, host := &node{}, &node{hostOnly: true}
	w := startCluster(t, newAuthority(t).nodeCert, server, host)
	create := &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()}
	if _, err := dialNodes(t, loginAs(t, server, "ann", blixardv1.Role_ROLE_ADMIN), host).API.VM.CreateVM(t.Context(), create); err != nil {
		t.Fatal(err)
	}
	entries := len(w.cmds)
	if got := w.cmds[entries-1].Principal; got != "ann" {
		t.Errorf("the principal is %q", got)
	}
	for _, user := range []string{"", "0", "ann", "../n1/0"} {
		ctx, call := connect.NewClientContext(t.Context())
		call.RequestHeader().Set(localUserHeader, user)
		if _, err := dialNodes(t, host.tls, server).API.VM.CreateVM(ctx, create); !isDenial(err) {
			t.Errorf("a host as %q: %v", user, err)
		}
	}
	if len(w.cmds) != entries {
		t.Error("a denied request has entered the log")
	}
}

func TestNodesCallOnlyTheKeyInTheState(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	server, a, b := &node{}, &node{hostOnly: true}, &node{hostOnly: true}
	startCluster(t, ca.nodeCert, server, a, b)
	for _, from := range []*node{server, a} {
		for _, to := range []*node{server, b} {
			for _, key := range []string{server.key, a.key, b.key, ca.nodeCert(to.name).Key()} {
				if err := from.tls.VerifyNode(t.Context(), to.address, key); (err == nil) != (key == to.key && (from == server || to == server)) { // two hosts need a ticket
					t.Errorf("%s calls %s, and the key is right: %t: %v", from.name, to.name, key == to.key, err)
				}
			}
		}
	}
}

func TestInvitationIsSpentByTheFirstKey(t *testing.T) {
	t.Parallel()
	ca, n := newAuthority(t), &node{}
	startCluster(t, ca.nodeCert, n)
	token, first := createToken(t, n, blixardv1.TokenKind_TOKEN_KIND_NODE, "", 0), ca.userCert("new")
	join := func(key *mtls.TLS, address string) (uint64, error) {
		r, err := memberClient(dialNodes(t, key.WithToken(token), n)).AddMember(t.Context(), &logv1.AddMemberRequest{
			Name: "n2", AnyName: true, Address: address, Host: true, Level: cluster.Level})
		if err != nil {
			return 0, err
		}
		return r.NodeId, key.Install(r.Certificates)
	}
	if _, err := join(first, n.address); connect.CodeOf(err) != connect.CodeAlreadyExists {
		t.Errorf("the address of a server: %v", err)
	}
	id, err := join(first, "a:1")
	if again, errAgain := join(first, "a:1"); err != nil || errAgain != nil || again != id {
		t.Errorf("the ids are %d and %d: %v, %v", id, again, err, errAgain)
	}
	if _, err := join(ca.userCert("new"), "b:1"); !isDenial(err) {
		t.Errorf("a second key: %v", err)
	}
}

func TestStreamEndsWhenItsUserIsRemoved(t *testing.T) {
	t.Parallel()
	n := &node{}
	startCluster(t, newAuthority(t).nodeCert, n)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := dialNodes(t, loginAs(t, n, "ann", blixardv1.Role_ROLE_VIEWER), n).API.Watch.Watch(ctx,
		&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_NODE}})
	if err != nil || !stream.Receive() {
		t.Fatal(err, stream.Err())
	}
	if _, err := dialNodes(t, n.tls, n).API.Access.DeleteUser(ctx, &blixardv1.DeleteUserRequest{Name: "ann"}); err != nil {
		t.Fatal(err)
	}
	for stream.Receive() {
	}
	if err := stream.Err(); connect.CodeOf(err) != connect.CodePermissionDenied || !strings.Contains(err.Error(), "ann was removed") {
		t.Errorf("the stream ended with %v", err)
	}
}

func TestLargeChangesOfOneUserStayOutOfTheLog(t *testing.T) {
	t.Parallel()
	n := &node{log: slog.New(slog.DiscardHandler)}
	w := startCluster(t, newAuthority(t).nodeCert, n)
	ann, bob := dialNodes(t, loginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n), dialNodes(t, loginAs(t, n, "bob", blixardv1.Role_ROLE_ADMIN), n)
	send := func(c *client.Client, size int) connect.Code {
		_, err := c.API.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "web", Uid: strings.Repeat("x", size)})
		return connect.CodeOf(err)
	}
	before, sent := len(w.cmds), 0
	for ; send(ann, 3<<20) != connect.CodeResourceExhausted; sent++ {
		if sent > 20 {
			t.Fatal("there is no limit")
		}
	}
	if sent == 0 || len(w.cmds) != before+sent {
		t.Errorf("%d requests were accepted, and the log has %d", sent, len(w.cmds)-before)
	}
	if small, other := send(ann, 1), send(bob, 3<<20); small != connect.CodeNotFound || other != connect.CodeNotFound {
		t.Errorf("a small change: %v; another user: %v", small, other)
	}
}

func TestPatientUserCannotFillTheState(t *testing.T) {
	t.Parallel()
	n := &node{}
	w := startCluster(t, newAuthority(t).nodeCert, n)
	ann := dialNodes(t, loginAs(t, n, "ann", blixardv1.Role_ROLE_EDITOR), n).API.Volume
	large := &logv1.TagChange{Annotations: map[string]string{}}
	for i := range 64 {
		large.Annotations[fmt.Sprint("a", i)] = strings.Repeat("x", 4096)
	}
	create := func(name string) error {
		_, err := ann.CreateVolume(t.Context(), &blixardv1.CreateVolumeRequest{Name: name, Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}})
		return err
	}
	for i := range 511 { // 128 MiB, without the hours that the rate limit requires
		resp, _ := n.Do(t.Context(), &logv1.Command{RequestId: client.NewRequestID(1), Principal: "ann", Tags: large, Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: fmt.Sprint("v", i), Spec: &logv1.VolumeSpec{SizeMib: 1}}}})
		if resp.Error != nil {
			t.Fatal(resp.Error)
		}
	}
	entries := len(w.cmds)
	if err := create("more"); connect.CodeOf(err) != connect.CodeResourceExhausted || len(w.cmds) != entries {
		t.Fatalf("%d new entries: %v", len(w.cmds)-entries, err)
	}
	if _, err := ann.DeleteVolume(t.Context(), &blixardv1.DeleteVolumeRequest{Name: "v0"}); err != nil {
		t.Fatal(err)
	}
	if err := create("more"); err != nil {
		t.Error(err)
	}
}

func TestBudgetOfChangesRefills(t *testing.T) {
	b, p, now := budgets{spent: map[string]spending{}}, cluster.Principal{Name: "ann"}, time.Now()
	for _, want := range []int{budgetChanges, changesPerSecond} {
		got := 0
		for got <= want && b.spend(p, 1, now) == nil {
			got++
		}
		if now = now.Add(time.Second); got != want {
			t.Errorf("%d changes, want %d", got, want)
		}
	}
}

// The client returns the reason instead of trying until its time is over, and the server's log has a warning.
func TestRefusedCredentialIsReportedAtOnce(t *testing.T) {
	t.Parallel()
	ca, log := newAuthority(t), &syncBuffer{}
	n := &node{log: slog.New(slog.NewJSONHandler(log, nil))}
	startCluster(t, ca.nodeCert, n)
	for want, tls := range map[string]*mtls.TLS{
		"blixard login":        ca.userCert("mallory"),
		"does not have the CA": mtls.NewToken(mtls.Authority{}, nil).TLS(),
		"400 Bad Request":      nil,
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, err := dialNodes(t, tls, n, n).API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web"})
		if err == nil || ctx.Err() != nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q: %v, %v", want, err, ctx.Err())
		}
		cancel()
	}
	for _, reason := range []string{"rejected a request", "bad certificate"} {
		log.awaitLine(t, `"level":"WARN"`, reason)
	}
}
