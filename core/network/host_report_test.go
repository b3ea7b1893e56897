package network

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestReportOfAHostIsBounded(t *testing.T) {
	key := bytes.Repeat([]byte{1}, keyBytes)
	owner := &logv1.Node{Id: 1, Host: &logv1.HostState{Network: &logv1.HostNetwork{PublicKey: key}}}
	host := &logv1.Node{Id: 2, Host: &logv1.HostState{}}
	view := View{Owners: &Index{}}
	view.Owners.UpdateNetwork(nil, &logv1.ClusterNetwork{Spec: &logv1.NetworkSpec{Cidr: "10.210.0.0/16"}})
	view.Owners.UpdateNode(nil, owner)
	report := &logv1.HostNetwork{
		Mode: 9, Detail: "\x1b[2J" + strings.Repeat("ä", 1000), PublicKey: key,
		Addresses: []string{"web", "10.0.0.2/24", "10.210.0.5/32", "::ffff:10.210.0.5/128", "169.254.169.254/32", Prefix6("").String()},
		Routes:    slices.Repeat([]string{"10.0.0.0/24"}, 1000), UnreachablePeers: []uint64{3, 2, 0, 1, 3},
		PortConflicts: []*logv1.PortConflict{{VmUid: "7-1", Port: 80, Program: "a\nb", Node: "other"}},
	}
	want := &logv1.HostNetwork{
		Mode: logv1.NetworkMode_NETWORK_MODE_NONE, Detail: "[2J" + strings.Repeat("ä", 148), Addresses: []string{"10.0.0.2/24"},
		Routes: report.Routes[:maxRoutes], UnreachablePeers: []uint64{1, 3},
		PortConflicts: []*logv1.PortConflict{{VmUid: "7-1", Port: 80, Protocol: blixardv1.Protocol_PROTOCOL_TCP, Program: "ab"}},
	}
	for _, r := range []*logv1.HostNetwork{report, want} { // the leader cleans a report, and Apply does so again
		if got := CleanReport(host, r, view); !proto.Equal(got, want) {
			t.Errorf("got %v\nwant %v", got, want)
		}
	}
	if CleanReport(owner, report, view).PublicKey == nil {
		t.Error("the owner has lost its key")
	}
	view.Owners.UpdateNode(owner, &logv1.Node{Id: 1, Host: owner.Host, Lost: true})
	if CleanReport(host, report, view).PublicKey == nil {
		t.Error("the key of a lost node is not free")
	}
}
