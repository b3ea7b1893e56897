package core

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// addressCluster is a test cluster that delivers messages by address and key, so that one id can run twice.
type addressCluster struct {
	t     *testing.T
	now   int64
	count uint64
	at    map[string]*addressNode
	drop  func(from *addressNode, m Message) bool
}

type addressNode struct {
	testNode
	sent    []Message
	err     error
	stalled bool // writes do not complete
}

// newAddressCluster starts servers at a, b, c and so on. The first one leads.
func newAddressCluster(t *testing.T, servers int) *addressCluster {
	s := &addressCluster{t: t, now: 1000 * second, at: map[string]*addressNode{}}
	bootstrap := BootstrapConfig{Settings: &logv1.Settings{LeaseMs: record.CautiousLeaseMs}}
	s.install("a")(Bootstrap(Identity{ClusterID: "c", Generation: 1, Name: "a", Address: "a", Server: true, Key: "a"}, bootstrap, Time{}))
	for _, name := range strings.Split("bcde"[:servers-1], "") {
		s.join(name, true)
	}
	return s
}

func (s *addressCluster) install(address string) func(Batch, error) {
	return func(b Batch, err error) {
		if err != nil {
			s.t.Fatal(err)
		}
		n := &addressNode{}
		n.disk = [Tables]map[string][]byte{{}, {}, {}}
		n.writeBatch(b)
		s.start(n, Config{Address: address})
		s.run(3 * second)
	}
}

func (s *addressCluster) submit(cmd *logv1.Command) {
	s.count++
	cmd.RequestId = fmt.Sprintf("0-%032d", s.count)
	s.step(s.leader(), Request{ID: s.count, Command: cmd})
}

func (s *addressCluster) write() {
	s.submit(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "absent"}}})
}

func (s *addressCluster) join(name string, server bool) {
	s.submit(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: name, Key: name, Server: server, Host: !server, MaxClusterVersion: 1}}})
	id := Identity{ClusterID: "c", Generation: 1, ID: s.record(name).Id, Name: name, Address: name, Key: name, Server: server, Host: !server}
	s.install(name)(Join(id, s.leader().node.Status().Servers))
}

func (n *addressNode) copyDisk() *addressNode {
	c := &addressNode{}
	for t := range n.disk {
		c.disk[t] = maps.Clone(n.disk[t])
	}
	return c
}

// start runs a process with a clone of a disk.
func (s *addressCluster) start(disk *addressNode, cfg Config) *addressNode {
	n := disk.copyDisk()
	s.count++
	cfg.Seed = s.count << 32
	cfg.BootID = "boot"
	n.node, n.err = Open(cfg, (&testCluster{}).diskImage(&n.testNode), Time{Boot: s.now})
	if n.err != nil {
		s.t.Fatal(n.err)
	}
	s.at[cfg.Address] = n
	if n.node.id.Host {
		s.step(n, Observed{Inventory: true, Facts: &logv1.HostFacts{}})
	}
	return n
}

func (s *addressCluster) stop(address string) *addressNode {
	defer delete(s.at, address)
	return s.at[address]
}

func (s *addressCluster) step(n *addressNode, in Input) {
	if n.err != nil {
		return
	}
	var out Output
	out, n.err = n.node.Step(Time{Boot: s.now}, in)
	for _, m := range out.Messages {
		n.sent = append(n.sent, m)
		to := s.at[m.Address]
		if to == nil || to.node.id.Key != m.Key || (s.drop != nil && s.drop(n, m)) {
			continue
		}
		r, _ := Unpack(proto.CloneOf(m.Pack()))
		if m.State != nil {
			r.Envelope.Snapshot = encodeMessage(m.State.Encode())
		}
		r.Sender.Key = n.node.id.Key
		s.step(to, r)
	}
	if out.Write != nil && !n.stalled {
		n.writeBatch(*out.Write)
		s.step(n, Wrote{out.Write.Seq})
	}
}

// deliver passes one message to a node, and returns what the node sends in turn.
func (s *addressCluster) deliver(from, to *addressNode, e *logv1.Envelope, m *raftpb.Message) []Message {
	e.ClusterId = "c"
	e.Generation = 1
	e.From = from.node.id.ID
	e.To = to.node.id.ID
	if m != nil {
		m.From = &e.From
		m.To = &e.To
	}
	to.sent = nil
	s.step(to, Receive{Envelope: e, Raft: m, Sender: Sender{Key: from.node.id.Key}})
	return to.sent
}

