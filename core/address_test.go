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

const (
	// startOfClone is a start number that no disk of an addressCluster has.
	startOfClone = 7
	// laterTerm is a term that no addressCluster reaches by its elections.
	laterTerm = 50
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
	s.submit(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: name, Key: name, Server: server, Host: !server, MaxClusterVersion: cluster.MaxClusterVersion}}})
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

// reconnect continues a process that stop has returned, as if it had only been cut off.
func (s *addressCluster) reconnect(n *addressNode) { s.at[n.node.cfg.Address] = n }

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

	server := "the server at " + n.node.cfg.Address
	recorded := s.record(n.node.id.Name)
	status := n.node.Status()
	expectEqual(s.t, "the error of "+server, n.err, nil)
	expectEqual(s.t, "the wait of "+server, waitNames[status.Wait], "none")
	expectEqual(s.t, "the recorded address of "+server, recorded.Address, n.node.cfg.Address)
	expectEqual(s.t, "the recorded start of "+server, recorded.Start, n.node.cfg.Seed)
	expectEqual(s.t, "the applied index of "+server, status.Applied, s.leader().node.Status().Applied)
}

var waitNames = map[Wait]string{
	0:                "none",
	WaitsForAnswer:   "WaitsForAnswer",
	WaitsForQuorum:   "WaitsForQuorum",
	WaitsForCommit:   "WaitsForCommit",
	WaitsForOriginal: "WaitsForOriginal",
}

