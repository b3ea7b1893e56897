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
)

// server is the part of a node that is a Raft voter or learner, with the log and the applied state.
type server struct {
	*Node
	raft           *raft.RawNode
	log            *storage
	state          *cluster.State
	writer         writer
	ready          *raft.Ready // waits for the batch in flight
	pendingState   *cluster.State
	received       []*loadedSnapshot // since the last Ready
	frozen         *frozen
	cachedView     *cluster.State // last result of frozenView
	cachedServers  []*logv1.Node  // result of serverList at serversVersion
	serversVersion uint64
	// peerAddresses holds the sender addresses of received Raft requests. The state of a lagging server
	// lacks recently added servers, and one of those may be the leader.
	peerAddresses map[uint64]string
	senderKeys    map[uint64]string
	// needlessAck is the index of an append that has only announced a commit, or 0. One answer with that index is not sent.
	// A leader that lacks the first answer asks again after a heartbeat, and then announces nothing new.
	needlessAck uint64

	starts        starts
	clients       clients
	rounds        rounds
	watches       watchers
	leading       *leader // nil unless this server is the leader
	lastLeader    uint64
	batchBytes    int // record.Limits.BatchBytes
	leadership    leadership
	campaignTicks int // remaining ticks of campaigning after the leader's process exited
}

const (
	maxInflight      = 256
	maxInflightBytes = 64 << 20
	maxUncommitted   = 128 << 20
)

func newServer(n *Node, d *disk) (*server, error) {
	s := &server{Node: n, state: d.state, peerAddresses: map[uint64]string{}, senderKeys: map[uint64]string{}}
	s.clients.init()
	s.rounds.init(n.cfg.Seed)
	s.log = &storage{raft.NewMemoryStorage(), s}
	if err := s.checkLevel(d.state); err != nil {
		return nil, err
	}

	meta := d.state.Meta()
	if d.start.GetIndex() > 0 {
		d.start.ConfState = &raftpb.ConfState{Voters: meta.Voters, Learners: meta.Learners}
		if err := s.log.ApplySnapshot(&raftpb.Snapshot{Metadata: d.start}); err != nil {
			return nil, fmt.Errorf("%w: %v", ErrDisk, err)
		}
	}
	if err := s.log.Append(d.entries); err != nil {
		return nil, fmt.Errorf("%w: %v", ErrDisk, err)
	}
	if c := d.hard.GetCommit(); c < meta.Applied {
		d.hard.Commit = proto.Uint64(meta.Applied)
	}
	if err := s.log.SetHardState(d.hard); err != nil {
		return nil, fmt.Errorf("%w: %v", ErrDisk, err)
	}

	s.writer.hardState = d.hard
	s.writer.logStart = d.start.GetIndex()
	s.writer.flushedIndex = meta.Applied
	s.writer.durableIndex = meta.Applied
	s.writer.keepEntries = n.cfg.KeepEntries
	s.batchBytes = record.CurrentLimits().BatchBytes

	rn, err := raft.NewRawNode(&raft.Config{
		ID: n.id.ID, ElectionTick: n.cfg.ElectionTicks, HeartbeatTick: n.cfg.HeartbeatTicks,
		Storage: s.log, Applied: meta.Applied,
		MaxSizePerMsg: uint64(s.batchBytes), MaxInflightMsgs: maxInflight, MaxInflightBytes: maxInflightBytes,
		MaxUncommittedEntriesSize: maxUncommitted, MaxCommittedSizePerReady: uint64(s.batchBytes),
		CheckQuorum: true, PreVote: true, ReadOnlyOption: raft.ReadOnlySafe,
		DisableProposalForwarding: true, StepDownOnRemoval: true,
		Logger: quiet{},
	})
	if err != nil {
		return nil, fmt.Errorf("core: start Raft: %w", err)
	}
	s.raft = rn

	s.beginStart(d)
	if slices.Equal(meta.Voters, []uint64{n.id.ID}) && s.starts.wait == 0 {
		_ = rn.Campaign() // the only voter need not wait for a timeout
	}
	return s, nil
}

// tick advances Raft's clock, and handles timeouts and retries.
func (s *server) tick() {
	s.tickStart()
	if s.starts.wait == 0 {
		s.raft.Tick()
		s.tickCampaign()
		s.callAbsentHosts()
	}
	if s.leaderID() != 0 {
		s.leadership.observe(s.now.Boot)
	}

	s.clients.expireAndRetry(s.Node)
	s.rounds.expireAndRetry(s)
	s.watches.answerExpired(s)
	if s.leading != nil {
		s.leading.tick()
	}
}

