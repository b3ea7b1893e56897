package core

import (
	"cmp"
	"errors"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A server at a new address may be a clone of a disk. A clone lacks the original's later votes and
// entries, and the original may still run. Four rules keep Raft safe:
//
//  1. Each process adds a random start number to its disk. The cluster records the number only if
//     the disk also has the number recorded before. So of an original and its clone, only one continues.
//  2. Leaders and candidates address their messages to the last number in their log, committed or
//     not. A disk without that number ignores them. So the original stops counting at that entry.
//  3. At a new address, a server takes no part in Raft. So the others commit the entry without
//     either of them, and a majority has all earlier entries.
//  4. The wait ends with a snapshot that contains the entry. The snapshot covers everything that
//     the original has acknowledged.
//
// Config.Moved replaces rules 3 and 4 by the operator's statement that the disk is not a clone.

// ErrOutdated means that the cluster has recorded a start of this server that its disk lacks.
var ErrOutdated = errors.New("this server has since started from another clone of its data directory")

// Wait is the reason why a server at a new address takes no part in Raft. Zero: it takes part.
type Wait uint8

const (
	// WaitsForAnswer means that no other server responds.
	WaitsForAnswer Wait = iota + 1
	// WaitsForQuorum means that the servers that respond have no leader.
	WaitsForQuorum
	// WaitsForCommit means that a leader can record the address.
	WaitsForCommit
	// WaitsForOriginal means that the others receive Raft messages with this server's id.
	WaitsForOriginal
)

const (
	helloInterval = 500 * milli
	// contactTimeout is the time without a message after which a server counts as gone.
	contactTimeout = 2 * second
	// admissionRetry is the time between snapshots for a waiting server.
	admissionRetry = 5 * second
	// followerCallInterval is the time between a follower's calls to hosts without a lease.
	followerCallInterval = 10 * second
)

// starts is a server's state for start numbers and addresses.
type starts struct {
	numbers  []uint64 // as in Hello.starts
	durable  bool     // the disk has the last number
	logged   []loggedStart
	contacts map[uint64]*contact

	wait        Wait
	waitUntil   int64       // until then, only a higher reason replaces wait
	confirmAt   int64       // when Config.Moved ends the wait
	namedLeader *logv1.Node // from the last Directory with one
	outdated    bool

	nextCall int64 // of callAbsentHosts
}

// loggedStart is a log entry that records a start, and may not be applied yet.
type loggedStart struct {
	index uint64
	op    *logv1.SetAddressOp
}

// contact is the volatile state about a server.
type contact struct {
	address      string // replaces the address in the state, until addressUntil
	addressUntil int64
	activeUntil  int64 // contactTimeout after its last Raft message
	nextProposal int64
	nextSnapshot int64

	answeredAt          int64 // its last answer to this server as the leader
	nextAbsenceProposal int64
}

func (s *server) contactOf(id uint64) *contact {
	c := s.starts.contacts[id]
	if c == nil {
		c = &contact{}
		s.starts.contacts[id] = c
	}
	return c
}

func (s *server) isActive(id uint64) bool { return s.now.Boot < s.contactOf(id).activeUntil }

func (s *server) useAddress(id uint64, address string) {
	c := s.contactOf(id)
	c.address = address
	c.addressUntil = s.now.Boot + contactTimeout
}

// beginStart writes the number of this start, and decides whether the server must wait. The disk
// keeps all numbers since the last applied one, because the cluster may have recorded any of them.
func (s *server) beginStart(d *disk) {
	self := s.state.Node(s.id.ID)
	numbers := []uint64{self.GetStart()}
	if i := slices.Index(d.starts, self.GetStart()); i >= 0 {
		numbers = d.starts[i:]
	}
	s.starts = starts{numbers: append(numbers, s.startNumber()), contacts: map[uint64]*contact{}, confirmAt: s.now.Boot + contactTimeout}
	s.writer.extraOps = append(s.writer.extraOps, putMessage(Meta, keyStarts, &logv1.Hello{Starts: s.starts.numbers}))
	s.noteStarts(d.entries)

	hasMoved := s.cfg.Address != "" && s.cfg.Address != cmp.Or(self.GetAddress(), d.identity.Address)
	if hasMoved && !s.state.HasOnly(s.id.ID) {
		s.starts.wait = WaitsForAnswer
	}
}

func (s *server) startNumber() uint64 { return max(s.cfg.Seed, 1) }

func (s *server) isStartRecorded() bool { return s.state.Node(s.id.ID).GetStart() == s.startNumber() }

// noteStarts follows the log when entries are appended to it or replace its end.
func (s *server) noteStarts(entries []*raftpb.Entry) {
	for _, e := range entries {
		s.starts.logged = slices.DeleteFunc(s.starts.logged, func(l loggedStart) bool {
			return l.index >= e.GetIndex() || l.index <= s.state.Revision()
		})
		if op := decodeSetAddress(e); op.GetStart() != 0 {
			s.starts.logged = append(s.starts.logged, loggedStart{index: e.GetIndex(), op: op})
		}
	}
}

var setAddressField = (&logv1.Command{}).ProtoReflect().Descriptor().Fields().ByName("set_address").Number()

// decodeSetAddress returns the SetAddressOp of an entry, or nil. Other commands are not decoded, for speed.
func decodeSetAddress(e *raftpb.Entry) *logv1.SetAddressOp {
	for data := e.GetData(); ; {
		field, _, size := protowire.ConsumeField(data)
		if size < 0 {
			return nil
		}
		if field == setAddressField {
			cmd := &logv1.Command{}
			_ = logv1.Decode(e.GetData(), cmd) // applyCommand reports an error
			return cmd.GetSetAddress()
		}
		data = data[size:]
	}
}

// lastStart returns the start number that a server has once the whole log is applied.
func (s *server) lastStart(id uint64) uint64 {
	number := s.state.Node(id).GetStart()
	for _, l := range s.starts.logged {
		isUnapplied := l.index > s.state.Revision()
		continuesChain := l.op.NodeId == id && l.op.PreviousStart == number
		if isUnapplied && continuesChain {
			number = l.op.Start
		}
	}
	return number
}

func isFromLeader(m *raftpb.Message) bool {
	t := m.GetType()
	return t == raftpb.MsgApp || t == raftpb.MsgHeartbeat || t == raftpb.MsgSnap || t == raftpb.MsgTimeoutNow
}

func needsStart(m *raftpb.Message) bool {
	return isFromLeader(m) || m.GetType() == raftpb.MsgVote || m.GetType() == raftpb.MsgPreVote
}

// isForThisDisk reports whether this server may pass a message to Raft.
func (s *server) isForThisDisk(e *logv1.Envelope, m *raftpb.Message) bool {
	if s.starts.wait == 0 {
		return !needsStart(m) || slices.Contains(s.starts.numbers, e.ToStart)
	}
	if e.ToStart != s.startNumber() {
		return false
	}
	// Raft ignores the snapshot of a lower term. The answer to another message makes the leader leave that term.
	return m.GetType() == raftpb.MsgSnap || m.GetTerm() < s.raft.BasicStatus().GetTerm()
}

// activeLeader returns the leader if it responds, and otherwise 0. In Raft, a learner keeps a lost leader.
func (s *server) activeLeader() uint64 {
	if id := s.leaderID(); id == s.id.ID || s.isActive(id) {
		return id
	}
	return 0
}

// tickStart ends the wait, and announces this start until it is recorded. A server without a
// leader announces it too: the others may lack its address, or may have replaced it.
func (s *server) tickStart() {
	st := &s.starts
	isMoveConfirmed := s.cfg.Moved && s.now.Boot >= st.confirmAt
	if s.isStartRecorded() || isMoveConfirmed {
		st.wait = 0
	}
	if s.now.Boot >= st.waitUntil {
		st.wait = min(st.wait, WaitsForAnswer)
	}

	// If the cluster recorded a number that a crash then lost, this disk would count as an outdated clone.
	if !st.durable {
		return
	}
	if !s.isStartRecorded() || s.activeLeader() == 0 {
		s.announceStart()
	}
}

// announceStart sends this server's start numbers and address to the other servers. A leader proposes them itself.
func (s *server) announceStart() {
	st := &s.starts
	if s.leading != nil {
		s.leading.proposeStart(s.id.ID, &logv1.Hello{Address: s.cfg.Address, Starts: st.numbers, MachineAddresses: s.cfg.MachineAddresses})
		return
	}

	servers := s.servers
	if s.hasState() {
		servers = nil
		s.state.Servers(func(n *logv1.Node) bool {
			servers = append(servers, n)
			return true
		})
	}
	if st.namedLeader != nil {
		servers = append(slices.Clip(servers), st.namedLeader)
	}
	s.sendHellos(servers, &logv1.Hello{
		Address: s.ownAddress(), Starts: st.numbers, Revision: s.state.Revision(), Waiting: st.wait != 0, MachineAddresses: s.cfg.MachineAddresses,
	})
}

// sendHellos tries each address that each server may have. The network delivers a message only
// to the owner of its key.
func (n *Node) sendHellos(servers []*logv1.Node, h *logv1.Hello) {
	if n.now.Boot < n.nextHello {
		return
	}
	n.nextHello = n.now.Boot + helloInterval

	for _, to := range servers {
		addresses := append([]string{to.Address, n.addressOf(to.Id)}, n.cfg.ServerAddresses...)
		slices.Sort(addresses)
		for _, address := range slices.Compact(addresses) {
			if to.Id != n.id.ID && address != "" && address != h.Address {
				n.sendMessage(Message{To: to.Id, Address: address, Key: to.Key, Envelope: &logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: h}}})
			}
		}
	}
}

