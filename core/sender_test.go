package core

import (
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// invite admits a node with a key. A server is started.
func (v *testCluster) invite(key string, server bool) uint64 {
	v.t.Helper()
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: &logv1.CreateTokenOp{Hash: key, Kind: logv1.TokenKind_TOKEN_KIND_NODE, LifetimeMs: 60_000}}})
	n := v.doCommand(1, &logv1.Command{Credential: &logv1.Credential{Key: key, Token: key},
		Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: key, Address: key, Server: server, Host: !server, MaxClusterVersion: cluster.MaxClusterVersion}}}).GetNode()
	b, err := Join(Identity{ClusterID: "c", Generation: 1, ID: n.GetId(), Address: key, Server: true, Key: key}, v.nodes[1].node.Status().Servers)
	if err != nil {
		v.t.Fatal(err)
	}
	if server {
		v.addNode(n.Id, b)
	}
	v.runFor(10 * second)
	return n.Id
}

func bootstrapped(t *testing.T) *testCluster {
	v := newTestCluster(t)
	b, err := Bootstrap(Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "n1", Server: true, Key: "n1"}, BootstrapConfig{}, v.currentTime())
	if err != nil {
		t.Fatal(err)
	}
	v.addNode(1, b)
	v.runFor(5 * second)
	return v
}

func TestSecondServerVotesWithTheThird(t *testing.T) {
	v := bootstrapped(t)
	for i, voters := range []int{1, 3} {
		id := v.invite(fmt.Sprint("n", i+2), true)
		if meta := v.nodes[id].node.State().Meta(); len(meta.Voters) != voters {
			t.Errorf("%d servers: %v", i+2, meta)
		}
	}
}

func TestServerAcceptsRaftOnlyFromServers(t *testing.T) {
	v := bootstrapped(t)
	server := v.invite("n2", true)
	host := v.invite("host", false)
	const later = 1000
	for name, c := range map[string]struct {
		from   uint64
		sender Sender
		want   bool
	}{
		"a server":                     {server, Sender{Key: "n2"}, true},
		"a host":                       {host, Sender{Key: "host"}, false},
		"a host as a server":           {server, Sender{Key: "host"}, false},
		"a stranger":                   {later, Sender{Key: "new"}, false},
		"endorsed by a server":         {later, Sender{"new", []Endorsement{{later, later, "n2"}}}, true},
		"endorsed for another id":      {later + 1, Sender{"new", []Endorsement{{later, later, "n2"}}}, false},
		"endorsed by a host":           {later, Sender{"new", []Endorsement{{later, later, "host"}}}, false},
		"endorsed by a new server":     {later, Sender{"new", []Endorsement{{later, later, "x"}, {later - 1, later - 1, "n1"}}}, true},
		"endorsed by a removed server": {later, Sender{"new", []Endorsement{{later, later, "x"}, {2, 2, "n1"}}}, false},
		"a removed server":             {2, Sender{"x", []Endorsement{{2, 2, "n1"}}}, false},
	} {
		if v.nodes[1].node.accepts(Receive{Envelope: &logv1.Envelope{From: c.from}, Raft: &raftpb.Message{}, Sender: c.sender}) != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
	}
}

func TestOnlyUnappliedEndorsementsIntroduceLeader(t *testing.T) {
	joins := func(r *rig) *rig { return r.join(r.self, r.peer) }
	type introduction struct {
		start  func(*rig) *rig
		since  uint64
		signer string
		want   bool
	}
	runCases(t, map[string]introduction{
		"after the state":                {(*rig).open, diskRevision + 1, "key12", true},
		"within the state":               {(*rig).open, diskRevision, "key12", false},
		"signer left the state":          {(*rig).open, diskRevision + 1, "key5", false},
		"after this server's admission":  {joins, selfID + 1, "key12", true},
		"before this server's admission": {joins, selfID, "key12", false},
		"unknown signer":                 {joins, selfID + 1, "key13", false},
		"to a host":                      {func(r *rig) *rig { return r.startHost() }, diskRevision + 1, "key12", false},
	}, func(r *rig, c introduction) {
		r.cfg.Servers = []*logv1.Node{contactFor(5, voting)}
		c.start(r)
		for _, address := range []string{"address19", ""} {
			in := r.raftFrom(strangerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(diskTerm)})
			in.Envelope.Address = address
			in.Sender.Endorsements = []Endorsement{{strangerID, c.since, c.signer}}
			answers := r.wait(10 * second).step(in).sent(raftpb.MsgHeartbeatResp)
			r.expect(len(answers) > 0, c.want)
			if c.want {
				r.expect([]string{answers[0].Address, answers[0].Key, answers[0].Envelope.Address}, "address19", "key19", "")
			}
		}
	})
}

func TestMessageNamesSenderAndRecipient(t *testing.T) {
	r := newRig(t)
	r.id.Address = "the address when it joined"
	r.cfg.Servers = []*logv1.Node{contactFor(thirdID, voting)}
	delete(r.records, "n/"+string(indexKey(thirdID)))
	list := r.lead().tick().sent(raftpb.MsgHeartbeat)
	for i, to := range []*logv1.Node{r.peer, r.third} {
		r.expect([]any{list[i].To, list[i].Address, list[i].Key, list[i].Envelope}, to.Id, to.Address, to.Key,
			&logv1.Envelope{ClusterId: "c", Generation: rigGeneration, From: selfID, To: to.Id, MaxClusterVersion: rigVersion, Address: r.self.Address})
	}
}

// The list of a Grant lacks joining servers, and one of them may lead when the state is sent.
func TestNewServerKeepsItsFirstListOfServers(t *testing.T) {
	r := newRig(t)
	r.self.Host = &logv1.HostState{}
	r.join(r.self, r.peer, r.third).receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(diskTerm)})
	r.step(Observed{Inventory: true}).answer(&logv1.Grant{Servers: []*logv1.Node{r.peer}})
	r.expect(r.receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{}).recipients(raftpb.MsgHeartbeatResp), thirdID)
}

func TestEvictedNodeSendsNoAddresses(t *testing.T) {
	for _, lost := range []bool{false, true} {
		r := newRig(t)
		r.peer.Lost = lost
		r.host.Lost = lost
		r.open()
		for from, e := range map[*logv1.Node]*logv1.Envelope{r.host: helloEnvelope(&logv1.Hello{}), r.peer: serverListEnvelope(&logv1.ServerList{})} {
			e.From = from.Id
			r.expect(r.node.accepts(Receive{Envelope: e, Sender: Sender{Key: from.Key}}), !lost)
		}
	}
}

func TestNodeOfBackupIsIgnoredUntilReview(t *testing.T) {
	for _, isReviewed := range []bool{false, true} {
		r := newRig(t)
		r.meta.Recovery = &logv1.Recovery{Reviewed: isReviewed, Restorer: &logv1.Credential{Key: r.self.Key}}
		r.open()

		hello := helloEnvelope(&logv1.Hello{})
		hello.From = r.host.Id
		r.expect(r.node.accepts(Receive{Envelope: hello, Sender: Sender{Key: r.host.Key}}), isReviewed)
	}
}
