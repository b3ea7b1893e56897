package backend_test

import (
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/rpctest"
)

// The local state may lag, so only a current state can deny a request.
func TestDecideNeedsAQuorumOnlyToDeny(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).Down = true
	for answer, want := range map[*logv1.Error]logv1.ErrorCode{
		nil: 0,
		{Code: logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED}: logv1.ErrorCode_ERROR_CODE_NO_QUORUM,
	} {
		err := backend.Store{Node: n}.CheckWithFreshRetry(t.Context(), func(*cluster.State) *logv1.Error { return answer })
		if apierr.Code(err) != want {
			t.Errorf("for the answer %v: %v", answer, err)
		}
	}
}
