package gate_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestLogHasOnlyTheHashOfAToken(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	token := rpctest.CreateToken(t, n, blixardv1.TokenKind_TOKEN_KIND_API, "ci", blixardv1.Role_ROLE_EDITOR)
	_, err := rpctest.Dial(t, token.TLS(), n).API.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "web"})
	if log := fmt.Sprint(w.Commands); strings.Count(log, token.Hash()) != 2 || strings.Contains(log, token.Secret) || strings.Contains(log, token.String()) {
		t.Errorf("the log after the answer %v: %s", err, log)
	}
}

func TestLargeChangesOfOneUserStayOutOfTheLog(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{Log: slog.New(slog.DiscardHandler)}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	ann := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n)
	bob := rpctest.Dial(t, rpctest.LoginAs(t, n, "bob", blixardv1.Role_ROLE_ADMIN), n)
	send := func(c *client.Client, size int) connect.Code {
		_, err := c.API.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "web", Uid: strings.Repeat("x", size)})
		return connect.CodeOf(err)
	}
	before := len(w.Commands)
	sent := 0
	for ; send(ann, 3<<20) != connect.CodeResourceExhausted; sent++ {
		if sent > 20 {
			t.Fatal("there is no limit")
		}
	}
	if sent == 0 || len(w.Commands) != before+sent {
		t.Errorf("%d requests were accepted, and the log has %d", sent, len(w.Commands)-before)
	}
	small := send(ann, 1)
	other := send(bob, 3<<20)
	if small != connect.CodeNotFound || other != connect.CodeNotFound {
		t.Errorf("a small change: %v; another user: %v", small, other)
	}
}

func TestPatientUserCannotFillTheState(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	ann := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_EDITOR), n).API.Volume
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
		if resp[0].Error != nil {
			t.Fatal(resp[0].Error)
		}
	}
	entries := len(w.Commands)
	if err := create("more"); connect.CodeOf(err) != connect.CodeResourceExhausted || len(w.Commands) != entries {
		t.Fatalf("%d new entries: %v", len(w.Commands)-entries, err)
	}
	if _, err := ann.DeleteVolume(t.Context(), &blixardv1.DeleteVolumeRequest{Name: "v0"}); err != nil {
		t.Fatal(err)
	}
	if err := create("more"); err != nil {
		t.Error(err)
	}
}
