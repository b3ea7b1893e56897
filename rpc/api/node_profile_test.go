package api_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

// readProfile returns a profile without its compression.
func readProfile(ctx context.Context, c *client.Client, node, kind string, duration time.Duration) (string, error) {
	req := &blixardv1.ProfileNodeRequest{Name: node, Kind: kind}
	if duration != 0 {
		req.Duration = durationpb.New(duration)
	}
	stream, err := c.API.Node.ProfileNode(ctx, req)
	if err != nil {
		return "", err
	}
	defer stream.Close()
	var file bytes.Buffer
	for stream.Receive() {
		file.Write(stream.Msg().Data)
	}
	if stream.Err() != nil {
		return "", stream.Err()
	}
	r, err := gzip.NewReader(&file)
	if err != nil {
		return "", err
	}
	profile, err := io.ReadAll(r)
	return string(profile), err
}

func TestProfileNode(t *testing.T) {
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, server, "ann", blixardv1.Role_ROLE_ADMIN), server)
	w.Lock()
	w.Down = true // a cluster without a quorum may be the reason for a profile
	w.Unlock()
	for _, x := range []struct {
		node, kind string
		duration   time.Duration
		want       string
		code       connect.Code
	}{
		{"n1", "cpu", time.Millisecond, "samples", 0}, {"n2", "cpu", time.Millisecond, "samples", 0},
		{"n2", "mutex", time.Millisecond, "contentions", 0}, {"n2", "block", time.Millisecond, "contentions", 0},
		{"n2", "heap", 0, "inuse_space", 0}, {"n1", "allocs", 0, "alloc_space", 0}, {"n1", "goroutine", 0, "TestProfileNode", 0},
		{"n2", "cpu", time.Hour, "out of range", connect.CodeInvalidArgument},
		{"n2", "heap", time.Second, "one moment", connect.CodeInvalidArgument},
		{"n1", "stack", 0, "not a kind", connect.CodeInvalidArgument},
		{"n3", "heap", 0, "n3", connect.CodeNotFound},
	} {
		got, err := readProfile(t.Context(), admin, x.node, x.kind, x.duration)
		if err != nil && connect.CodeOf(err) == x.code {
			got = err.Error()
		}
		if !strings.Contains(got, x.want) || (err == nil) != (x.code == 0) {
			t.Errorf("%v: %d bytes, %v", x, len(got), err)
		}
	}
}

func TestOnlyAdminsGetProfiles(t *testing.T) {
	t.Parallel()
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	other := &rpctest.Node{HostOnly: true}
	ca := rpctest.NewAuthority(t)
	rpctest.StartCluster(t, ca.NodeCert, server, host, other)
	for name, key := range map[string]*mtls.TLS{
		"an editor": rpctest.LoginAs(t, server, "ed", blixardv1.Role_ROLE_EDITOR), "a viewer": rpctest.LoginAs(t, server, "vi", blixardv1.Role_ROLE_VIEWER),
		"a stranger": ca.UserCert("eve"), "a host": rpctest.Trusting(other.TLS),
	} {
		for _, n := range []*rpctest.Node{server, host} {
			if n == host && key != other.TLS { // users don't accept the certificate of a host
				continue
			}
			c := rpctest.Dial(t, key, n)
			if _, err := readProfile(t.Context(), c, n.Name, "heap", 0); !apierr.IsDenial(err) {
				t.Errorf("ProfileNode of %s at %s: %v", name, n.Name, err)
			}
			stream, err := client.Service(c, hostv1connect.NewHostServiceClient).ReadProfile(t.Context(),
				&hostv1.ReadProfileRequest{Request: &blixardv1.ProfileNodeRequest{Kind: "heap"}})
			if err == nil {
				stream.Receive()
				err = stream.Err()
				stream.Close()
			}
			if code := connect.CodeOf(err); code != connect.CodePermissionDenied && code != connect.CodeUnauthenticated {
				t.Errorf("ReadProfile of %s at %s: %v", name, n.Name, err)
			}
		}
	}
}