func (s *server) sendDirectory(to uint64, address string) {
	s.sendMessage(Message{To: to, Address: address, Envelope: &logv1.Envelope{Body: &logv1.Envelope_Directory{Directory: &logv1.Directory{
		Servers: s.serverList(), Revision: s.state.Revision(), LeaderId: s.activeLeader(), Start: s.state.Node(to).GetStart(), Active: s.isActive(to),
	}}}})
}

func (s *server) handleHello(from uint64, hello *logv1.Hello) {
	node := s.state.Node(from)
	if node == nil || len(hello.GetAddress()) > cluster.MaxAddress {
		return
	}
	s.sendDirectory(from, hello.Address)
	if !cluster.IsServer(node) || len(hello.Starts) == 0 {
		return
	}

	// A disk with a newer state may have dropped the number that this server has.
	if !hello.Waiting && (slices.Contains(hello.Starts, node.Start) || hello.Revision > s.state.Revision()) {
		s.useAddress(from, hello.Address)
	}

	if s.Leads() == 0 {
		return
	}
	isRecorded := node.Start == hello.Starts[len(hello.Starts)-1]
	switch {
	case hello.Waiting && isRecorded:
		s.leading.sendAdmission(node)
	case !hello.Waiting || s.leading.canReplace(from):
		s.leading.proposeStart(from, hello)
	}
}

