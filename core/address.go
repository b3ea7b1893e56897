package core

import (
	"cmp"
	"errors"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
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
	namedLeader *logv1.Node // from the last ServerList with one
	outdated    bool

	nextCall int64 // of callAbsentHosts
}

// loggedStart is a log entry that records a start, and may not be applied yet.
type loggedStart struct {
	index uint64
	op    *logv1.SetAddressOp
}

// replacement is the Hello of a waiting server whose start is not recorded yet.
type replacement struct {
	id    uint64
	hello *logv1.Hello
}

// contact is the volatile state about a server.
type contact struct {
	address      string // replaces the address in the state, until addressUntil
	addressUntil int64
	activeUntil  int64 // contactTimeout after its last Raft message
	nextProposal int64
	nextSnapshot int64
	unconfirmed  unconfirmedAppend

	answeredAt          int64 // its last answer to this server as the leader
	nextAbsenceProposal int64

	slowDisk      *logv1.SlowDisk // the last report about its disk, until slowDiskUntil
	slowDiskUntil int64

	stoppingUntil int64 // contactTimeout after its last Hello, if that has announced a stop; otherwise 0
}

// isWaiting reports whether this server is at a new address, and takes no part in Raft yet (rule 3).
func (s *server) isWaiting() bool { return s.starts.wait != 0 }

// contactOf returns the contact of a server, and creates it if necessary.
func (s *server) contactOf(id uint64) *contact {
	c := s.starts.contacts[id]
	if c == nil {
		c = &contact{}
		s.starts.contacts[id] = c
	}
	return c
}

// isActive reports whether a server has recently sent a Raft message.
func (s *server) isActive(id uint64) bool { return s.now.Boot < s.contactOf(id).activeUntil }

// useAddress prefers an address to the recorded one, for contactTimeout.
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
	s.starts = starts{
		numbers:   append(numbers, s.startNumber()),
		contacts:  map[uint64]*contact{},
		confirmAt: s.now.Boot + contactTimeout,
	}

	stored := &logv1.Hello{Starts: s.starts.numbers}
	s.writer.extraOps = append(s.writer.extraOps, putMessage(Meta, keyStarts, stored))
	s.noteStarts(d.entries)

	// Rule 3. In a cluster without other nodes, nobody could end the wait.
	recordedAddress := cmp.Or(self.GetAddress(), d.identity.Address)
	hasMoved := s.cfg.Address != "" && s.cfg.Address != recordedAddress
	if hasMoved && !s.state.HasOnly(s.id.ID) {
		s.starts.wait = WaitsForAnswer
	}
}

// startNumber returns the random number of this process, which is never 0.
func (s *server) startNumber() uint64 { return max(s.cfg.Seed, 1) }

func (s *server) isStartRecorded() bool { return s.state.Node(s.id.ID).GetStart() == s.startNumber() }

// noteStarts follows the log when entries are appended to it or replace its end.
func (s *server) noteStarts(entries []*raftpb.Entry) {
	for _, e := range entries {
		// Forget the starts that this entry replaces, and those that the state has.
		s.starts.logged = slices.DeleteFunc(s.starts.logged, func(l loggedStart) bool {
			return l.index >= e.GetIndex() || l.index <= s.state.Revision()
		})

		decision, _, _ := DecodeEntry(e) // installEntry reports an error
		if op := decision.GetCommand().GetSetAddress(); op.GetStart() != 0 {
			s.starts.logged = append(s.starts.logged, loggedStart{index: e.GetIndex(), op: op})
		}
	}
}

// lastStart returns the start number that a server has once the whole log is applied.
func (s *server) lastStart(id uint64) uint64 {
	number := s.state.Node(id).GetStart()
	for _, logged := range s.starts.logged {
		isUnapplied := logged.index > s.state.Revision()
		continuesChain := logged.op.NodeId == id && logged.op.PreviousStart == number
		if isUnapplied && continuesChain {
			number = logged.op.Start
		}
	}
	return number
}

// isFromLeader reports whether only a leader sends messages of this type.
func isFromLeader(m *raftpb.Message) bool {
	t := m.GetType()
	return t == raftpb.MsgApp || t == raftpb.MsgHeartbeat || t == raftpb.MsgSnap || t == raftpb.MsgTimeoutNow
}