func (s *addressCluster) run(d int64) {
	for end := s.now + d; s.now < end; {
		s.now += 100 * milli
		for _, address := range slices.Sorted(maps.Keys(s.at)) {
			s.step(s.at[address], Tick{})
		}
	}
}

func (s *addressCluster) leader() *addressNode {
	s.t.Helper()
	for range 300 {
		for _, n := range s.at {
			if n.node.Leads() != 0 {
				return n
			}
		}
		s.run(100 * milli)
	}
	s.t.Fatal("there is no leader")
	return nil
}

func (s *addressCluster) record(name string) *logv1.Node {
	s.t.Helper()
	return s.leader().node.State().NodeByName(name)
}

// expectMember checks that the cluster has recorded a server's process, and replicates to it.
func (s *addressCluster) expectMember(n *addressNode) {
	s.t.Helper()
	s.write()
	s.run(3 * second)
	r := s.record(n.node.id.Name)
	st := n.node.Status()
	if n.err != nil || r.Address != n.node.cfg.Address || r.Start != n.node.cfg.Seed || st.Wait != 0 || st.Applied != s.leader().node.Status().Applied {
		s.t.Fatalf("the server at %s: %v, %+v, recorded as %v", n.node.cfg.Address, n.err, st, r)
	}
}

func (s *addressCluster) expectWait(n *addressNode, want Wait) {
	s.t.Helper()
	if st := n.node.Status(); st.Wait != want || st.Leading || n.err != nil || n.countSent(isRaftMessage) > 0 {
		s.t.Fatalf("want the wait %d: %+v, %v, %d Raft messages", want, st, n.err, n.countSent(isRaftMessage))
	}
}

func (s *addressCluster) expectRefused(n *addressNode) {
	s.t.Helper()
	s.run(3 * second)
	if !errors.Is(n.err, ErrOutdated) {
		s.t.Fatalf("the server at %s is not refused: %v", n.node.cfg.Address, n.err)
	}
}

func isRaftMessage(m Message) bool { return m.Raft != nil }
func isHello(m Message) bool       { return m.Envelope.GetHello() != nil }
func isServerList(m Message) bool  { return m.Envelope.GetServerList() != nil }
func hasSnapshot(m Message) bool   { return m.State != nil }

func (n *addressNode) countSent(is func(Message) bool) (count int) {
	for _, m := range n.sent {
		if is(m) {
			count++
		}
	}
	return count
}

func (n *addressNode) lastIndex() uint64 {
	last, _ := n.node.server.log.LastIndex()
	return last
}

func helloEnvelope(h *logv1.Hello) *logv1.Envelope {
	return &logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: h}}
}

func serverListEnvelope(d *logv1.ServerList) *logv1.Envelope {
	return &logv1.Envelope{Body: &logv1.Envelope_ServerList{ServerList: d}}
}

func TestEachStartIsRecordedOnce(t *testing.T) {
	s := newAddressCluster(t, 3)
	for range 3 {
		before := s.leader().lastIndex()
		c := s.start(s.stop("c"), Config{Address: "c"})
		s.run(3 * second)
		entries := s.leader().lastIndex() - before
		numbers := c.node.server.starts.numbers
		if entries != 1 || len(numbers) != 2 || c.countSent(isHello) != 2 {
			t.Fatalf("%d entries, %d Hellos, numbers %v", entries, c.countSent(isHello), numbers)
		}
		s.expectMember(c)
	}
	s.expectMember(s.at["a"])
}

func TestMovedServerIsAdmitted(t *testing.T) {
	for _, name := range []string{"a", "c"} {
		s := newAddressCluster(t, 3)
		n := s.start(s.stop(name), Config{Address: "x"})
		s.run(1900 * milli)
		s.expectWait(n, WaitsForOriginal)
		s.leader()
		s.run(3 * second)
		s.expectMember(n)
		s.stop("b") // the quorum needs the moved server, also after its restart
		n = s.start(s.stop("x"), Config{Address: "x"})
		s.run(5 * second)
		s.expectMember(n)
	}
}

