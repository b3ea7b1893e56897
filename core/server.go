package core

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// server is the part of a node that is a Raft voter or learner, with the log and the applied state.
type server struct {
	*Node
	raft   *raft.RawNode
	log    *storage
	state  *cluster.State
	writer writer
	ready  *raft.Ready // waits for the batch in flight

	writeStartedAt int64 // of the batch in flight
	overtakenAt    int64 // when a quorum without this leader had last stored the entries that it still wrote
	writeTimes     writeTimes

	// Raft snapshots.
	pendingState *cluster.State    // replaces state when the batch in flight is durable
	received     []*loadedSnapshot // since the last Ready
	frozen       *frozen

	cachedView     *cluster.State // last result of frozenView
	cachedServers  []*logv1.Node  // result of serverList at serversVersion
	serversVersion uint64

	// peerAddresses holds the sender addresses of received Raft requests. The state of a lagging server
	// lacks recently added servers, and one of those may be the leader.
	peerAddresses map[uint64]string
	// senderKeys holds the keys of those senders.
	senderKeys map[uint64]string
	// needlessAck is the index of an append that has only announced a commit, or 0. One answer with that index is not sent.
	// A leader that lacks the first answer asks again after a Raft heartbeat, and then announces nothing new.
	needlessAck uint64

	starts        starts
	clients       clients
	rounds        rounds
	watches       watchers
	leading       *leader // nil unless this server is the leader
	lastLeader    uint64
	batchBytes    int // record.Limits.BatchBytes
	leadership    leadership
	candidacy     candidacy
	voteAttempts  int    // of this server since it has last had a leader
	mayStop       bool   // the leader's last answer to the announcement of a stop
	campaignTicks int    // remaining ticks of campaigning after the leader's process exited
	exitedTerm    uint64 // in which that process has led
}

// Raft's limits for the unacknowledged appends to one follower, and for the bytes of uncommitted entries.
const (
	maxInflight      = 256
	maxInflightBytes = 64 << 20
	maxUncommitted   = 128 << 20
)

func newServer(n *Node, stored *disk) (*server, error) {
	s := &server{
		Node:          n,
		state:         stored.state,
		leadership:    leadership{startedAt: n.now.Boot},
		peerAddresses: map[uint64]string{},
		senderKeys:    map[uint64]string{},
		batchBytes:    record.CurrentLimits().BatchBytes,
	}
	s.clients.init()
	s.rounds.init(n.cfg.Seed)
	if err := s.checkClusterVersion(stored.state.Settings()); err != nil {
		return nil, err
	}

	if err := s.loadLog(stored); err != nil {
		return nil, fmt.Errorf("%w: %v", ErrDisk, err)
	}
	meta := stored.state.Meta()
	s.writer = writer{
		hardState:    stored.hard,
		logStart:     stored.start.GetIndex(),
		flushedIndex: meta.Applied,
		durableIndex: meta.Applied,
		keepEntries:  n.cfg.KeepEntries,
	}

	var err error
	s.raft, err = raft.NewRawNode(s.raftConfig())
	if err != nil {
		return nil, fmt.Errorf("core: start Raft: %w", err)
	}
	s.beginStart(stored)

	// The only voter need not wait for a timeout.
	isOnlyVoter := slices.Equal(meta.Voters, []uint64{n.id.ID})
	if isOnlyVoter && !s.isWaiting() {
		_ = s.raft.Campaign() // otherwise the timeout starts the election
	}
	return s, nil
}

// loadLog creates Raft's storage from the log and the hard state on the disk.
func (s *server) loadLog(stored *disk) error {
	s.log = &storage{MemoryStorage: raft.NewMemoryStorage(), server: s}
	meta := stored.state.Meta()

	// Raft reads its configuration from the snapshot, and continues after the applied index. So the snapshot
	// gets the configuration of the state.
	if stored.start.GetIndex() > 0 {
		stored.start.ConfState = &raftpb.ConfState{Voters: meta.Voters, Learners: meta.Learners}
		if err := s.log.ApplySnapshot(&raftpb.Snapshot{Metadata: stored.start}); err != nil {
			return err
		}
	}
	if err := s.log.Append(stored.entries); err != nil {
		return err
	}

	// An applied entry is committed, and Raft panics if the commit index is behind it.
	if stored.hard.GetCommit() < meta.Applied {
		stored.hard.Commit = proto.Uint64(meta.Applied)
	}
	return s.log.SetHardState(stored.hard)
}