// expectWait checks that a server waits for a reason, and has taken no part in Raft.
func (s *addressCluster) expectWait(n *addressNode, want Wait) {
	s.t.Helper()
	server := "the server at " + n.node.cfg.Address
	status := n.node.Status()
	expectEqual(s.t, "the error of "+server, n.err, nil)
	expectEqual(s.t, "the wait of "+server, waitNames[status.Wait], waitNames[want])
	expectEqual(s.t, server+" leads", status.Leading, false)
	expectEqual(s.t, "the Raft messages of "+server, n.countSent(isRaftMessage), 0)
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

// addressesOfSent returns the address of each sent message of a kind.
func (n *addressNode) addressesOfSent(is func(Message) bool) (addresses []string) {
	for _, m := range n.sent {
		if is(m) {
			addresses = append(addresses, m.Address)
		}
	}
	return addresses
}

func (n *addressNode) startNumber() uint64 { return n.node.server.startNumber() }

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

// restart replaces the process at an address with a new one, and lets it run for 3 s.
func (s *addressCluster) restart(address string) *addressNode {
	n := s.start(s.stop(address), Config{Address: address})
	s.run(3 * second)
	return n
}

func TestEachStartIsRecordedWithOneEntry(t *testing.T) {
	s := newAddressCluster(t, 3)

	for range 3 {
		before := s.leader().lastIndex()
		c := s.restart("c")

		expectEqual(t, "the entries for one start", s.leader().lastIndex()-before, 1)
		s.expectMember(c)
	}
}

func TestLeaderRecordsItsOwnStart(t *testing.T) {
	s := newAddressCluster(t, 3)
	s.run(3 * second)

	// The start number of a process is the seed of its configuration.
	leader := s.leader()
	expectEqual(t, "the recorded start of the leader", s.record(leader.node.id.Name).Start, leader.node.cfg.Seed)
	s.expectMember(leader)
}

func TestRestartedServerSendsEachOtherServerOneHello(t *testing.T) {
	s := newAddressCluster(t, 3)

	for range 3 {
		c := s.restart("c")
		expectEqual(t, "the recipients of Hellos", c.addressesOfSent(isHello), []string{"a", "b"})
	}
}

func TestServerDropsStartNumbersBeforeTheRecordedOne(t *testing.T) {
	s := newAddressCluster(t, 3)

	for range 3 {
		recorded := s.record("c").Start
		c := s.restart("c")

		hello := c.sent[slices.IndexFunc(c.sent, isHello)].Envelope.GetHello()
		expectEqual(t, "the start numbers in the Hello", hello.Starts, []uint64{recorded, c.startNumber()})
	}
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

// moveWithoutQuorum stops b, and moves c to the address x. So a is alone, and can't record the move.
func moveWithoutQuorum(t *testing.T) (s *addressCluster, b, moved *addressNode) {
	s = newAddressCluster(t, 3)
	b = s.stop("b")
	moved = s.start(s.stop("c"), Config{Address: "x"})
	s.run(6 * second)
	return s, b, moved
}

func TestRestartDoesNotEndTheWaitForQuorum(t *testing.T) {
	s, _, moved := moveWithoutQuorum(t)
	s.expectWait(moved, WaitsForQuorum)

	for range 3 {
		s.expectWait(s.restart("x"), WaitsForQuorum)
	}
}

func TestMovedServerWaitsForAnswerOnceAllOthersAreGone(t *testing.T) {
	s, _, moved := moveWithoutQuorum(t)

	s.stop("a")
	s.run(3 * second)

	s.expectWait(moved, WaitsForAnswer)
}

func TestWaitingServerRepeatsItsHellosAtEachInterval(t *testing.T) {
	const (
		intervals    = 6
		otherServers = 2
	)
	s, _, _ := moveWithoutQuorum(t)
	moved := s.restart("x") // the first process has met a as the leader, and sends it a second Hello

	moved.sent = nil
	s.run(intervals * helloInterval)
	expectEqual(t, "the Hellos while a answers", moved.countSent(isHello), intervals*otherServers)

	s.stop("a")
	moved.sent = nil
	s.run(intervals * helloInterval)
	expectEqual(t, "the Hellos while no server answers", moved.countSent(isHello), intervals*otherServers)
}

func TestNewLeaderGivesTheOriginalTimeToRespond(t *testing.T) {
	s, b, _ := moveWithoutQuorum(t)

	s.start(b, Config{Address: "b"})
	s.leader() // waits for the election
	s.run(contactTimeout - 100*milli)

	expectEqual(t, "the recorded address of the moved server", s.record("c").Address, "c")
}

func TestMovedServerIsAdmittedAfterRestartsWithoutQuorum(t *testing.T) {
	s, b, moved := moveWithoutQuorum(t)
	for range 3 {
		moved = s.restart("x")
	}

	s.start(s.stop("a"), Config{Address: "a"})
	s.start(b, Config{Address: "b"})
	s.leader() // waits for the election
	s.run(contactTimeout)

	s.expectMember(moved)
}

// moveWithLostAdmission moves c to the address x with --moved. For 10 s, the network loses each snapshot that would admit it.
func moveWithLostAdmission(t *testing.T) (s *addressCluster, moved *addressNode) {
	s = newAddressCluster(t, 3)
	s.drop = func(_ *addressNode, m Message) bool { return hasSnapshot(m) }
	s.at["a"].sent = nil

	moved = s.start(s.stop("c"), Config{Address: "x", Moved: true})
	s.run(10 * second)

	expectEqual(t, "the recorded address of the moved server", s.record("c").Address, "x")
	return s, moved
}

func TestConfirmationDoesNotReplaceLostAdmission(t *testing.T) {
	s, moved := moveWithLostAdmission(t)
	s.expectWait(moved, WaitsForCommit)
}

func TestLeaderRepeatsLostAdmission(t *testing.T) {
	s, _ := moveWithLostAdmission(t)

	// The first snapshot follows contactTimeout, and the second one admissionRetry later.
	expectEqual(t, "the recipients of snapshots", s.at["a"].addressesOfSent(hasSnapshot), []string{"x", "x"})
}

// The cluster has recorded a start that the server has never applied. Its disk must keep that number, or it would count as an outdated clone.
func TestServerWithLostAdmissionCanRestartAndMoveAgain(t *testing.T) {
	s, _ := moveWithLostAdmission(t)

	// Each of these starts adds a number to the disk, and the cluster records none of them.
	s.drop = func(_ *addressNode, m Message) bool { return isHello(m) }
	for range 3 {
		s.start(s.stop("x"), Config{Address: "x"})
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

// uncommittedClone is a cluster whose leader a has an entry for a clone of c, and no quorum to commit it.
// The server b is cut off, and the original c is connected.
type uncommittedClone struct {
	*addressCluster
	b, original, clone *addressNode
	committed          uint64 // the index before the entry of the clone
}

func newUncommittedClone(t *testing.T) *uncommittedClone {
	s := &uncommittedClone{addressCluster: newAddressCluster(t, 3)}

	// The original is cut off until it counts as gone.
	s.original = s.stop("c")
	s.run(3 * second)

	// The leader proposes the clone before it notices the loss of b.
	s.b = s.stop("b")
	s.committed = s.at["a"].lastIndex()
	s.clone = s.start(s.original, Config{Address: "x"})
	s.run(300 * milli)

	s.reconnect(s.original)
	return s
}

// Rule 2. Otherwise a and the original would be a majority.
func TestOriginalCompletesNoQuorumOnceItsCloneIsProposed(t *testing.T) {
	forEachCase(t, map[string]func(*uncommittedClone){
		"the original acknowledges no entry":                       func(*uncommittedClone) {},
		"the original gives no vote after a restart of the leader": func(s *uncommittedClone) { s.restart("a") },
	}, func(t *testing.T, disturb func(*uncommittedClone)) {
		s := newUncommittedClone(t)

		disturb(s)
		s.run(5 * second)

		a := s.at["a"]
		expectEqual(t, "the last index of a", a.lastIndex(), s.committed+1)
		expectEqual(t, "the last index of the original", s.original.lastIndex(), s.committed)
		expectEqual(t, "the commit index of a", a.node.Status().Committed, s.committed)
		expectEqual(t, "a leads", a.node.Status().Leading, false)
	})
}

func TestProposedCloneIsAdmittedWhenTheQuorumReturns(t *testing.T) {
	s := newUncommittedClone(t)

	// Without a quorum, a steps down. After its restart, the proposal exists only as an uncommitted entry on its disk.
	s.run(5 * second)
	s.restart("a")

	// For contactTimeout after a Hello of the original, a would send the admission to the old address.
	s.stop("c")
	s.run(contactTimeout)
	s.reconnect(s.b)

	s.expectMember(s.clone)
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

// Of two voters, a clone would need a leader for its admission, and the leader would need its vote.
func TestCloneDoesNotReplaceServerThatADemotionHasCountedOn(t *testing.T) {
	s := newAddressCluster(t, 3)
	s.submit(&logv1.Command{Op: &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: "b"}}})

	// The change of the voters is still under way when c is gone, and its clone starts.
	s.drop = func(_ *addressNode, m Message) bool { return m.Raft.GetType() == raftpb.MsgApp }
	s.run(second)
	original := s.stop("c")
	s.run(3 * second)
	clone := s.start(original, Config{Address: "x"})
	s.run(second)
	s.drop = nil
	s.run(5 * second)
	expectEqual(t, "the number of voters", len(s.at["a"].node.State().Meta().Voters), 2)

	s.reconnect(original)

	s.expectMember(original)
	s.expectWait(clone, WaitsForOriginal)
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

// totalMove gives all servers new addresses at once, so no quorum can record them.
type totalMove struct {
	addresses []string
	wantWait  Wait
}

var totalMoves = map[string]totalMove{
	"one server":    {addresses: []string{"x"}, wantWait: WaitsForAnswer},
	"three servers": {addresses: []string{"x", "y", "z"}, wantWait: WaitsForQuorum},
}

// begin returns a cluster with the hosts "stays" and "moves", whose servers have run at their new addresses for 3 s.
func (m totalMove) begin(t *testing.T) *addressCluster {
	s := newAddressCluster(t, len(m.addresses))
	s.join("stays", false)
	s.join("moves", false)

	oldAddresses := []string{"a", "b", "c"}
	for i, address := range m.addresses {
		s.start(s.stop(oldAddresses[i]), Config{Address: address, ServerAddresses: m.addresses})
	}
	s.run(3 * second)
	return s
}

// confirm restarts the servers with --moved.
func (m totalMove) confirm(s *addressCluster) {
	for _, address := range m.addresses {
		s.start(s.stop(address), Config{Address: address, ServerAddresses: m.addresses, Moved: true})
	}
}

// complete confirms the move, moves one host too, and gives the hosts time to find the servers.
func (m totalMove) complete(s *addressCluster) {
	m.confirm(s)
	s.start(s.stop("moves"), Config{Address: "moved", ServerAddresses: m.addresses})
	s.run(70 * second)
}

func TestServersThatAllMoveWaitWithoutConfirmation(t *testing.T) {
	forEachCase(t, totalMoves, func(t *testing.T, move totalMove) {
		s := move.begin(t)

		for _, address := range move.addresses {
			s.expectWait(s.at[address], move.wantWait)
		}
	})
}

func TestConfirmedMoveLeavesTheOthersTimeToRefuse(t *testing.T) {
	forEachCase(t, totalMoves, func(t *testing.T, move totalMove) {
		s := move.begin(t)

		move.confirm(s)
		s.run(contactTimeout - 100*milli)

		s.expectWait(s.at["x"], move.wantWait)
	})
}

func TestConfirmationAdmitsServersThatAllMove(t *testing.T) {
	forEachCase(t, totalMoves, func(t *testing.T, move totalMove) {
		s := move.begin(t)

		move.confirm(s)

		for _, address := range move.addresses {
			s.expectMember(s.at[address])
		}
	})
}

// The leader calls the host that has stayed. The host that has moved tries its configured addresses.
func TestHostsFindServersThatHaveAllMoved(t *testing.T) {
	forEachCase(t, totalMoves, func(t *testing.T, move totalMove) {
		s := move.begin(t)

		move.complete(s)

		for name, address := range map[string]string{"stays": "stays", "moves": "moved"} {
			status := s.at[address].node.Status()
			expectEqual(t, "the host that "+name+" has a lease", status.Granted, true)
			expectEqual(t, "the first server of the host that "+name, status.Servers[0].Address, "x")
			expectEqual(t, "the recorded address of the host that "+name, s.record(name).Address, address)
			expectEqual(t, "the own address of the host that "+name, status.Identity.Address, address)
		}
	})
}

func TestSearchEndsOnceHostsHaveFoundMovedServers(t *testing.T) {
	forEachCase(t, totalMoves, func(t *testing.T, move totalMove) {
		s := move.begin(t)
		move.complete(s)

		s.at["moved"].sent = nil
		s.leader().sent = nil
		s.run(10 * second)

		expectEqual(t, "the Hellos of the host that has moved", s.at["moved"].countSent(isHello), 0)
		expectEqual(t, "the Hellos of the host that has stayed", s.at["stays"].countSent(isHello), 0)
		expectEqual(t, "the calls of the leader", s.leader().countSent(isServerList), 0)
	})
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

// claimTakenAddress stops the hosts g at "left" and h at "right". It then starts g at "right", which is still recorded for h.
func claimTakenAddress(t *testing.T) (s *addressCluster, h *addressNode) {
	s = newAddressCluster(t, 1)
	s.join("g", false)
	s.join("h", false)
	s.start(s.stop("g"), Config{Address: "left"})
	s.start(s.stop("h"), Config{Address: "right"})
	s.run(15 * second)

	h = s.stop("right")
	s.start(s.stop("left"), Config{Address: "right"})
	s.run(15 * second)
	return s, h
}

func TestHostAtTakenAddressIsRecordedWithoutAddress(t *testing.T) {
	s, _ := claimTakenAddress(t)

	expectEqual(t, "the recorded address of g", s.record("g").Address, "")
	expectEqual(t, "the recorded address of h", s.record("h").Address, "right")
}

func TestHostAtTakenAddressCausesNoFurtherEntries(t *testing.T) {
	s, _ := claimTakenAddress(t)
	before := s.leader().lastIndex()

	s.run(5 * second)

	expectEqual(t, "the new entries", s.leader().lastIndex()-before, 0)
}

func TestTakenAddressIsRecordedOnceItsOwnerHasMoved(t *testing.T) {
	s, h := claimTakenAddress(t)

	s.start(h, Config{Address: "left"})
	s.run(5 * second)

	expectEqual(t, "the recorded address of g", s.record("g").Address, "right")
	expectEqual(t, "the recorded address of h", s.record("h").Address, "left")
}

func TestLeaderKeepsCallingHostThatIsSuspect(t *testing.T) {
	const wantCalls = 10
	s := newAddressCluster(t, 1)
	s.join("h", false)
	leader := s.leader()

	// A call is due at the first tick after one and a half renewal intervals.
	renewal := int64(leader.node.State().Settings().RenewMs) * milli
	callInterval := renewal*3/2 + 100*milli

	s.stop("h")
	leader.sent = nil
	s.run(wantCalls * callInterval)

	expectEqual(t, "the host is suspect", s.record("h").Host.Suspect, true)
	expectEqual(t, "the calls", leader.countSent(isServerList), wantCalls)
}

// returnToUnknownLeader starts a host whose only stored server has moved, and has become a follower. The
// host rejects the calls of the leader, because that server has joined after the host's last contact.
func returnToUnknownLeader(t *testing.T) (s *addressCluster, follower, host *addressNode) {
	s = newAddressCluster(t, 1)
	s.join("h", false)
	host = s.stop("h")

	s.join("b", true)
	s.join("c", true)
	s.run(10 * second)
	follower = s.start(s.stop("a"), Config{Address: "x"})
	s.expectMember(follower)

	follower.sent = nil
	host = s.start(host, Config{Address: "h"})
	s.run(60 * second)

	expectEqual(t, "the moved server leads", follower.node.Status().Leading, false)
	return s, follower, host
}

func TestFollowerCallsHostThatLacksTheLeader(t *testing.T) {
	_, follower, host := returnToUnknownLeader(t)

	called := slices.Compact(follower.addressesOfSent(isServerList))
	expectEqual(t, "the nodes that the follower has called", called, []string{"h"})
	expectEqual(t, "the host has a lease", host.node.Status().Granted, true)
}

func TestFollowerStopsCallingHostThatHasReturned(t *testing.T) {
	s, follower, _ := returnToUnknownLeader(t)

	follower.sent = nil
	s.run(2 * followerCallInterval)

	expectEqual(t, "the calls", follower.countSent(isServerList), 0)
}

// addressedKinds are the Raft messages that leaders and candidates address to a start number (rule 2).
var addressedKinds = map[string]raftpb.MessageType{
	"append":    raftpb.MsgApp,
	"heartbeat": raftpb.MsgHeartbeat,
	"snapshot":  raftpb.MsgSnap,
	"handover":  raftpb.MsgTimeoutNow,
	"vote":      raftpb.MsgVote,
	"pre-vote":  raftpb.MsgPreVote,
}

// answersAfterRestart stops all servers, and starts c at an address. It returns the number of c's answers to a message of a later term.
func (s *addressCluster) answersAfterRestart(address string, kind raftpb.MessageType, toStart uint64) int {
	a := s.stop("a")
	s.stop("b")
	c := s.start(s.stop("c"), Config{Address: address})

	message := &raftpb.Message{Type: &kind, Term: proto.Uint64(laterTerm)}
	return len(s.deliver(a, c, &logv1.Envelope{ToStart: toStart}, message))
}

func TestServerAnswersMessageForEarlierStartOfItsDisk(t *testing.T) {
	forEachCase(t, addressedKinds, func(t *testing.T, kind raftpb.MessageType) {
		s := newAddressCluster(t, 3)
		earlierStart := s.at["c"].startNumber()

		expectAtLeast(t, "the answers", s.answersAfterRestart("c", kind, earlierStart), 1)
	})
}

func TestServerIgnoresMessageForStartThatItsDiskLacks(t *testing.T) {
	forEachCase(t, map[string]uint64{"the start of a clone": startOfClone, "no start": 0}, func(t *testing.T, toStart uint64) {
		forEachCase(t, addressedKinds, func(t *testing.T, kind raftpb.MessageType) {
			s := newAddressCluster(t, 3)

			expectEqual(t, "the answers", s.answersAfterRestart("c", kind, toStart), 0)
		})
	})
}

func TestWaitingServerIgnoresMessageForTheOriginal(t *testing.T) {
	forEachCase(t, addressedKinds, func(t *testing.T, kind raftpb.MessageType) {
		s := newAddressCluster(t, 3)
		startOfOriginal := s.at["c"].startNumber()

		expectEqual(t, "the answers", s.answersAfterRestart("x", kind, startOfOriginal), 0)
	})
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

// Each message would have an effect if a server had sent it.
func TestLeaderIgnoresHostThatActsAsServer(t *testing.T) {
	type forgery struct {
		envelope *logv1.Envelope
		raft     *raftpb.Message
	}

	forEachCase(t, map[string]forgery{
		"a Hello with start numbers causes no entry": {
			envelope: helloEnvelope(&logv1.Hello{Address: "x", Starts: []uint64{0, startOfClone}}),
		},
		"a later term beside a Hello does not depose the leader": {
			envelope: helloEnvelope(&logv1.Hello{}),
			raft:     &raftpb.Message{Type: raftpb.MsgAppResp.Enum(), Term: proto.Uint64(laterTerm)},
		},
		"a ServerList with another start does not stop the leader as outdated": {
			envelope: serverListEnvelope(&logv1.ServerList{Revision: 99, Start: startOfClone}),
		},
	}, func(t *testing.T, c forgery) {
		s := newAddressCluster(t, 1)
		s.join("h", false)
		leader := s.leader()
		before := leader.lastIndex()

		s.deliver(s.at["h"], leader, c.envelope, c.raft)

		expectEqual(t, "the error of the leader", leader.err, nil)
		expectEqual(t, "the new entries", leader.lastIndex()-before, 0)
		expectEqual(t, "the server still leads", leader.node.Leads() != 0, true)
	})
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
