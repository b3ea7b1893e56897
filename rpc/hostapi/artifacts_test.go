package hostapi_test

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestFetchReportsMissingArtifact(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	_, err := n.Server.Hosts.Fetch(t.Context(), &logv1.ArtifactSource{Artifact: &blixardv1.ImageRef{Digest: rpctest.DigestOf(nil)}, Addresses: []string{n.Address}})
	if err == nil || !strings.Contains(err.Error(), "does not have") {
		t.Error(err)
	}
}