// canReplace reports whether a server is gone, and the others have a quorum without it. Otherwise
// a clone would displace a working original, or block it with an entry that can't be committed.
func (l *leader) canReplace(id uint64) bool {
	voters := l.state.Meta().Voters
	active := 0
	for _, voter := range voters {
		if voter == l.id.ID || l.isActive(voter) {
			active++
		}
	}

	// A new leader may not have received a message from the original yet.
	isGone := l.now.Boot-l.electedAt >= contactTimeout && !l.isActive(id)
	return isGone && active > len(voters)/2
}

// proposeStart proposes the last of a disk's numbers, if the log ends with one of the others.
func (l *leader) proposeStart(id uint64, hello *logv1.Hello) {
	c := l.contactOf(id)
	previous := l.lastStart(id)
	last := len(hello.Starts) - 1
	if l.now.Boot < c.nextProposal || previous == hello.Starts[last] {
		return
	}
	// Rule 1: another clone of this disk has started since.
	if !slices.Contains(hello.Starts, previous) {
		return
	}

	c.nextProposal = l.now.Boot + hostProposalRetry
	l.propose(&logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: &logv1.SetAddressOp{
		NodeId: id, Address: hello.Address, Start: hello.Starts[last], PreviousStart: previous, MachineAddresses: hello.MachineAddresses,
	}}})
}

// sendAdmission sends the snapshot that ends a server's wait. Raft would send only the entries that
// the original has not acknowledged.
func (l *leader) sendAdmission(n *logv1.Node) {
	c := l.contactOf(n.Id)
	if l.now.Boot < c.nextSnapshot {
		return
	}
	c.nextSnapshot = l.now.Boot + admissionRetry
	snapshot, _ := l.log.Snapshot()
	l.sendRaft(&raftpb.Message{
		Type: raftpb.MsgSnap.Enum(), From: proto.Uint64(l.id.ID), To: proto.Uint64(n.Id), Term: proto.Uint64(l.term), Snapshot: snapshot,
	})
}