// needsStart reports whether a message is addressed to a start number (rule 2).
func needsStart(m *raftpb.Message) bool {
	return isFromLeader(m) || m.GetType() == raftpb.MsgVote || m.GetType() == raftpb.MsgPreVote
}

// isForThisDisk reports whether this server may pass a message to Raft.
func (s *server) isForThisDisk(e *logv1.Envelope, m *raftpb.Message) bool {
	// Rule 2.
	if !s.isWaiting() {
		return !needsStart(m) || slices.Contains(s.starts.numbers, e.ToStart)
	}

	// Rule 4: a waiting server needs the snapshot that is addressed to this very start.
	if e.ToStart != s.startNumber() {
		return false
	}
	if m.GetType() == raftpb.MsgSnap {
		return true
	}

	// Raft ignores the snapshot of a lower term. The answer to another message makes the leader leave that term.
	return m.GetTerm() < s.raft.BasicStatus().GetTerm()
}

// activeLeader returns the leader if it responds, and otherwise 0. In Raft, a learner keeps a lost leader.
func (s *server) activeLeader() uint64 {
	if id := s.leaderID(); id == s.id.ID || s.isActive(id) {
		return id
	}
	return 0
}

// tickStart ends the wait, and announces this start until it is recorded. A server without a
// leader announces it too: the others may lack its address, or may have replaced it. The same Hello announces a stop.
func (s *server) tickStart() {
	st := &s.starts
	if !st.durable { // the others get no Hello yet, so their silence shows nothing
		st.confirmAt = s.now.Boot + contactTimeout
	}
	isMoveConfirmed := s.cfg.Moved && s.now.Boot >= st.confirmAt
	if s.isStartRecorded() || isMoveConfirmed {
		st.wait = 0
	}

	// The other reasons for a wait come from answers, so they expire without a new one.
	if s.now.Boot >= st.waitUntil {
		st.wait = min(st.wait, WaitsForAnswer)
	}

	// If the cluster recorded a number that a crash then lost, this disk would count as an outdated clone.
	if !st.durable {
		return
	}
	if !s.isStartRecorded() || s.activeLeader() == 0 || s.announcesStop() {
		s.announceStart()
	}
}

// announceStart sends this server's start numbers and address to the other servers. A leader proposes them itself.
func (s *server) announceStart() {
	hello := &logv1.Hello{Starts: s.starts.numbers, MachineAddresses: s.cfg.MachineAddresses, Stopping: s.announcesStop()}
	if s.leading != nil {
		hello.Address = s.cfg.Address
		s.leading.proposeStart(s.id.ID, hello)
		if !hello.Stopping { // otherwise its successor needs the Hello
			return
		}
	}

	servers := s.servers
	if s.hasState() {
		servers = slices.Collect(s.state.Servers)
	}
	if named := s.starts.namedLeader; named != nil {
		servers = append(slices.Clip(servers), named)
	}

	hello.Address = s.ownAddress()
	hello.Revision = s.state.Revision()
	hello.Waiting = s.isWaiting()
	s.sendHellos(servers, hello)
}

// sendHellos tries each address that each server may have. The network delivers a message only
// to the owner of its key.
func (n *Node) sendHellos(servers []*logv1.Node, hello *logv1.Hello) {
	if n.now.Boot < n.nextHello {
		return
	}
	n.nextHello = n.now.Boot + helloInterval

	for _, to := range servers {
		if to.Id == n.id.ID {
			continue
		}

		addresses := append([]string{to.Address, n.addressOf(to.Id)}, n.cfg.ServerAddresses...)
		slices.Sort(addresses)
		for _, address := range slices.Compact(addresses) {
			if address == "" || address == hello.Address {
				continue
			}
			envelope := &logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: hello}}
			n.sendMessage(Message{To: to.Id, Address: address, Key: to.Key, Envelope: envelope})
		}
	}
}

// sendServerList sends a node the servers, the leader, and what this server has recorded about that node.
func (s *server) sendServerList(to uint64, address string) {
	serverList := &logv1.ServerList{
		Servers:  s.serverList(),
		Revision: s.state.Revision(),
		LeaderId: s.activeLeader(),
		Start:    s.state.Node(to).GetStart(),
		Active:   s.isActive(to),
		MayStop:  s.leading != nil && s.isStopping(to) && s.leading.mayVotersStop(),
	}
	envelope := &logv1.Envelope{Body: &logv1.Envelope_ServerList{ServerList: serverList}}
	s.sendMessage(Message{To: to, Address: address, Envelope: envelope})
}

