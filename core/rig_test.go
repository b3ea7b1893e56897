package core

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The numbers of a rig all differ, so that a value in the wrong field fails a test.
const (
	selfID     = 11
	peerID     = 12
	thirdID    = 13
	hostID     = 17
	strangerID = 19

	rigGeneration = 4
	rigEpoch      = 9
	rigSeed       = 7000
	rigVersion    = cluster.MaxClusterVersion + 2
	diskTerm      = 6
	leaderTerm    = diskTerm + 1
	diskRevision  = 200
	diskTime      = 77 * second // the logged time
	openedAt      = 1000 * second

	renewMs = 2000
	shortMs = 14_000
	longMs  = 90_000
)

const (
	joining = logv1.ServerState_SERVER_STATE_JOINING
	learner = logv1.ServerState_SERVER_STATE_LEARNER
	voting  = logv1.ServerState_SERVER_STATE_VOTER
	leaving = logv1.ServerState_SERVER_STATE_LEAVING
	fenced  = logv1.EpochState_EPOCH_STATE_FENCED
)

// rig runs a single node, and the test plays its peers, disk and clock. No entry is committed
// unless the test acknowledges it. The cluster has the voters self, peer and third, and one host.
type rig struct {
	*testing.T

	// A test may edit these before it opens the node.
	cfg                     Config
	id                      Identity
	meta                    *logv1.Meta
	self, peer, third, host *logv1.Node
	records                 map[string]proto.Message // by their keys in the state

	node          *Node
	now           int64
	disk          testNode
	slowDisk      bool // batches wait for finishWrite
	inFlight      *Batch
	cutOff        bool   // peer does not answer Raft heartbeats and candidates
	silent        uint64 // the only server that does not count as answering during a wait
	lastHeartbeat Message
	discards      bool           // see discardCommands
	lastDiscarded *logv1.Command // in any step

	// The effects of the last step, with those of the automatic answers.
	out       Output
	entries   []*raftpb.Entry
	discarded []*logv1.Command
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, now: openedAt, records: map[string]proto.Message{}, cfg: Config{Seed: rigSeed, BootID: "boot", ElectionTicks: 100, MaxClusterVersion: rigVersion}}
	r.meta = &logv1.Meta{
		ClusterId: "c", Generation: rigGeneration, Applied: diskRevision, AppliedTerm: diskTerm, LoggedTime: diskTime,
		Voters: []uint64{selfID, peerID, thirdID}, Settings: record.DefaultSettings(),
	}
	r.meta.Settings.RenewMs = renewMs
	r.meta.Settings.LeaseMs = shortMs
	r.meta.Settings.LongLeaseMs = longMs
	r.records["m"] = r.meta
	r.records["w/default"] = &logv1.ClusterNetwork{Name: "default", Spec: &logv1.NetworkSpec{Cidr: "10.210.0.0/16", Cidr6: "fd00::/64"}}
	r.self = r.addNode(selfID, voting)
	r.peer = r.addNode(peerID, voting)
	r.third = r.addNode(thirdID, voting)
	r.host = r.addNode(hostID, 0)
	r.self.Start = rigSeed
	r.host.Host = &logv1.HostState{
		BootId: "boot", Epoch: rigEpoch, EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Sequence: 40, Revision: 160,
		Facts: &logv1.HostFacts{MachineIds: []string{"uuid:original"}}, Allocated: &logv1.Resources{},
	}
	r.id = identityOf(r.self)
	for t := range r.disk.disk {
		r.disk.disk[t] = map[string][]byte{}
	}
	return r
}

// runCases runs check for each case, with a new rig.
func runCases[C any](t *testing.T, cases map[string]C, check func(*rig, C)) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) { check(newRig(t), c) })
	}
}

// contactFor returns the public part of a node's record.
func contactFor(id uint64, state logv1.ServerState) *logv1.Node {
	return &logv1.Node{Id: id, Name: fmt.Sprint("n", id), Address: fmt.Sprint("address", id), Key: fmt.Sprint("key", id), Server: state}
}

func threeVoters() []*logv1.Node {
	return []*logv1.Node{contactFor(selfID, voting), contactFor(peerID, voting), contactFor(thirdID, voting)}
}

func identityOf(n *logv1.Node) Identity {
	return Identity{ClusterID: "c", Generation: rigGeneration, ID: n.Id, Name: n.Name, Address: n.Address, Key: n.Key, Server: cluster.IsServer(n), Host: n.Host != nil}
}

func (r *rig) addNode(id uint64, state logv1.ServerState) *logv1.Node {
	n := contactFor(id, state)
	n.MaxClusterVersion = rigVersion
	r.records["n/"+string(indexKey(id))] = n
	return n
}

