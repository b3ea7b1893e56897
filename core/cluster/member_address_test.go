package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// startedServerScene returns the host ant at "ant:1", and the server at "server:1" with the start number 7.
func startedServerScene(t *testing.T) *scene {
	s := newScene(t, "ant")
	s.apply(&logv1.SetAddressOp{NodeId: FirstID, Start: 7})
	return s
}

func TestFirstStartOfAServerIsRecordedWithoutAMove(t *testing.T) {
	s := startedServerScene(t)
	s.wantNode("server", fields{"Address": "server:1", "Start": 7})
	s.wantEvents()
}

func TestSetAddressRecordsOnlyPossibleAddressesAndStarts(t *testing.T) {
	type request = logv1.SetAddressOp
	for _, c := range []struct {
		name, node string
		op         *request
		want       fields
		wantEvents int
	}{
		{
			name: "a start that does not follow the recorded one is ignored",
			node: "server", op: &request{Address: "new:1", Start: 8},
			want: fields{"Address": "server:1", "Start": 7},
		},
		{
			name: "a start that follows the recorded one is recorded with its address",
			node: "server", op: &request{Address: "new:1", Start: 8, PreviousStart: 7},
			want: fields{"Address": "new:1", "Start": 8}, wantEvents: 1,
		},
		{
			name: "a move without a start keeps the recorded start",
			node: "server", op: &request{Address: "new:1"},
			want: fields{"Address": "new:1", "Start": 7}, wantEvents: 1,
		},
		{
			name: "a server gets even the address of another node",
			node: "server", op: &request{Address: "ant:1", Start: 8, PreviousStart: 7},
			want: fields{"Address": "ant:1", "Start": 8}, wantEvents: 1,
		},
		{
			name: "a start of a host is ignored",
			node: "ant", op: &request{Address: "new:1", Start: 7},
			want: fields{"Address": "ant:1", "Start": 0},
		},
		{
			name: "an unchanged address adds no event",
			node: "ant", op: &request{Address: "ant:1"},
			want: fields{"Address": "ant:1", "Start": 0},
		},
		{
			name: "a host gets a free address",
			node: "ant", op: &request{Address: "new:1"},
			want: fields{"Address": "new:1", "Start": 0}, wantEvents: 1,
		},
		{
			name: "a host that claims the address of another node loses its own",
			node: "ant", op: &request{Address: "server:1"},
			want: fields{"Address": "", "Start": 0}, wantEvents: 1,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := startedServerScene(t)
			s.apply(edited(c.op, fields{"NodeId": s.id(c.node)}))
			s.wantNode(c.node, c.want)
			wantThat(t, "the number of new events", len(s.lastEvents()), c.wantEvents)
		})
	}
}

func TestHostThatLostItsAddressGetsAFreeOne(t *testing.T) {
	s := startedServerScene(t)
	s.apply(&logv1.SetAddressOp{NodeId: s.id("ant"), Address: "server:1"})

	s.apply(&logv1.SetAddressOp{NodeId: s.id("ant"), Address: "new:1"})
	s.wantNode("ant", fields{"Address": "new:1"})
	s.wantEvents(event{"NodeMoved", "", "ant", text.NodeWithAddress.With("new:1")})
}

func TestAddressOfAnUnknownNodeIsIgnored(t *testing.T) {
	s := startedServerScene(t)
	s.apply(&logv1.SetAddressOp{NodeId: 99, Address: "new:1"})
	wantEqual(t, s.Node(99), nil)
	s.wantEvents()
}

// A restore erases the disks of the servers, so their start numbers begin again.
func TestRestoreForgetsTheStartOfAServer(t *testing.T) {
	s := startedServerScene(t)
	server := &logv1.AddNodeOp{Name: "server", Address: "server:1", Server: true, MaxClusterVersion: MaxClusterVersion}
	wantAccepted(t, s.apply(&logv1.RestoreOp{NodeId: FirstID, Node: server}))
	s.wantNode("server", fields{"Start": 0})
}

func TestHasOnlyIsTrueForTheSoleNode(t *testing.T) {
	wantRule(t, "an empty state has only the server", New().HasOnly(FirstID), false)

	s := newScene(t)
	wantRule(t, "a new cluster has only the server", s.HasOnly(FirstID), true)

	ant := s.addHost("ant")
	wantRule(t, "a cluster of two has only the server", s.HasOnly(FirstID), false)
	wantRule(t, "a cluster of two has only the host", s.HasOnly(ant), false)
}