func (s *server) raftConfig() *raft.Config {
	return &raft.Config{
		ID:            s.id.ID,
		ElectionTick:  s.cfg.ElectionTicks,
		HeartbeatTick: s.cfg.HeartbeatTicks,
		Storage:       s.log,
		Applied:       s.state.Meta().Applied,
		Logger:        quiet{},

		MaxSizePerMsg:             uint64(s.batchBytes),
		MaxCommittedSizePerReady:  uint64(s.batchBytes),
		MaxInflightMsgs:           maxInflight,
		MaxInflightBytes:          maxInflightBytes,
		MaxUncommittedEntriesSize: maxUncommitted,

		CheckQuorum:               true,
		PreVote:                   true,
		ReadOnlyOption:            raft.ReadOnlySafe,
		DisableProposalForwarding: true,
		StepDownOnRemoval:         true,
	}
}

// tick advances Raft's clock, and handles timeouts and retries.
func (s *server) tick() {
	s.tickStart()
	if !s.isWaiting() {
		s.tickElection()
		s.callAbsentHosts()
	}
	if s.leaderID() != 0 {
		s.leadership.observe(s.now.Boot, s.leaderID() == s.id.ID)
	}

	s.clients.expireAndRetry(s.Node)
	s.rounds.expireAndRetry(s)
	s.watches.answerExpired(s)
	s.probeSlowDisk()
	s.leadDuringSlowWrite()
	if s.leading != nil {
		s.leading.tick()
	}
}

// stepRaft passes a peer's message to Raft.
func (s *server) stepRaft(in Receive) {
	envelope := in.Envelope
	m := in.Raft

	// Only the sender of the envelope is verified, and no peer may send Raft's internal messages.
	if m.GetFrom() != envelope.From || raft.IsLocalMsg(m.GetType()) {
		return
	}

	// An entry that this leader has not decided would shift the positions of its next batch.
	if m.GetType() == raftpb.MsgProp {
		mark.Reach("decisions: a peer proposes an entry")
		return
	}
	if !s.isForThisDisk(envelope, m) {
		return
	}

	// The news of a leader's exit can overtake its last messages. With one of them, Raft would follow
	// that leader again, and refuse to vote for a whole election timeout.
	isFromExitedLeader := isFromLeader(m) && m.GetTerm() == s.exitedTerm
	if isFromExitedLeader && s.campaignTicks > 0 {
		return
	}

	if s.isLatePreVote(m) {
		return
	}

	if envelope.Address != "" {
		s.peerAddresses[envelope.From] = envelope.Address
	}
	if m.GetType() == raftpb.MsgSnap && m.Snapshot != nil {
		m.Snapshot.Data = s.keepSnapshot(in)
	}
	if s.onlyAnnouncesCommit(m) {
		s.needlessAck = m.GetIndex()
	}

	s.takeRollCallResponse(m)

	// An error only means that Raft ignored the message.
	_ = s.raft.Step(m)

	s.noteContact(envelope, m)
	s.noteVoteResponse(m)
	s.noteSlowDisks(envelope, m)
	if m.GetType() == raftpb.MsgHeartbeat {
		s.answerDuringSlowWrite(m)
	}
}

// onlyAnnouncesCommit reports whether m is an append without entries that newly commits the entry before it.
func (s *server) onlyAnnouncesCommit(m *raftpb.Message) bool {
	isEmptyAppend := m.GetType() == raftpb.MsgApp && len(m.Entries) == 0
	if !isEmptyAppend {
		return false
	}
	return m.GetCommit() == m.GetIndex() && m.GetCommit() > s.raft.BasicStatus().GetCommit()
}