func TestMovedServerWaitsThroughRestartsWithoutQuorum(t *testing.T) {
	s := newAddressCluster(t, 3)
	b := s.stop("b")
	n := s.stop("c")
	for range 4 {
		n = s.start(n, Config{Address: "x"})
		s.run(6 * second)
		s.expectWait(n, WaitsForQuorum)
	}
	a := s.stop("a")
	s.run(3 * second)
	s.expectWait(n, WaitsForAnswer)
	if hellos := n.countSent(isHello); hellos != 2*18 {
		t.Errorf("%d Hellos to two servers in 9 s", hellos)
	}
	s.start(a, Config{Address: "a"})
	s.start(b, Config{Address: "b"})
	s.leader()
	s.run(1900 * milli) // a new leader gives the original time to respond
	if s.record("c").Address != "c" {
		t.Error("the move is recorded at once")
	}
	s.expectMember(n)
}

func TestLostAdmissionStrandsNoServer(t *testing.T) {
	s := newAddressCluster(t, 3)
	s.drop = func(_ *addressNode, m Message) bool { return hasSnapshot(m) }
	s.at["a"].sent = nil
	n := s.start(s.stop("c"), Config{Address: "x", Moved: true})
	s.run(10 * second)
	s.expectWait(n, WaitsForCommit)
	if sent := s.at["a"].countSent(hasSnapshot); sent != 2 || s.record("c").Address != "x" {
		t.Fatalf("%d snapshots for %v", sent, s.record("c"))
	}
	s.drop = func(from *addressNode, m Message) bool { return isHello(m) }
	for range 3 {
		n = s.start(n, Config{Address: "x"})
		s.run(second)
	}
	s.drop = nil
	s.expectMember(s.start(s.stop("x"), Config{Address: "y"}))
}

func TestStartIsAnnouncedOnlyWhenDurable(t *testing.T) {
	s := newAddressCluster(t, 3)
	n := s.start(s.stop("c"), Config{Address: "c"})
	n.stalled = true
	s.run(3 * second)
	if n.countSent(isHello) > 0 {
		t.Error("the server has sent a number that a crash would lose")
	}
	s.expectMember(s.start(n, Config{Address: "c"}))
}

func TestCloneWithOldNumberIsRefused(t *testing.T) {
	for _, cfg := range []Config{{Address: "x"}, {Address: "x", Moved: true}, {Address: "c"}} {
		s := newAddressCluster(t, 3)
		old := s.at["c"].copyDisk()
		s.expectMember(s.start(s.stop("c"), Config{Address: "c"}))
		original := s.stop("c")
		s.run(3 * second)
		s.expectRefused(s.start(old, cfg))
		s.expectMember(s.start(original, Config{Address: "c"}))
	}
}

func TestCloneDoesNotDisplaceRunningOriginal(t *testing.T) {
	for _, name := range []string{"a", "c"} {
		s := newAddressCluster(t, 3)
		n := s.start(s.at[name], Config{Address: "x", Moved: true, MaxClusterVersion: 9})
		s.run(10 * second)
		s.expectWait(n, WaitsForOriginal)
		before := s.leader().lastIndex()
		s.expectMember(s.at[name])
		if s.leader().lastIndex() != before+1 {
			t.Error("the clone has caused entries")
		}
	}
}

func TestCloneGetsWhatTheOriginalHasAcknowledged(t *testing.T) {
	s := newAddressCluster(t, 3)
	old := s.at["c"].copyDisk()
	s.write()
	original := s.stop("c")
	n := s.start(old, Config{Address: "x"})
	s.expectMember(n)
	s.at["c"] = original // was only cut off
	s.expectRefused(original)
	s.expectRefused(s.start(original, Config{Address: "c"}))
	s.expectMember(n)
}

func TestOriginalStopsCountingBeforeTheCommit(t *testing.T) {
	s := newAddressCluster(t, 3)
	a := s.at["a"]
	original := s.stop("c")
	s.run(3 * second)
	b := s.stop("b")
	before := a.lastIndex()
	n := s.start(original, Config{Address: "x"})
	s.run(100 * milli * 3)
	s.at["c"] = original
	for range 2 {
		s.run(5 * second)
		if st := a.node.Status(); a.lastIndex() != before+1 || original.lastIndex() != before || st.Committed != before || st.Leading {
			t.Fatalf("after %d, the logs end at %d and %d: %+v", before, a.lastIndex(), original.lastIndex(), st)
		}
		a = s.start(a, Config{Address: "a"})
	}
	s.stop("c")
	s.at["b"] = b
	s.expectMember(n)
}