// handleHello answers a Hello with a ServerList. If the sender is a server, a leader also records its start.
func (s *server) handleHello(from uint64, hello *logv1.Hello) {
	node := s.state.Node(from)
	if node == nil || len(hello.GetAddress()) > cluster.MaxAddress {
		return
	}
	if cluster.IsServer(node) {
		s.noteStop(from, hello.Stopping)
	}
	s.sendServerList(from, hello.Address)

	// The rest is about starts, which only a server has.
	if !cluster.IsServer(node) || len(hello.Starts) == 0 {
		return
	}

	// A disk with a newer state may have dropped the number that this server has.
	isCurrentDisk := slices.Contains(hello.Starts, node.Start) || hello.Revision > s.state.Revision()
	if isCurrentDisk && !hello.Waiting {
		s.useAddress(from, hello.Address)
	}

	if s.Leads() == 0 {
		return
	}

	isRecorded := node.Start == hello.Starts[len(hello.Starts)-1]
	switch {
	case !hello.Waiting:
		s.leading.proposeStart(from, hello)
	case isRecorded:
		s.leading.sendAdmission(node)
	case s.leading.canReplace(from):
		s.leading.queue.replacement = &replacement{from, hello}
	}
}

// decideReplacement records the start of a waiting server. That takes the original out of the quorum, as a change of the
// voters does. So the leader judges it again with the newest state, and the proposal must be empty.
func (l *leader) decideReplacement(p *proposal, r *replacement) {
	if !l.canReplace(r.id) {
		return
	}
	if cmd := l.startCommand(r.id, r.hello); cmd != nil && l.queue.admit(cmd) {
		l.counts.Proposed++
		l.decide(p, l.withTimes(cmd))
	}
}

// canReplace reports whether a server is gone, and the others have a quorum without it. Otherwise
// a clone would displace a working original, or block it with an entry that can't be committed.
func (l *leader) canReplace(id uint64) bool {
	// A new leader may not have received a message from the original yet.
	isGone := l.now.Boot-l.electedAt >= contactTimeout && !l.isActive(id)
	active := l.countVotersWithout(id, func(peer uint64, _ progress) bool { return l.isActive(peer) })
	return isGone && active > len(l.state.Meta().Voters)/2
}

// proposeStart queues the result of startCommand.
func (l *leader) proposeStart(id uint64, hello *logv1.Hello) {
	if cmd := l.startCommand(id, hello); cmd != nil {
		l.propose(cmd)
	}
}

// startCommand returns the command that records the last of a disk's numbers, if the log ends with one of the others.
// It returns nil otherwise, and for hostProposalRetry after each command.
func (l *leader) startCommand(id uint64, hello *logv1.Hello) *logv1.Command {
	peer := l.contactOf(id)
	previous := l.lastStart(id)
	newest := hello.Starts[len(hello.Starts)-1]
	if l.now.Boot < peer.nextProposal || previous == newest {
		return nil
	}

	// Rule 1: another clone of this disk has started since.
	if !slices.Contains(hello.Starts, previous) {
		mark.Reach("raft: an outdated clone of a server announces its start")
		return nil
	}

	peer.nextProposal = l.now.Boot + hostProposalRetry
	op := &logv1.SetAddressOp{
		NodeId:           id,
		Address:          hello.Address,
		Start:            newest,
		PreviousStart:    previous,
		MachineAddresses: hello.MachineAddresses,
	}
	return &logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: op}}
}

// sendAdmission sends the snapshot that ends a server's wait. Raft would send only the entries that
// the original has not acknowledged.
func (l *leader) sendAdmission(node *logv1.Node) {
	peer := l.contactOf(node.Id)
	if l.now.Boot < peer.nextSnapshot {
		return
	}
	peer.nextSnapshot = l.now.Boot + admissionRetry

	snapshot, _ := l.log.Snapshot() // storage.Snapshot returns no error
	l.sendRaft(&raftpb.Message{
		Type:     raftpb.MsgSnap.Enum(),
		From:     proto.Uint64(l.id.ID),
		To:       proto.Uint64(node.Id),
		Term:     proto.Uint64(l.term),
		Snapshot: snapshot,
	})
}