// noteContact records what a message shows about its sender. Raft must have processed the message.
func (s *server) noteContact(envelope *logv1.Envelope, m *raftpb.Message) {
	peer := s.contactOf(envelope.From)
	peer.activeUntil = s.now.Boot + contactTimeout
	peer.unconfirmed.noteAnswer(m)

	// Only an answer shows that the peer receives messages. A server that receives nothing still campaigns.
	if m.GetType() == raftpb.MsgHeartbeatResp || m.GetType() == raftpb.MsgAppResp {
		if s.leading != nil && s.leading.isSilent(envelope.From) {
			absence := &logv1.AbsenceOp{NodeId: envelope.From, Absent: true}
			s.leading.queue.withdraw(&logv1.Command{Op: &logv1.Command_Absence{Absence: absence}})
		}
		peer.answeredAt = s.now.Boot
	}

	// The state may lack the leader's move.
	isFromCurrentLeader := isFromLeader(m) && m.GetTerm() == s.raft.BasicStatus().GetTerm()
	if isFromCurrentLeader && envelope.Address != "" {
		s.useAddress(envelope.From, envelope.Address)
	}
}

// processAndPush handles Raft's Readys. A leader then continues the migrations, and sends the changes to the hosts.
func (s *server) processAndPush() error {
	if err := s.processReady(); err != nil {
		return err
	}
	l := s.leading
	if l == nil {
		return nil
	}

	if l.advanceMigrations() {
		if err := s.processReady(); err != nil {
			return err
		}
	}
	l.pushNetworkTable()
	l.pushAssignments()
	return nil
}

// processReady handles Raft's Readys until none is left or one has to wait for the disk.
func (s *server) processReady() error {
	for !s.writer.busy {
		if s.leading != nil {
			s.leading.decideQueued()
		}
		s.rounds.maybeStart(s)
		if !s.raft.HasReady() {
			break
		}

		rd := s.raft.Ready()
		ops, err := s.prepareReady(&rd)
		if err != nil {
			return err
		}

		if len(ops) == 0 {
			if err := s.finishReady(&rd); err != nil {
				return err
			}
			continue
		}

		s.ready = &rd
		s.startWrite(ops)
	}

	if !s.writer.busy && s.writer.needsBatch(s.now.Boot) {
		s.startWrite(nil)
	}
	return nil
}

// prepareReady returns the operations that must be durable before rd takes effect, and sends the
// messages that need not wait.
func (s *server) prepareReady(rd *raft.Ready) ([]Op, error) {
	var ops []Op
	if !raft.IsEmptySnap(rd.Snapshot) {
		installOps, err := s.prepareInstall(rd.Snapshot)
		if err != nil {
			return nil, err
		}
		ops = installOps
	}
	s.received = nil

	s.noteStarts(rd.Entries)
	ops = s.writer.appendEntries(ops, rd.Entries, s.log.lastIndex())

	hasNewTermOrVote := false
	if !raft.IsEmptyHardState(rd.HardState) {
		old := s.writer.hardState
		hasNewTermOrVote = rd.HardState.GetTerm() != old.GetTerm() || rd.HardState.GetVote() != old.GetVote()
		s.writer.hardState = rd.HardState
	}

	// No message leaves before a new term or vote is durable, or the server could vote twice after a crash.
	if hasNewTermOrVote {
		return s.writer.ensureBatch(ops), nil
	}

	// Persist the commit index before applying a configuration change. A removed server is switched off
	// once its removal is visible. If only it and this server stored the entry, no peer could confirm
	// the commit after a restart.
	if hasConfChange(rd.CommittedEntries) {
		ops = s.writer.ensureBatch(ops)
	}

	// The followers write the leader's entries while the leader does (Ongaro's thesis, 10.2.1).
	if len(ops) > 0 && s.leadsAfter(rd) {
		rd.Messages = s.sendAppends(rd.Messages)
	}
	return ops, nil
}

// leadsAfter reports whether this server is the leader once rd has taken effect.
func (s *server) leadsAfter(rd *raft.Ready) bool {
	if rd.SoftState != nil {
		return rd.RaftState == raft.StateLeader
	}
	return s.leading != nil
}

// hasConfChange reports whether entries contain a change of the Raft configuration.
func hasConfChange(entries []*raftpb.Entry) bool {
	return slices.ContainsFunc(entries, func(e *raftpb.Entry) bool { return e.GetType() == raftpb.EntryConfChangeV2 })
}