// addVM adds a VM that was placed on the host at a revision.
func (r *rig) addVM(name string, revision uint64) *logv1.VM {
	vm := &logv1.VM{
		Name: name, Uid: name + "-uid", Run: true, AssignmentRevision: revision, Spec: &blixardv1.VMSpec{}, Status: &logv1.VMStatus{},
		Placement: &logv1.Placement{NodeId: hostID, Epoch: rigEpoch, Incarnation: &logv1.Incarnation{Generation: rigGeneration, Index: revision}},
	}
	r.records["v/"+name] = vm
	return vm
}

// edits change the records of a rig.
type edits []func(*rig)

func isSuspect(r *rig) { r.host.Host.Suspect = true }
func isFenced(r *rig)  { r.host.Host.EpochState = fenced }
func isOff(r *rig)     { r.host.Host.Off = true }
func isLost(r *rig)    { r.host.Lost = true }
func isNew(r *rig)     { r.host.Host = &logv1.HostState{} }

// awaitsFence gives the host a VM whose deletion only a fence can complete.
func awaitsFence(r *rig) {
	vm := r.addVM("deleted", 130)
	vm.Deleting = true
	vm.Placement.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
}

func hasLease(class logv1.LeaseClass, ms uint32) func(*rig) {
	return func(r *rig) {
		p := r.addVM("leased", 140).Placement
		p.Lease = class
		p.LeaseMs = ms
	}
}

func (r *rig) with(list ...func(*rig)) *rig {
	for _, edit := range list {
		edit(r)
	}
	return r
}

// loadState returns a state with the rig's records.
func (r *rig) loadState() *cluster.State {
	state, err := cluster.Load(func(yield func(k, v []byte) bool) {
		for key, m := range r.records {
			yield([]byte(key), logv1.Encode(m))
		}
	})
	r.must(err)
	return state
}

func (r *rig) time() Time          { return Time{Boot: r.now, Wall: r.now + 1e18} }
func (r *rig) image() DiskContents { return new(testCluster).diskImage(&r.disk) }

// open starts a server that has the rig's records.
func (r *rig) open() *rig {
	r.disk.writeBatch(firstBatch(r.id, r.loadState()))
	return r.restart()
}

// join starts a node that has only a list of servers.
func (r *rig) join(n *logv1.Node, servers ...*logv1.Node) *rig {
	r.id = identityOf(n)
	b, err := Join(r.id, servers)
	r.must(err)
	r.disk.writeBatch(b)
	return r.restart()
}

func (r *rig) restart() *rig {
	r.Helper()
	var err error
	r.node, err = Open(r.cfg, r.image(), r.time())
	r.must(err)
	r.inFlight = nil
	r.slowDisk = false
	return r.step(nil)
}

// follow starts a follower of peer.
func (r *rig) follow() *rig {
	return r.open().receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{})
}

// lead starts a leader that has won an ordinary election, and has committed its first entry.
func (r *rig) lead() *rig {
	r.open().node.server.leadership.observe(r.now, false)
	return r.campaign().commit()
}

func (r *rig) campaign() *rig {
	r.must(r.node.server.raft.Campaign())
	return r.step(nil)
}

// finishEarlyCampaign ticks until the campaign after a PeerLost is over. No time passes.
func (r *rig) finishEarlyCampaign() *rig {
	for range r.node.server.campaignTicks {
		r.tick()
	}
	return r
}

func (r *rig) lastIndex() uint64 {
	last, _ := r.node.server.log.LastIndex()
	return last
}

// propose lets the leader propose a command of its own, which precedes the requests of its batch.
func (r *rig) propose(cmd *logv1.Command) *rig {
	r.node.server.leading.propose(cmd)
	return r.step(nil)
}

// discardCommands takes the leader's own commands out of its queue after each step, as if they had no effect. They still
// count as proposals, so a test sees when the leader repeats them.
func (r *rig) discardCommands() *rig {
	r.discards = true
	return r
}

// commitLastDiscarded ends discardCommands, and lets the last command take effect after all.
func (r *rig) commitLastDiscarded() *rig {
	r.discards = false
	r.node.server.leading.queue.proposedUntil = 0
	if r.lastDiscarded == nil {
		return r
	}
	return r.propose(r.lastDiscarded).commit()
}

func (r *rig) commit() *rig { return r.acknowledge(peerID, r.lastIndex()) }

func (r *rig) acknowledge(from, index uint64) *rig {
	return r.receiveFrom(from, raftpb.MsgAppResp, &raftpb.Message{Index: &index})
}

// replicate sends a follower committed entries from peer.
func (r *rig) replicate(commands ...*logv1.Command) *rig {
	m := r.appendAfter(r.lastIndex(), diskTerm, commands...)
	m.Commit = new(r.lastIndex() + uint64(len(commands)))
	return r.receiveFrom(peerID, raftpb.MsgApp, m)
}