func TestCloneDoesNotBlockServersThatNeedTheOriginal(t *testing.T) {
	s := newAddressCluster(t, 2)
	a := s.at["a"]
	b := s.stop("b")
	before := a.lastIndex()
	s.now += 5 * second // the leader was paused
	s.start(b, Config{Address: "x"})
	s.run(second)
	if a.lastIndex() != before {
		t.Error("the leader has proposed a move that it can't commit")
	}
}

func TestMovedServerWithHigherTermIsAdmitted(t *testing.T) {
	s := newAddressCluster(t, 3)
	c := s.stop("c")
	c.writeBatch(Batch{Ops: []Op{putMessage(Meta, keyHardState, &raftpb.HardState{Term: proto.Uint64(50)})}})
	n := s.start(c, Config{Address: "x"})
	s.run(15 * second)
	s.expectMember(n)
}

func TestMovedServerFindsMovedLeader(t *testing.T) {
	s := newAddressCluster(t, 5)
	e := s.stop("e")
	d := s.start(s.stop("d"), Config{Address: "x"})
	s.expectMember(d)
	s.at["a"].node.server.raft.TransferLeader(d.node.id.ID)
	s.run(3 * second)
	if s.leader() != d {
		t.Fatal("the moved server does not lead")
	}
	s.expectMember(s.start(e, Config{Address: "y"}))
}

func TestAllServersMoveWithConfirmation(t *testing.T) {
	for _, addresses := range [][]string{{"x"}, {"x", "y", "z"}} {
		s := newAddressCluster(t, len(addresses))
		s.join("stays", false)
		s.join("moves", false)
		for i, address := range addresses {
			s.start(s.stop("abc"[i:i+1]), Config{Address: address, ServerAddresses: addresses})
		}
		s.run(3 * second)
		for _, address := range addresses {
			s.expectWait(s.at[address], min(Wait(len(addresses)), WaitsForQuorum))
			s.start(s.at[address], Config{Address: address, ServerAddresses: addresses, Moved: true})
		}
		s.run(1900 * milli) // the others get time to refuse
		s.expectWait(s.at["x"], min(Wait(len(addresses)), WaitsForQuorum))
		moves := s.start(s.stop("moves"), Config{Address: "moved", ServerAddresses: addresses})
		for _, address := range addresses {
			s.expectMember(s.at[address])
		}
		s.run(60 * second)
		for _, host := range []*addressNode{s.at["stays"], moves} {
			if st := host.node.Status(); !st.Granted || st.Servers[0].Address != "x" || s.record(st.Identity.Name).Address != st.Identity.Address {
				t.Errorf("servers at %v: %+v", addresses, st)
			}
		}
		moves.sent = nil
		s.leader().sent = nil
		s.run(10 * second)
		if moves.countSent(isHello)+s.at["stays"].countSent(isHello)+s.leader().countSent(isServerList) > 0 {
			t.Error("the search continues")
		}
	}
}

// The others get no Hello until the start is durable, so they could not have refused a clone.
func TestMovedServerWaitsForRefusalsAfterItsFirstWrite(t *testing.T) {
	s := newAddressCluster(t, 3)
	s.stop("a")
	s.stop("b")
	moved := s.start(s.stop("c"), Config{Address: "x", Moved: true})
	moved.stalled = true
	s.run(2 * contactTimeout)
	if moved.node.Status().Wait == 0 {
		t.Error("the server takes part before it has announced its start")
	}
}

func TestOnlyNodeMovesWithoutConfirmation(t *testing.T) {
	s := newAddressCluster(t, 1)
	s.expectMember(s.start(s.stop("a"), Config{Address: "x"}))
}

func TestHostsSwapAddresses(t *testing.T) {
	s := newAddressCluster(t, 1)
	s.join("g", false)
	s.join("h", false)
	g := s.stop("g")
	h := s.stop("h")
	s.start(g, Config{Address: "h"})
	s.run(15 * second)
	before := s.leader().lastIndex()
	s.run(5 * second)
	if s.record("g").Address != "" || s.record("h").Address != "h" || s.leader().lastIndex() != before {
		t.Fatalf("%v, %v", s.record("g"), s.record("h"))
	}
	s.start(h, Config{Address: "g"})
	s.run(5 * second)
	if s.record("g").Address != "h" || s.record("h").Address != "g" {
		t.Errorf("%v, %v", s.record("g"), s.record("h"))
	}
}