// sendAppends sends a leader's appends and Raft heartbeats, which claim nothing about
// its own disk, and returns the rest.
func (s *server) sendAppends(messages []*raftpb.Message) (rest []*raftpb.Message) {
	for _, m := range messages {
		isAppend := m.GetType() == raftpb.MsgApp || m.GetType() == raftpb.MsgHeartbeat
		if isAppend {
			s.sendRaft(m)
		} else {
			rest = append(rest, m)
		}
	}
	return rest
}

// startWrite emits a batch with ops, and with any state changes and log compaction that are due.
func (s *server) startWrite(ops []Op) {
	// The batch of a snapshot replaces the state and the log anyway.
	if s.pendingState == nil {
		ops = s.writer.flushState(s.now.Boot, ops)
		ops = s.writer.compactLog(ops, s.log.MemoryStorage)
	}
	s.out.Write = s.writer.finishBatch(ops)
	s.writeStartedAt = s.now.Boot
}

// handleWrote completes the batch in flight, and the Ready that waited for it.
func (s *server) handleWrote(seq uint64) error {
	w := &s.writer
	if !w.busy || seq < w.seq {
		return nil
	}

	w.busy = false
	s.writeTimes.add(s.now.Boot, s.now.Boot-s.writeStartedAt)
	s.starts.durable = true
	w.durableIndex = w.flushedIndex

	// The disk has dropped the start of the log, so the log in memory follows.
	if w.nextLogStart > 0 {
		w.logStart = w.nextLogStart
		w.nextLogStart = 0
		if err := s.log.Compact(w.logStart); err != nil && err != raft.ErrCompacted {
			return fmt.Errorf("core: compact to %d: %w", w.logStart, err)
		}
	}

	if rd := s.ready; rd != nil {
		s.ready = nil
		return s.finishReady(rd)
	}
	return nil
}

// finishReady sends the messages of rd and applies its committed entries. The writes of rd must be
// durable.
func (s *server) finishReady(rd *raft.Ready) error {
	if s.pendingState != nil {
		if err := s.installSnapshot(rd.Snapshot); err != nil {
			return err
		}
	}

	if err := s.log.Append(rd.Entries); err != nil {
		return fmt.Errorf("core: append: %w", err)
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		if err := s.log.SetHardState(rd.HardState); err != nil {
			return fmt.Errorf("core: hard state: %w", err)
		}
	}

	s.updateRole(rd.SoftState)
	for _, m := range rd.Messages {
		s.noteVoteRequest(m)
		s.sendRaft(m)
	}
	for _, readState := range rd.ReadStates {
		s.rounds.handleReadState(readState)
	}

	// An entry can raise the cluster version, and this binary must not apply anything beyond its own.
	for _, entry := range rd.CommittedEntries {
		if err := s.installEntry(entry); err != nil {
			return err
		}
		if err := s.checkClusterVersion(s.state.Settings()); err != nil {
			return err
		}
	}

	s.raft.Advance(*rd)
	s.rounds.serveConfirmed(s)
	s.watches.answerOutdated(s)
	return nil
}

// updateRole creates or drops the leader state when Raft's role changes, and resubmits pending
// mutations to a new leader.
func (s *server) updateRole(soft *raft.SoftState) {
	if soft == nil {
		return
	}

	term := s.raft.BasicStatus().GetTerm()
	switch {
	case soft.RaftState != raft.StateLeader:
		s.leading = nil
		s.rounds.dropGrants()
	case s.leading == nil || s.leading.term != term:
		s.leading = newLeader(s, term)
	}

	s.countLeaderChange(soft.Lead)
	if soft.Lead != 0 {
		s.clients.resubmitAll(s)
	}
}

func (s *server) leaderID() uint64 { return s.raft.BasicStatus().Lead }

// installEntry installs a committed entry, and passes its changes to the writer and to the output.
func (s *server) installEntry(e *raftpb.Entry) error {
	decision, confChange, err := DecodeEntry(e)
	if err != nil {
		return err
	}

	if decision == nil {
		s.state.Apply(e.GetIndex(), e.GetTerm(), nil)
	} else if err := s.state.Install(decision); err != nil {
		return fmt.Errorf("core: install entry %d: %w", e.GetIndex(), err)
	}
	if confChange != nil {
		s.applyConfChange(confChange)
	}
	s.clients.answerInstalled(s, decision.GetCommand())

	if l := s.leading; l != nil {
		l.assertInPlace(e, decision)
		l.advanceLoggedTime(decision.GetCommand())
		if e.GetIndex() == l.queue.proposedUntil {
			l.queue.endBatch()
		}
	}

	changes := s.takeChanges()
	s.writer.addChanges(s.now.Boot, changes)
	s.out.Applied = append(s.out.Applied, changes...)
	return nil
}

