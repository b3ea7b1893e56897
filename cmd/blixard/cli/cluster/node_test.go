package cluster

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestAddressOfDockersBridgeNeedsNoAdmin(t *testing.T) {
	notesFor := func(addresses ...string) string {
		node := &blixardv1.Node{Name: "n2", Status: &blixardv1.NodeStatus{UnacceptedAddresses: addresses}}
		return strings.Join(unacceptedAddresses(node), "\n")
	}

	if got := notesFor("172.17.0.1/16"); got != "" {
		t.Errorf("with only Docker: %s", got)
	}
	if got := notesFor("172.17.0.1/16", "172.17.0.9/24"); !strings.Contains(got, "'blixard node accept-address n2 172.17.0.9/24'") {
		t.Errorf("with another address: %s", got)
	}
}