func (s *server) handleDirectory(d *logv1.Directory) {
	st := &s.starts
	// An older state may have a number that this disk has dropped.
	if d.Revision >= s.state.Revision() && !slices.Contains(st.numbers, d.Start) {
		st.outdated = true
	}

	if i := slices.IndexFunc(d.Servers, func(n *logv1.Node) bool { return n.Id == d.LeaderId }); i >= 0 {
		st.namedLeader = d.Servers[i]
		if st.wait != 0 { // the leader may have moved too, and must learn of a higher term
			s.useAddress(d.LeaderId, st.namedLeader.Address)
		}
	}

	reason := WaitsForQuorum
	if d.LeaderId != 0 {
		reason = WaitsForCommit
		st.confirmAt = s.now.Boot + contactTimeout // a quorum needs no confirmation
	}
	if d.Active {
		reason = WaitsForOriginal
	}
	if st.wait != 0 && reason >= st.wait {
		st.wait = reason
		st.waitUntil = s.now.Boot + contactTimeout
	}
}

// callHost sends the servers' addresses to a host that has missed a renewal: all of them may have changed.
// A new leader calls each host at once. Otherwise a host asks the lost leader until little of its lease is left.
func (l *leader) callHost(n *logv1.Node) {
	v := l.viewOfHost(n.Id)
	renew := int64(l.state.Settings().GetRenewMs()) * milli
	contactAt := max(v.anySyncAt, v.calledAt)
	isFirstContact := contactAt <= l.electedAt
	missedRenewal := l.now.Boot-contactAt > renew+renew/2
	if !runsAsServer(n) && (isFirstContact || missedRenewal) {
		v.calledAt = l.now.Boot
		l.sendDirectory(n.Id, n.Address)
	}
}

// callAbsentHosts is callHost for a follower. A host accepts only the servers that it has stored, and
// the leader may have joined since.
func (s *server) callAbsentHosts() {
	if s.leading != nil || s.now.Boot < s.starts.nextCall || s.activeLeader() == 0 {
		return
	}
	s.starts.nextCall = s.now.Boot + followerCallInterval
	s.state.Nodes(func(n *logv1.Node) bool {
		if !runsAsServer(n) && (n.Host.GetSuspect() || !hasActiveEpoch(n)) {
			s.sendDirectory(n.Id, n.Address)
		}
		return true
	})
}

// followHost records the new address of a host. Only the boot that has the epoch can move the
// host, so a clone of its disk can't.
func (l *leader) followHost(view *hostView, node *logv1.Node, sync *logv1.Sync) {
	isValid := sync.Address != "" && len(sync.Address) <= cluster.MaxAddress
	if !isValid || sync.Address == node.Address {
		return
	}
	// A server announces its move with a start number, under the rules above.
	if runsAsServer(node) {
		return
	}
	if node.Lost || sync.BootId != node.Host.BootId {
		return
	}
	if !l.mayProposeAgain(view.addressProposedAt) {
		return
	}

	view.addressProposedAt = l.now.Boot
	if node.Address == "" && l.state.NodeAt(sync.Address) != nil {
		return
	}
	l.propose(&logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: &logv1.SetAddressOp{NodeId: node.Id, Address: sync.Address}}})
}

// searchServers tries Config.ServerAddresses while no server answers this host.
func (h *host) searchServers() {
	if h.server != nil || h.removed || len(h.cfg.ServerAddresses) == 0 {
		return
	}

	renew := max(defaultRenew, int64(h.settings.GetRenewMs())*milli)
	if h.now.Boot-h.lastAnswerAt > 2*renew {
		h.sendHellos(h.servers, &logv1.Hello{Address: h.ownAddress()})
	}
}

func (h *host) handleDirectory(d *logv1.Directory) {
	if d.LeaderId != 0 && len(d.Servers) > 0 {
		h.saveServers(d.Servers, d.Revision)
		h.leaderHint = d.LeaderId
		h.needsGrant = true
	}
}