// stepRaft passes a peer's message to Raft.
func (s *server) stepRaft(in Receive) {
	e := in.Envelope
	m := in.Raft
	if m.GetFrom() != e.From || raft.IsLocalMsg(m.GetType()) || !s.isForThisDisk(e, m) {
		return
	}

	if e.Address != "" && s.peerAddresses[e.From] != e.Address {
		s.peerAddresses[e.From] = e.Address
	}
	if m.GetType() == raftpb.MsgSnap && m.Snapshot != nil {
		m.Snapshot.Data = s.keepSnapshot(in)
	}
	isEmptyAppend := m.GetType() == raftpb.MsgApp && len(m.Entries) == 0
	if isEmptyAppend && m.GetCommit() == m.GetIndex() && m.GetCommit() > s.raft.BasicStatus().GetCommit() {
		s.needlessAck = m.GetIndex()
	}

	// An error only means that Raft ignored the message.
	_ = s.raft.Step(m)

	s.contactOf(e.From).activeUntil = s.now.Boot + contactTimeout
	if t := m.GetType(); t == raftpb.MsgHeartbeatResp || t == raftpb.MsgAppResp { // a server that receives nothing still campaigns
		s.contactOf(e.From).answeredAt = s.now.Boot
	}
	if isFromLeader(m) && e.Address != "" && m.GetTerm() == s.raft.BasicStatus().GetTerm() { // the state may lack the leader's move
		s.useAddress(e.From, e.Address)
	}
}

// handlePeerLost starts an early election if the leader's process has exited. The first follower
// campaigns immediately. Because it may lack the last entry, the others follow, one per tick.
func (s *server) handlePeerLost(peer uint64) {
	st := s.raft.BasicStatus()
	if st.Lead != peer || s.leading != nil {
		return
	}
	_ = s.raft.ForgetLeader()

	followers := slices.DeleteFunc(slices.Clone(s.state.Meta().GetVoters()), func(v uint64) bool { return v == peer })
	rank := slices.Index(followers, s.id.ID)
	if rank < 0 {
		return
	}
	s.campaignTicks = earlyCampaignTicks + rank
	if rank == 0 {
		_ = s.raft.Campaign()
	}
}

// earlyCampaignTicks is how long a follower repeats its campaign. The others refuse to vote until
// they have also noticed the loss of the leader.
const earlyCampaignTicks = 5

