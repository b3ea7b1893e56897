package rpctest

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// NoTLS is for tests that are not about access. Each caller has the key of the first node.
func NoTLS(string) *mtls.TLS { return nil }

// Dial returns a client of some nodes, until the test ends.
func Dial(t testing.TB, tls *mtls.TLS, nodes ...*Node) *client.Client {
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.Address)
	}
	c := client.Dial(addresses, tls)
	t.Cleanup(c.Close)
	return c
}

// MemberClient returns the MemberService of a client.
func MemberClient(c *client.Client) logv1connect.MemberServiceClient {
	return client.Service(c, logv1connect.NewMemberServiceClient)
}

// ProcessSpec returns the spec of a small VM, for tests of the API.
func ProcessSpec() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "1"}}}}
}

// PublicSpec returns the public spec of a small VM.
func PublicSpec() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "infinity"}}}}
}

// UploadImage uploads data under a header that need not match.
func UploadImage(ctx context.Context, c *client.Client, data []byte, digest string, size int, name string) (*blixardv1.Image, error) {
	stream, err := c.API.Image.UploadImage(ctx)
	if err != nil {
		return nil, err
	}

	header := &blixardv1.UploadImageHeader{Digest: digest, SizeBytes: uint64(size), Name: name}
	parts := []*blixardv1.UploadImageRequest{{Part: &blixardv1.UploadImageRequest_Header{Header: header}}}
	const maxPart = 1 << 20
	for chunk := range slices.Chunk(data, maxPart) {
		parts = append(parts, &blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: chunk}})
	}

	for _, part := range parts {
		err := stream.Send(part)
		if errors.Is(err, io.EOF) { // the response has the cause
			break
		}
		if err != nil {
			return nil, err
		}
	}
	return stream.CloseAndReceive()
}

// Post returns the status and the body of a plain HTTP request.
func Post(t *testing.T, url, contentType, body string) (int, string) {
	t.Helper()
	resp, err := http.Post(url, contentType, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	answer, _ := io.ReadAll(resp.Body) // the test compares what has arrived
	return resp.StatusCode, string(answer)
}

// CA is the CA of all worlds.
var CA, _ = mtls.NewAuthority("", time.Now())

// Authority issues certificates of CA, for keys that no state has yet.
type Authority struct{ t testing.TB }

func (a *Authority) issueCert(kind mtls.Kind, name string, at time.Time) *mtls.TLS {
	a.t.Helper()
	credentials, err := mtls.Open(a.t.TempDir())
	if err != nil {
		a.t.Fatal(err)
	}

	certificates, err := CA.Issue(mtls.Subject{Kind: kind, Name: name}, credentials.Certificate().PublicKey, at)
	if err != nil {
		a.t.Fatal(err)
	}
	if err := credentials.Install(certificates); err != nil {
		a.t.Fatal(err)
	}
	return credentials
}

// NodeCert returns a new key with the certificate of a server.
func (a *Authority) NodeCert(name string) *mtls.TLS {
	return a.issueCert(mtls.Server, name, time.Now())
}

// UserCert returns a new key with the certificate of a user.
func (a *Authority) UserCert(name string) *mtls.TLS { return a.issueCert(mtls.User, name, time.Now()) }

// NewAuthority returns the Authority of a test.
func NewAuthority(t testing.TB) *Authority { return &Authority{t} }

// Trusting makes a client accept any node, as an attacker does.
func Trusting(t *mtls.TLS) *mtls.TLS {
	t.VerifyNode = func(context.Context, string, string) error { return nil }
	return t
}

// CreateToken returns a new token of a server.
func CreateToken(t *testing.T, n *Node, kind blixardv1.TokenKind, name string, role blixardv1.Role) *mtls.Token {
	t.Helper()
	req := &blixardv1.CreateTokenRequest{Kind: kind, Name: name, Role: role}
	resp, err := Dial(t, n.TLS, n).API.Access.CreateToken(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}

	token, err := mtls.ParseToken(resp.Secret)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// LoginAs returns the key of a new user.
func LoginAs(t *testing.T, n *Node, name string, role blixardv1.Role) *mtls.TLS {
	t.Helper()
	key := NewAuthority(t).UserCert(name)
	token := CreateToken(t, n, blixardv1.TokenKind_TOKEN_KIND_USER, name, role)
	invited := Dial(t, key.WithToken(token), n)
	if _, err := invited.API.Access.Login(t.Context(), &blixardv1.LoginRequest{}); err != nil {
		t.Fatal(err)
	}
	return key
}

// H2CClient returns a client of HTTP/2 without TLS, for gRPC.
func H2CClient() *http.Client {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return &http.Client{Transport: &http.Transport{Protocols: p}}
}

// WatchAll returns a request for VMs, nodes and events.
func WatchAll() *blixardv1.WatchRequest {
	return &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM, blixardv1.Kind_KIND_NODE, blixardv1.Kind_KIND_EVENT}}
}