// appendAfter returns a message with entries of a term, which follow an entry of diskTerm.
// They are decided on the node's state.
func (r *rig) appendAfter(index, term uint64, commands ...*logv1.Command) *raftpb.Message {
	state := r.loadState()
	if r.node != nil && r.node.hasState() {
		state = r.node.View()
	}
	base := loadRecords(r, state, func(meta *logv1.Meta) {
		meta.Applied = index
		meta.AppliedTerm = term
	})

	batch := base.NewBatch(nil)
	m := &raftpb.Message{Term: &term, Index: &index, LogTerm: proto.Uint64(diskTerm)}
	for i, cmd := range commands {
		m.Entries = append(m.Entries, &raftpb.Entry{Index: new(index + 1 + uint64(i)), Term: &term, Data: batch.Decide(cmd)})
	}
	return m
}

// loadRecords returns a copy of a state with an edited Meta.
func loadRecords(r *rig, state *cluster.State, edit func(*logv1.Meta)) *cluster.State {
	meta := proto.CloneOf(state.Meta())
	edit(meta)

	loaded, err := cluster.Load(func(yield func(k, v []byte) bool) {
		state.Records(func(key string, value []byte) {
			if key != "m" {
				yield([]byte(key), value)
			}
		})
		yield([]byte("m"), logv1.Encode(meta))
	})
	r.must(err)
	return loaded
}

// snapshotAt returns a snapshot from peer, with the rig's records.
func (r *rig) snapshotAt(index uint64) Receive {
	r.meta.Applied = index
	state := r.loadState()
	in := r.raftFrom(peerID, raftpb.MsgSnap, &raftpb.Message{Term: proto.Uint64(diskTerm), Snapshot: &raftpb.Snapshot{Metadata: startMeta(state)}})
	in.Envelope.Snapshot = logv1.Encode(state.Encode())
	return in
}

func (r *rig) wait(d int64) *rig {
	r.now += d
	if r.node != nil && r.node.hasState() {
		for n := range r.node.State().Servers {
			if n.Id != r.silent {
				r.node.server.contactOf(n.Id).answeredAt = r.now
			}
		}
	}
	return r
}

func (r *rig) tick() *rig { return r.step(Tick{}) }

func (r *rig) step(in Input) *rig {
	r.Helper()
	r.must(r.tryStep(in))
	return r
}

// tryStep gives the node an input, and then the answers of the disk and of peer.
func (r *rig) tryStep(in Input) error {
	r.out = Output{}
	r.entries = nil
	r.discarded = nil
	if r.discards {
		if l := r.node.server.leading; l != nil {
			l.queue.proposedUntil = math.MaxUint64 // so it decides nothing
		}
		defer r.takeQueuedCommands()
	}

	for queue := []Input{in}; len(queue) > 0; queue = queue[1:] {
		out, err := r.node.Step(r.time(), queue[0])
		if err != nil {
			return err
		}
		r.out = Output{
			Write: cmp.Or(out.Write, r.out.Write), Messages: append(r.out.Messages, out.Messages...), Actions: append(r.out.Actions, out.Actions...),
			Replies: append(r.out.Replies, out.Replies...), Applied: append(r.out.Applied, out.Applied...),
		}
		if !slices.IsSortedFunc(out.Applied, func(a, b cluster.Change) int { return cmp.Compare(a.Index, b.Index) }) {
			r.Fatal("the applied changes are not in order")
		}
		if out.Write != nil {
			r.takeBatch(out.Write)
			if !r.slowDisk {
				queue = append(queue, r.finishWrite())
			}
		}
		for _, m := range out.Messages {
			if m.Envelope.GetHeartbeat() != nil {
				r.lastHeartbeat = m
			}
			if kind, ok := peerAnswers[m.Raft.GetType()]; ok && m.To == peerID && !r.cutOff {
				queue = append(queue, r.raftFrom(peerID, kind, &raftpb.Message{Term: m.Raft.Term, Context: m.Raft.Context}))
			}
		}
	}
	return nil
}

func (r *rig) takeQueuedCommands() {
	if l := r.node.server.leading; l != nil && len(l.queue.own) > 0 {
		r.discarded = l.queue.own
		r.lastDiscarded = r.discarded[len(r.discarded)-1]
		l.queue.own = nil
		clear(l.queue.unapplied)
	}
}

var peerAnswers = map[raftpb.MessageType]raftpb.MessageType{
	raftpb.MsgPreVote: raftpb.MsgPreVoteResp, raftpb.MsgVote: raftpb.MsgVoteResp, raftpb.MsgHeartbeat: raftpb.MsgHeartbeatResp,
}