// frozenView returns a frozen copy of the state, cached per revision.
func (s *server) frozenView() *cluster.State {
	if s.cachedView == nil || s.cachedView.Revision() != s.state.Revision() {
		s.cachedView = s.state.ReadOnlyCopy()
	}
	return s.cachedView
}

// takeChanges returns the changes of the last entry. A leader also notes the affected hosts for
// pushAssignments.
func (s *server) takeChanges() []cluster.Change {
	changes := s.state.Changes()
	if s.leading != nil {
		for i := range changes {
			s.leading.noteChange(&changes[i])
		}
	}
	return changes
}

// sendRaft sends a message of Raft, with the addresses and start numbers that its recipient checks.
func (s *server) sendRaft(m *raftpb.Message) {
	// A newer leader may have replaced the entries of an earlier term's append in the log, so lastStart could miss one.
	if m.GetType() == raftpb.MsgApp && m.GetTerm() < s.writer.hardState.GetTerm() {
		mark.Reach("raft: an append of an earlier term is about to leave")
		return
	}

	isAck := m.GetType() == raftpb.MsgAppResp && !m.GetReject()
	isNeedless := s.needlessAck != 0 && m.GetIndex() == s.needlessAck
	if isAck && isNeedless {
		s.needlessAck = 0
		return
	}

	to := m.GetTo()
	s.contactOf(to).unconfirmed.omitRepeatedEntries(m)
	outgoing := Message{To: to, Address: s.addressOf(to), Envelope: &logv1.Envelope{}, Raft: m}
	if !raft.IsResponseMsg(m.GetType()) {
		outgoing.Envelope.Address = s.ownAddress()
	}
	if needsStart(m) {
		outgoing.Envelope.ToStart = s.lastStart(to)
	}
	if m.GetType() == raftpb.MsgHeartbeat || m.GetType() == raftpb.MsgHeartbeatResp {
		outgoing.Envelope.SlowDisks = s.slowDisks()
	}

	if m.GetType() == raftpb.MsgSnap {
		// A newer snapshot may have replaced the state for this one.
		if s.frozen == nil || s.frozen.index != m.GetSnapshot().GetMetadata().GetIndex() {
			s.raft.ReportSnapshot(to, raft.SnapshotFailure)
			return
		}
		outgoing.State = s.frozen.state
		outgoing.Envelope.ToStart = s.frozen.state.Node(to).GetStart()
	}
	s.sendMessage(outgoing)
}

// quiet is a Raft logger that discards messages and panics on fatal errors. Status and the recorded
// inputs serve for debugging instead.
type quiet struct{}

func (quiet) Debug(...any)            {}
func (quiet) Debugf(string, ...any)   {}
func (quiet) Error(...any)            {}
func (quiet) Errorf(string, ...any)   {}
func (quiet) Info(...any)             {}
func (quiet) Infof(string, ...any)    {}
func (quiet) Warning(...any)          {}
func (quiet) Warningf(string, ...any) {}
func (quiet) Fatal(v ...any)          { panic(fmt.Sprint(v...)) }
func (quiet) Fatalf(f string, v ...any) {
	panic(fmt.Sprintf(f, v...))
}
func (quiet) Panic(v ...any)            { panic(fmt.Sprint(v...)) }
func (quiet) Panicf(f string, v ...any) { panic(fmt.Sprintf(f, v...)) }

// serverList returns the voters and learners with their addresses. The list is cached and must not
// be modified.
func (s *server) serverList() []*logv1.Node {
	if s.cachedServers != nil && s.serversVersion == s.state.ServersVersion() {
		return s.cachedServers
	}

	list := []*logv1.Node{}
	s.state.Servers(func(n *logv1.Node) bool {
		if isInRaftConfig(n) {
			list = append(list, Contact(n))
		}
		return true
	})

	s.cachedServers = list
	s.serversVersion = s.state.ServersVersion()
	return list
}