func TestLeaderCallsHostThatMissesRenewals(t *testing.T) {
	s := newAddressCluster(t, 1)
	s.join("h", false)
	a := s.at["a"]
	h := s.stop("h")
	a.sent = nil
	s.run(46 * second)
	if a.countSent(isServerList) != 10 {
		t.Errorf("%d calls", a.countSent(isServerList))
	}
	moved := []*logv1.Node{{Id: 1, Key: "a", Address: "x", Server: logv1.ServerState_SERVER_STATE_VOTER}}
	s.step(h, Tick{})
	for i, d := range []*logv1.ServerList{{LeaderId: 1, Revision: 99}, {Servers: moved, Revision: 99}, {Servers: moved, LeaderId: 1, Revision: 99}} {
		s.now += 100 * milli
		if sent := s.deliver(a, h, serverListEnvelope(d), nil); (len(sent) == 1 && sent[0].Address == "x") != (i == 2) {
			t.Errorf("%v: the host sends %v", d, sent)
		}
	}
}

// The host rejects the calls of a leader that has joined after its last contact.
func TestFollowerCallsHostThatLacksTheLeader(t *testing.T) {
	s := newAddressCluster(t, 1)
	s.join("h", false)
	h := s.stop("h")
	s.join("b", true)
	s.join("c", true)
	s.run(10 * second)
	s.expectMember(s.start(s.stop("a"), Config{Address: "x"}))
	h = s.start(h, Config{Address: "h"})
	s.run(60 * second)
	if !h.node.Status().Granted || s.leader() == s.at["x"] {
		t.Fatalf("%+v", h.node.Status())
	}
	s.at["x"].sent = nil
	s.run(20 * second)
	if s.at["x"].countSent(isServerList) > 0 {
		t.Error("the calls continue")
	}
}

func TestRequestsForAnotherDiskAreIgnored(t *testing.T) {
	s := newAddressCluster(t, 3)
	a := s.stop("a")
	c := s.stop("c")
	s.stop("b")
	for _, kind := range []raftpb.MessageType{raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap, raftpb.MsgTimeoutNow, raftpb.MsgVote, raftpb.MsgPreVote} {
		for number, want := range map[uint64]bool{c.node.cfg.Seed: true, 7: false, 0: false} {
			sent := s.deliver(a, s.start(c, Config{Address: "c"}), &logv1.Envelope{ToStart: number}, &raftpb.Message{Type: &kind, Term: proto.Uint64(50)})
			if len(sent) > 0 != want {
				t.Errorf("%v for the start %d: %d answers", kind, number, len(sent))
			}
		}
		n := s.start(c, Config{Address: "x"})
		if sent := s.deliver(a, n, &logv1.Envelope{ToStart: c.node.cfg.Seed}, &raftpb.Message{Type: &kind, Term: proto.Uint64(50)}); len(sent) > 0 {
			t.Errorf("a waiting server answers %v for the original", kind)
		}
	}
}

func TestOnlyCurrentLeaderChangesItsRoute(t *testing.T) {
	s := newAddressCluster(t, 3)
	a := s.stop("a")
	c := s.at["c"]
	for i, want := range []string{"a", "x"} {
		m := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), Term: proto.Uint64(a.node.Leads() - 1 + uint64(i))}
		if sent := s.deliver(a, c, &logv1.Envelope{ToStart: c.node.cfg.Seed, Address: "x"}, m); len(sent) != 1 || sent[0].Address != want {
			t.Errorf("term %d: %v", m.GetTerm(), sent)
		}
	}
}

func TestHelloChangesTheRouteOnlyForCurrentDisk(t *testing.T) {
	s := newAddressCluster(t, 3)
	b := s.at["b"]
	c := s.at["c"]
	current := []uint64{c.node.cfg.Seed, 7}
	revision := b.node.Status().Applied
	long := strings.Repeat("x", cluster.MaxAddress)
	for h, want := range map[*logv1.Hello]bool{
		{Starts: current}:                             true,
		{Starts: current, Waiting: true}:              false,
		{Starts: []uint64{7}, Revision: revision}:     false,
		{Starts: []uint64{7}, Revision: revision + 1}: true,
		{Revision: revision + 1}:                      false,
		{Starts: current, Address: long}:              true,
		{Starts: current, Address: long + "x"}:        false,
	} {
		s.now += contactTimeout
		h.Address = cmp.Or(h.Address, "x")
		s.deliver(c, b, helloEnvelope(h), nil)
		if (b.node.addressOf(c.node.id.ID) != "c") != want {
			t.Errorf("%v: want %t", h, want)
		}
	}
}