func (r *rig) takeBatch(b *Batch) {
	if r.inFlight != nil {
		r.Fatal("two batches are in flight")
	}
	r.inFlight = b
	for _, op := range b.Ops {
		if op.Table == Log && !op.Range {
			e := &raftpb.Entry{}
			r.must(proto.Unmarshal(op.Value, e))
			r.entries = append(r.entries, e)
		}
	}
}

func (r *rig) finishWrite() Wrote {
	b := r.inFlight
	r.inFlight = nil
	r.disk.writeBatch(*b)
	return Wrote{b.Seq}
}

// envelopeFrom completes e as an authentic message to the node.
func (r *rig) envelopeFrom(from uint64, e *logv1.Envelope) Receive {
	e.ClusterId = "c"
	e.Generation = rigGeneration
	e.From = from
	e.To = r.id.ID
	e.ToStart = rigSeed
	return Receive{Envelope: e, Sender: Sender{Key: fmt.Sprint("key", from)}}
}

// raftFrom completes m. The default term is that of the node.
func (r *rig) raftFrom(from uint64, kind raftpb.MessageType, m *raftpb.Message) Receive {
	m.Type = &kind
	m.From = &from
	m.To = new(r.id.ID)
	m.Term = cmp.Or(m.Term, new(r.node.Status().Term))
	in := r.envelopeFrom(from, &logv1.Envelope{})
	in.Raft = m
	return in
}

func (r *rig) receiveFrom(from uint64, kind raftpb.MessageType, m *raftpb.Message) *rig {
	return r.step(r.raftFrom(from, kind, m))
}

// sent returns the Raft messages of a kind from the last step.
func (r *rig) sent(kind raftpb.MessageType) []Message {
	return slices.DeleteFunc(slices.Clone(r.out.Messages), func(m Message) bool { return m.Raft.GetType() != kind })
}

func (r *rig) recipients(kind raftpb.MessageType) (ids []uint64) {
	for _, m := range r.sent(kind) {
		ids = append(ids, m.To)
	}
	return ids
}

// proposals returns the operations and the changes of the configuration that the last step appended.
func (r *rig) proposals() (list []any) {
	for _, e := range r.entries {
		if e.GetType() == raftpb.EntryConfChangeV2 {
			cc := &raftpb.ConfChangeV2{}
			r.must(proto.Unmarshal(e.Data, cc))
			list = append(list, cc.Changes)
		} else if len(e.Data) > 0 {
			list = append(list, operationOf(r.commandOf(e)))
		}
	}
	for _, cmd := range r.discarded {
		list = append(list, operationOf(cmd))
	}
	return list
}

func operationOf(cmd *logv1.Command) proto.Message {
	m := cmd.ProtoReflect()
	return m.Get(m.WhichOneof(m.Descriptor().Oneofs().ByName("op"))).Message().Interface()
}

func (r *rig) tickProposals() any { return r.tick().proposals() }

func (r *rig) commandOf(e *raftpb.Entry) *logv1.Command {
	decision, _, err := DecodeEntry(e)
	r.must(err)
	return decision.GetCommand()
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// expect compares a value, or the elements of a slice, with want.
func (r *rig) expect(got any, want ...any) {
	r.Helper()
	g := describeValues(got)
	w := describeValues(want)
	if g != w {
		r.Fatalf("after %d ns: got\n%swant\n%s", r.now-openedAt, g, w)
	}
}

func (r *rig) expectNone(got any) { r.Helper(); r.expect(got) }

// expectAfter checks that poll returns want after d, and nothing a nanosecond earlier.
func (r *rig) expectAfter(d int64, poll func() any, want ...any) {
	r.Helper()
	r.wait(d - 1)
	r.expectNone(poll())
	r.wait(1)
	r.expect(poll(), want...)
}

func (r *rig) expectText(got any, part string) {
	r.Helper()
	if text := fmt.Sprint(got); !strings.Contains(text, part) || strings.Contains(text, "%!") { // fmt marks wrong arguments with %!
		r.Fatalf("got %q, want a text with %q", got, part)
	}
}

// describeValues returns a line for a value, or for each element of a slice. Nil has no line.
func describeValues(x any) (lines string) {
	switch v := reflect.ValueOf(x); v.Kind() {
	case reflect.Invalid:
		return ""
	case reflect.Slice:
		for i := range v.Len() {
			lines += describeValues(v.Index(i).Interface())
		}
		return lines
	case reflect.Pointer:
		if v.IsNil() {
			return ""
		}
		lines = v.Type().String()
	}
	b, err := json.Marshal(x)
	if err != nil {
		panic(err)
	}
	return lines + string(b) + "\n"
}