func (s *server) tickCampaign() {
	if s.campaignTicks == 0 {
		return
	}
	s.campaignTicks--
	if s.leaderID() != 0 || s.leading != nil {
		s.campaignTicks = 0
		return
	}
	if s.campaignTicks < earlyCampaignTicks { // the delay for this follower's rank is over
		_ = s.raft.Campaign()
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
		if l := s.leading; l != nil && len(l.queued) > 0 && s.raft.BasicStatus().GetCommit() >= l.queuedUntil {
			l.proposeQueued()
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
func (s *server) prepareReady(rd *raft.Ready) (ops []Op, err error) {
	if !raft.IsEmptySnap(rd.Snapshot) {
		if ops, err = s.prepareInstall(rd.Snapshot); err != nil {
			return nil, err
		}
	}
	s.received = nil

	s.noteStarts(rd.Entries)
	last, _ := s.log.LastIndex()
	ops = s.writer.appendEntries(ops, rd.Entries, last)

	if !raft.IsEmptyHardState(rd.HardState) {
		old := s.writer.hardState
		s.writer.hardState = rd.HardState
		// No message leaves before a new term or vote is durable, or the server could vote twice after a crash.
		if rd.HardState.GetTerm() != old.GetTerm() || rd.HardState.GetVote() != old.GetVote() {
			if len(ops) == 0 {
				ops = []Op{putMessage(Meta, keyHardState, s.writer.hardState)}
			}
			return ops, nil
		}
	}

	if len(ops) == 0 && hasConfChange(rd.CommittedEntries) {
		// Persist the commit index before applying a configuration change. A removed server is switched off
		// once its removal is visible. If only it and this server stored the entry, no peer could confirm
		// the commit after a restart.
		ops = []Op{putMessage(Meta, keyHardState, s.writer.hardState)}
	}

	leads := s.leading != nil
	if rd.SoftState != nil {
		leads = rd.RaftState == raft.StateLeader
	}
	if len(ops) > 0 && leads {
		rd.Messages = s.sendAppends(rd.Messages)
	}
	return ops, nil
}

// hasConfChange reports whether entries contain a change of the Raft configuration.
func hasConfChange(entries []*raftpb.Entry) bool {
	return slices.ContainsFunc(entries, func(e *raftpb.Entry) bool { return e.GetType() == raftpb.EntryConfChangeV2 })
}

// sendAppends sends a leader's appends and heartbeats, which claim nothing about
// its own disk, and returns the rest.
func (s *server) sendAppends(messages []*raftpb.Message) (rest []*raftpb.Message) {
	for _, m := range messages {
		switch t := m.GetType(); {
		case t == raftpb.MsgApp, t == raftpb.MsgHeartbeat:
			s.sendRaft(m)
		default:
			rest = append(rest, m)
		}
	}
	return rest
}

// startWrite emits a batch with ops, and with any state changes and log compaction that are due.
func (s *server) startWrite(ops []Op) {
	if s.pendingState == nil {
		ops = s.writer.flushState(s.now.Boot, ops)
		ops = s.writer.compactLog(ops, s.log.MemoryStorage)
	}
	s.out.Write = s.writer.finishBatch(ops)
}

// handleWrote completes the batch in flight, and the Ready that waited for it.
func (s *server) handleWrote(seq uint64) error {
	w := &s.writer
	if !w.busy || seq < w.seq {
		return nil
	}

	w.busy = false
	s.starts.durable = true
	w.durableIndex = w.flushedIndex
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
		if err := s.log.ApplySnapshot(rd.Snapshot); err != nil {
			return fmt.Errorf("core: install a snapshot: %w", err)
		}
		s.state = s.pendingState
		s.pendingState = nil
		s.cachedView = nil
		s.cachedServers = nil
		s.writer.logStart = s.state.Revision()
		s.clients.handleSnapshot(s.Node)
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
		s.sendRaft(m)
	}
	for _, r := range rd.ReadStates {
		s.rounds.handleReadState(r)
	}

	for _, e := range rd.CommittedEntries {
		s.applyEntry(e)
		if err := s.checkLevel(s.state); err != nil {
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
func (s *server) updateRole(st *raft.SoftState) {
	if st == nil {
		return
	}
	term := s.raft.BasicStatus().GetTerm()
	switch {
	case st.RaftState != raft.StateLeader:
		s.leading = nil
		s.rounds.dropGrants()
	case s.leading == nil || s.leading.term != term:
		s.leading = newLeader(s, term)
	}
	s.countLeaderChange(st.Lead)
	if st.Lead != 0 {
		s.clients.resubmitAll(s)
	}
}

func (s *server) leaderID() uint64 { return s.raft.BasicStatus().Lead }

func (s *server) applyEntry(e *raftpb.Entry) {
	switch e.GetType() {
	case raftpb.EntryConfChangeV2:
		s.applyConfChange(e)
	default:
		s.applyCommand(e)
	}
	list := s.takeChanges()
	s.writer.addChanges(s.now.Boot, list)
	s.out.Applied = append(s.out.Applied, list...)
}

// frozenView returns a frozen copy of the state, cached per revision.
func (s *server) frozenView() *cluster.State {
	if s.cachedView == nil || s.cachedView.Revision() != s.state.Revision() {
		s.cachedView = s.state.Freeze()
	}
	return s.cachedView
}

func (s *server) applyCommand(e *raftpb.Entry) {
	if len(e.GetData()) == 0 {
		s.state.Apply(e.GetIndex(), e.GetTerm(), nil)
		return
	}

	cmd := &logv1.Command{}
	if err := logv1.Decode(e.GetData(), cmd); err != nil {
		panic(fmt.Sprintf("core: decode entry %d: %v", e.GetIndex(), err))
	}

	resp := s.state.Apply(e.GetIndex(), e.GetTerm(), cmd)
	s.clients.answerApplied(s.Node, cmd, resp)
	if s.leading != nil {
		s.leading.advanceLoggedTime(cmd)
	}
}

// takeChanges returns the changes of the last entry. A leader also notes the affected hosts for
// pushAssignments.
func (s *server) takeChanges() []cluster.Change {
	list := s.state.Changes()
	if s.leading != nil {
		for i := range list {
			s.leading.noteChange(&list[i])
		}
	}
	return list
}

// noteChange marks the hosts and migrations that a changed record concerns.
func (l *leader) noteChange(change *cluster.Change) {
	if id, ok := change.Node(); ok {
		l.changedHosts[id] = struct{}{}
		l.noteRouted(l.state.Node(id)) // a host that returns counts before the next tick
	}
	if vm, ok := change.Record.(*logv1.VM); ok && vm.Migration.GetOther() != nil {
		l.dueMigrations = append(l.dueMigrations, vm.Name)
	}
	if volume, ok := change.Record.(*logv1.ClusterVolume); ok {
		l.changedHosts[volume.NodeId] = struct{}{}
		for _, c := range volume.Copies {
			l.changedHosts[c.NodeId] = struct{}{}
		}
	}
}

func (s *server) sendRaft(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgApp && m.GetTerm() < s.writer.hardState.GetTerm() {
		return // a newer leader may have replaced its entries in the log, so lastStart could miss one
	}
	isAck := m.GetType() == raftpb.MsgAppResp && !m.GetReject()
	if isAck && s.needlessAck != 0 && m.GetIndex() == s.needlessAck {
		s.needlessAck = 0
		return
	}

	msg := Message{To: m.GetTo(), Address: s.addressOf(m.GetTo()), Envelope: &logv1.Envelope{}, Raft: m}
	if !raft.IsResponseMsg(m.GetType()) {
		msg.Envelope.Address = s.ownAddress()
	}
	if needsStart(m) {
		msg.Envelope.ToStart = s.lastStart(m.GetTo())
	}
	if m.GetType() == raftpb.MsgSnap {
		f := s.frozen
		if f == nil || f.index != m.GetSnapshot().GetMetadata().GetIndex() {
			// A newer snapshot has replaced the state for this one.
			s.raft.ReportSnapshot(m.GetTo(), raft.SnapshotFailure)
			return
		}
		msg.State = f.state
		msg.Envelope.ToStart = f.state.Node(m.GetTo()).GetStart()
	}
	s.sendMessage(msg)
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
