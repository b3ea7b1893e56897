package hostapi_test

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/rpc/rpctest"
)

func TestFetchReportsMissingArtifact(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	_, err := n.Server.Hosts.Fetch(t.Context(), n.Address, rpctest.DigestOf(nil))
	if err == nil || !strings.Contains(err.Error(), "does not have") {
		t.Error(err)
	}
}