func TestHostCannotRecordOrRefuseStarts(t *testing.T) {
	s := newAddressCluster(t, 1)
	s.join("h", false)
	a := s.at["a"]
	h := s.at["h"]
	before := a.lastIndex()
	s.deliver(h, a, helloEnvelope(&logv1.Hello{Address: "x", Starts: []uint64{0, 7}}), nil)
	s.deliver(h, a, helloEnvelope(&logv1.Hello{}), &raftpb.Message{Type: raftpb.MsgAppResp.Enum(), Term: proto.Uint64(50)})
	s.deliver(h, a, serverListEnvelope(&logv1.ServerList{Revision: 99, Start: 7}), nil)
	if a.err != nil || a.lastIndex() != before || a.node.Leads() == 0 {
		t.Errorf("%v, %+v", a.err, a.node.Status())
	}
}

func TestOlderStateDoesNotRefuseServer(t *testing.T) {
	s := newAddressCluster(t, 2)
	b := s.at["b"]
	for i, want := range []error{nil, ErrOutdated} {
		s.deliver(s.at["a"], b, serverListEnvelope(&logv1.ServerList{Revision: b.node.Status().Applied - 1 + uint64(i), Start: 7}), nil)
		if b.err != want {
			t.Errorf("got %v, want %v", b.err, want)
		}
	}
}

func TestLastStartFollowsTheLog(t *testing.T) {
	a := newAddressCluster(t, 1).at["a"]
	s := a.node.server
	end := a.lastIndex()
	first := a.node.cfg.Seed
	for _, c := range []struct{ index, node, previous, start, want uint64 }{
		{0, 1, first, 6, first}, // is applied already
		{1, 1, first, 7, 7},
		{2, 1, first, 8, 7}, // a second clone
		{3, 2, 7, 9, 7},
		{4, 1, 7, 10, 10},
		{4, 1, 7, 0, 7}, // replaces the entry before
		{1, 2, 0, 0, first},
	} {
		op := &logv1.SetAddressOp{NodeId: c.node, PreviousStart: c.previous, Start: c.start}
		decision := &logv1.Decision{Index: end + c.index, Command: &logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: op}}}
		s.noteStarts([]*raftpb.Entry{{Index: proto.Uint64(decision.Index), Data: encodeMessage(decision)}})
		if got := s.lastStart(1); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestDeposedLeaderSendsNoEntries(t *testing.T) {
	s := newAddressCluster(t, 3)
	a := s.at["a"]
	a.stalled = true
	s.write()
	s.write() // waits for the disk
	s.deliver(s.at["b"], a, &logv1.Envelope{}, &raftpb.Message{Type: raftpb.MsgAppResp.Enum(), Term: proto.Uint64(50)})
	a.stalled = false
	s.step(a, Wrote{a.node.server.writer.seq})
	if a.countSent(isRaftMessage) > 0 {
		t.Errorf("sent %v", a.sent)
	}
}

func TestChangeOfNodeDoesNotRepeatAdmission(t *testing.T) {
	s := newAddressCluster(t, 3)
	s.drop = func(_ *addressNode, m Message) bool { return hasSnapshot(m) }
	s.at["a"].sent = nil
	s.start(s.stop("c"), Config{Address: "x"})
	s.run(3 * second)
	begun := s.now
	for i := range 4 {
		s.submit(&logv1.Command{
			Op:   &logv1.Command_PatchTags{PatchTags: &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NODE, Name: "c"}},
			Tags: &logv1.TagChange{Labels: map[string]string{"n": fmt.Sprint(i)}},
		})
		s.run(helloInterval)
	}
	sent := s.at["a"].countSent(hasSnapshot)
	most := 2 + (s.now-begun)/admissionRetry
	if sent == 0 || int64(sent) > most {
		t.Errorf("%d snapshots, want 1 to %d", sent, most)
	}
}

func TestWaitingServerAnswersAtTheNewAddressOfTheLeader(t *testing.T) {
	r := newRig(t).open()
	r.node.server.starts.wait = WaitsForAnswer
	r.serverList(&logv1.ServerList{LeaderId: peerID, Servers: []*logv1.Node{{Id: peerID, Address: "moved"}}})
	r.expect(r.node.addressOf(peerID), "moved")
}