// handleServerList takes the answer to a Hello: whether this disk is outdated, who leads, and why this server waits.
func (s *server) handleServerList(serverList *logv1.ServerList) {
	// An older state may have a number that this disk has dropped, so only a state at least as new as the local one counts.
	isStateCurrent := serverList.Revision >= s.state.Revision()
	if isStateCurrent && !slices.Contains(s.starts.numbers, serverList.Start) {
		s.starts.outdated = true
	}

	if named := findNode(serverList.Servers, serverList.LeaderId); named != nil {
		s.starts.namedLeader = named
		if s.isWaiting() { // the leader may have moved too, and must learn of a higher term
			s.useAddress(named.Id, named.Address)
		}
	}

	// A cluster with a leader can record the move, so the operator's confirmation is not needed yet.
	if serverList.LeaderId != 0 {
		s.starts.confirmAt = s.now.Boot + contactTimeout
	}

	if reason := reasonToWait(serverList); s.isWaiting() && reason >= s.starts.wait {
		s.starts.wait = reason
		s.starts.waitUntil = s.now.Boot + contactTimeout
	}
}

func reasonToWait(serverList *logv1.ServerList) Wait {
	switch {
	case serverList.Active:
		return WaitsForOriginal
	case serverList.LeaderId != 0:
		return WaitsForCommit
	default:
		return WaitsForQuorum
	}
}

// callHost sends the servers' addresses to a host that has missed a renewal: all of them may have changed.
// A new leader calls each host at once. Otherwise a host asks the lost leader until little of its lease is left.
func (l *leader) callHost(node *logv1.Node) {
	view := l.viewOfHost(node.Id)
	if runsAsServer(node) {
		return
	}

	contactAt := max(view.anyHeartbeatAt, view.calledAt)
	isFirstContact := contactAt <= l.electedAt
	if isFirstContact || l.hasMissedRenewal(contactAt) {
		view.calledAt = l.now.Boot
		l.sendServerList(node.Id, node.Address)
	}
}

// callAbsentHosts is callHost for a follower. A host accepts only the servers that it has stored, and
// the leader may have joined since.
func (s *server) callAbsentHosts() {
	if s.leading != nil || s.now.Boot < s.starts.nextCall {
		return
	}
	if s.activeLeader() == 0 {
		return
	}
	s.starts.nextCall = s.now.Boot + followerCallInterval

	for node := range s.state.Nodes {
		isAbsent := node.Host.GetSuspect() || !hasActiveEpoch(node)
		if isAbsent && !runsAsServer(node) {
			s.sendServerList(node.Id, node.Address)
		}
	}
}

// followHost records the new address of a host. Only the boot that has the epoch can move the
// host, so a clone of its disk can't.
func (l *leader) followHost(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) {
	isValid := heartbeat.Address != "" && len(heartbeat.Address) <= cluster.MaxAddress
	if !isValid || heartbeat.Address == node.Address {
		return
	}

	// A server announces its move with a start number, under the rules above.
	if runsAsServer(node) {
		return
	}

	if node.Lost || heartbeat.BootId != node.Host.BootId {
		mark.Reach("leases: another boot or a lost host sends heartbeats from another address")
		return
	}
	if !l.mayProposeAgain(view.addressProposedAt) {
		return
	}

	view.addressProposedAt = l.now.Boot

	isFirstAddress := node.Address == ""
	if isFirstAddress && l.state.NodeAt(heartbeat.Address) != nil { // another node has this address
		return
	}
	op := &logv1.SetAddressOp{NodeId: node.Id, Address: heartbeat.Address}
	l.propose(&logv1.Command{Op: &logv1.Command_SetAddress{SetAddress: op}})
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

// handleServerList takes the servers and the leader from a server's call, and asks that leader for a Grant.
func (h *host) handleServerList(d *logv1.ServerList) {
	if d.LeaderId != 0 && len(d.Servers) > 0 {
		h.saveServers(d.Servers, d.Revision)
		h.leaderHint = d.LeaderId
		h.needsGrant = true
	}
}
