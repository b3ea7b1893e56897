package gate_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestWrongClockRefusesTokensButNotTheLocalAdmin(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	const path = blixardv1connect.AccessServiceListTokensProcedure
	token := rpctest.CreateToken(t, n, blixardv1.TokenKind_TOKEN_KIND_API, "ci", blixardv1.Role_ROLE_ADMIN)
	remote := httptest.NewRequest(http.MethodPost, path, nil)
	local := localRequest(t, path, "")
	for _, request := range []*http.Request{remote, local} {
		request.Header.Set("Authorization", "Bearer "+token.String())
	}

	g := gate.New(backend.Store{Node: n}, n.TLS, nil)
	g.Now = func() time.Time { return time.Now().AddDate(30, 0, 0) }
	if _, err := g.Admit(remote); !apierr.IsDenial(err) {
		t.Errorf("the token after its end: %v", err)
	}
	if _, err := g.Admit(local); err != nil {
		t.Errorf("the local admin: %v", err)
	}

	g.Now = time.Now
	if _, err := g.Admit(remote); err != nil {
		t.Errorf("the token after the correction of the clock: %v", err)
	}
}

func TestOpenRequestHasEndedWhenItsRevocationIsVerified(t *testing.T) {
	t.Parallel()
	first := &rpctest.Node{}
	second := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, first, second)
	admin := rpctest.Dial(t, first.TLS, first).API.Access
	demotion := &blixardv1.SetUserRoleRequest{Name: "local/" + second.Name, Role: blixardv1.Role_ROLE_NONE}

	hasEnded := false
	handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := admin.SetUserRole(t.Context(), demotion); err != nil {
			t.Fatal(err)
		}
		answer, err := admin.VerifyRevocations(t.Context(), &blixardv1.VerifyRevocationsRequest{OnlyServers: true})
		if err != nil || len(answer.Unconfirmed) > 0 {
			t.Fatal(answer, err)
		}
		hasEnded = r.Context().Err() != nil
	})
	second.Server.Gate.Wrap(handler).ServeHTTP(httptest.NewRecorder(), localRequest(t, gate.WatchPath, ""))
	if !hasEnded {
		t.Error("the request was still open")
	}
}
