package core

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

type progress = tracker.Progress

// Units of time, in nanoseconds.
const (
	milli  = 1_000_000
	second = 1_000 * milli
)

// Time is one reading of a node's clocks.
type Time struct {
	// Boot is Clock.Now: BOOTTIME in nanoseconds. All decisions use this clock.
	Boot int64
	// Wall is Clock.Wall: Unix nanoseconds, for display and for the end of tokens.
	Wall int64
}

// Identity identifies a node, and is assigned once, stored on disk and never changed.
type Identity struct {
	ClusterID  string
	Generation uint64
	// ID is the node's id in the cluster. Servers also use it in Raft.
	ID      uint64
	Name    string
	Address string
	Server  bool
	Host    bool
	// Key is the hash of the node's public key.
	Key string
	// ServerSince is Node.server_since, of a server that has joined.
	ServerSince uint64 `json:",omitempty"`
}

// Config holds the parameters of a node that are not stored on its disk.
type Config struct {
	// Tick is how often Tick inputs come, in nanoseconds; 0 means 100 ms.
	Tick int64
	// ElectionTicks is the election timeout (3 to 100, default 10). HeartbeatTicks is the interval of
	// the leader's Raft heartbeats (default 1).
	ElectionTicks, HeartbeatTicks int
	// KeepEntries is how many applied entries are kept in memory and on disk (default 10,000). Followers
	// that lag further get a snapshot.
	KeepEntries uint64
	// PageRows limits the rows of the network table in one Grant (default network.PageRows).
	PageRows int
	// Seed makes nonces and start numbers differ between runs of the process, and must be random. The
	// simulator derives it from its own seed.
	Seed uint64
	// BootID is the kernel's boot id.
	BootID string
	// Address is where the node listens now. Empty: where it listened when it joined.
	Address string
	// MachineAddresses are the addresses of a server that is not a host, as in Node.machine_addresses. Guests can't reach them.
	MachineAddresses []string
	// Moved is the operator's statement that this disk is not a clone. A server at a new address then
	// takes part in Raft if the others have no leader.
	Moved bool
	// ServerAddresses are more addresses at which the node looks for the servers.
	ServerAddresses []string
	// MaxClusterVersion is the highest Settings.cluster_version that this binary supports (default cluster.MaxClusterVersion). Only
	// upgrade tests set it.
	MaxClusterVersion uint32
	// Variant changes the decisions of this server as the leader. Only the simulator and tests set it.
	Variant *cluster.Variant `json:"-"`
	// Servers is the initial list of servers for a host-only node. The list from the cluster replaces
	// it.
	Servers []*logv1.Node
}

// Node is one member of a cluster as one deterministic machine.
type Node struct {
	cfg        Config
	id         Identity
	server     *server // nil if the node is not a server
	host       *host   // nil if the node is not a host
	servers    []*logv1.Node
	hostWriter writer // used only if the node is not a server
	counts     Counts

	serversRevision uint64 // of the state that had servers
	nextHello       int64
	shutdown        shutdown
	restartBegunAt  int64 // when this process learned that it will stop, or 0
	// grantedSlowDisks came with the last Grant.
	grantedSlowDisks []*logv1.SlowDisk

	// State of the current step.
	now      Time
	out      Output
	loopback []*logv1.Envelope // messages between this node's server and host
}

// withDefaults returns the Config with defaults in place of zero values.
func (c Config) withDefaults() Config {
	c.Tick = cmp.Or(c.Tick, 100*milli)
	c.ElectionTicks = cmp.Or(c.ElectionTicks, 10)
	c.HeartbeatTicks = cmp.Or(c.HeartbeatTicks, 1)
	c.MaxClusterVersion = cmp.Or(c.MaxClusterVersion, cluster.MaxClusterVersion)
	c.KeepEntries = min(cmp.Or(c.KeepEntries, defaultKeepEntries), maxKeepEntries)
	return c
}

// Open creates a node from the contents of its disk, which must include an identity. An error wraps
// [ErrDisk] if the image is unusable, and [ErrBehind] if the state needs a newer binary.
func Open(cfg Config, image DiskContents, now Time) (*Node, error) {
	stored, err := readDisk(image)
	if err != nil {
		return nil, err
	}

	n := &Node{
		cfg:             cfg.withDefaults(),
		id:              stored.identity,
		servers:         cfg.Servers,
		serversRevision: stored.serversRevision,
		now:             now,
	}
	if cfg.Address != "" {
		n.id.Address = cfg.Address
	}
	if len(stored.servers) > 0 {
		n.servers = stored.servers
	}

	if n.id.Server {
		n.server, err = newServer(n, stored)
		if err != nil {
			return nil, err
		}
	}
	if n.id.Host {
		n.host = newHost(n)
	}
	return n, nil
}

// Step processes one input and returns the effects to execute. Step never blocks, takes no lock,
// starts no goroutine and reads no clock. After an error, the node must be opened again from its
// disk.
func (n *Node) Step(now Time, in Input) (Output, error) {
	n.now = now
	n.out = Output{}
	if err := n.handleInput(in); err != nil {
		return n.out, err
	}

	// A message between this node's server and host can cause more work, and more such messages.
	for {
		if err := n.advance(); err != nil {
			return n.out, err
		}
		if len(n.loopback) == 0 {
			break
		}

		envelope := n.loopback[0]
		n.loopback = n.loopback[1:]
		if err := n.handleMessage(Receive{Envelope: envelope}); err != nil {
			return n.out, err
		}
	}

	if n.host != nil {
		n.host.emitNetwork()
	}
	return n.out, nil
}

// advance does the work that an input or a message has made possible.
func (n *Node) advance() error {
	if n.server != nil {
		if err := n.server.processAndPush(); err != nil {
			return err
		}
	} else if !n.hostWriter.busy && len(n.hostWriter.extraOps) > 0 {
		n.out.Write = n.hostWriter.finishBatch(nil)
	}

	if n.host != nil {
		n.host.maybeSendHeartbeat()
	}
	return nil
}

func (n *Node) handleInput(in Input) error {
	switch in := in.(type) {
	case Tick:
		if n.server != nil {
			n.server.tick()
			n.handOver()
		}
		if n.host != nil {
			n.host.tick()
		}
	case Receive:
		if in.Envelope != nil && n.accepts(in) {
			if err := n.handleMessage(in); err != nil {
				return err
			}
		}
		if n.server != nil && n.server.starts.outdated {
			return ErrOutdated
		}
	case PeerLost:
		if n.server != nil {
			n.server.handlePeerLost(in.Peer)
		}
	case SnapshotSent:
		if n.server != nil {
			status := raft.SnapshotFinish
			if !in.OK {
				status = raft.SnapshotFailure
			}
			n.server.raft.ReportSnapshot(in.To, status)
		}
	case Wrote:
		if n.server != nil {
			return n.server.handleWrote(in.Seq)
		}
		if in.Seq >= n.hostWriter.seq {
			n.hostWriter.busy = false
		}
	case Observed:
		if n.host != nil {
			n.host.handleObserved(in)
		}
	case Shutdown:
		n.handleShutdown(in)
	case Restart:
		n.handleRestart()
	case Request:
		if n.server == nil {
			n.replyError(in.ID, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "this node is not a server", "ask a server")
			return nil
		}
		n.server.handleRequest(in)
	}
	return nil
}

// handleMessage dispatches a message, unless it is for another node, cluster or generation. The error wraps ErrBehind.
func (n *Node) handleMessage(in Receive) error {
	envelope := in.Envelope
	isForThisCluster := envelope.GetClusterId() == n.id.ClusterID && envelope.Generation == n.id.Generation
	if !isForThisCluster || envelope.To != n.id.ID {
		return nil
	}

	// A clone may run another binary than the node, so its maximum cluster version does not count. Nor does that of an earlier daemon.
	mayBeFromClone := envelope.GetHello() != nil || envelope.GetServerList() != nil
	isLeader := n.server != nil && n.server.leading != nil
	if isLeader && !mayBeFromClone && !n.server.leading.hasOvertakenHeartbeat(envelope) {
		n.server.leading.recordMaxClusterVersion(envelope.From, envelope.MaxClusterVersion)
	}

	if in.Raft != nil {
		if n.server != nil {
			n.server.senderKeys[envelope.From] = in.Sender.Key
			n.server.stepRaft(in)
		}
		return nil
	}

	switch body := envelope.Body.(type) {
	case *logv1.Envelope_Heartbeat:
		if n.server != nil && body.Heartbeat.GetNodeId() == envelope.From {
			n.server.handleHeartbeat(body.Heartbeat)
		}
	case *logv1.Envelope_Forward:
		if n.server != nil {
			n.server.handleForward(body.Forward)
		}
	case *logv1.Envelope_Hello:
		if n.server != nil {
			n.server.handleHello(envelope.From, body.Hello)
		}
	case *logv1.Envelope_ServerList:
		if n.server != nil {
			n.server.handleServerList(body.ServerList)
			n.server.takeMayStop(envelope.From, body.ServerList)
		} else { // every node is a server or a host
			n.host.handleServerList(body.ServerList)
		}
	case *logv1.Envelope_Grant:
		// A node that is only a host has no state, and learns the cluster version here. A removed one must still learn of its removal.
		if err := n.checkClusterVersion(body.Grant.GetSettings()); err != nil && !body.Grant.Removed {
			return err
		}
		if n.host != nil {
			n.grantedSlowDisks = envelope.SlowDisks
			n.host.handleGrant(envelope.From, body.Grant)
		}
	}
	return nil
}

// sendMessage fills in the envelope and emits the message. A message to this node is handled within
// the same step.
func (n *Node) sendMessage(m Message) {
	envelope := m.Envelope
	envelope.ClusterId = n.id.ClusterID
	envelope.Generation = n.id.Generation
	envelope.From = n.id.ID
	envelope.To = m.To
	envelope.MaxClusterVersion = n.cfg.MaxClusterVersion

	if m.To == n.id.ID {
		n.loopback = append(n.loopback, envelope)
		return
	}

	m.Key = cmp.Or(m.Key, n.keyOf(m.To))
	n.out.Messages = append(n.out.Messages, m)
}

// addressOf returns the last known address of a node, or "".
func (n *Node) addressOf(id uint64) string {
	if n.server != nil {
		if address, isKnown := n.server.knownAddress(id); isKnown {
			return address
		}
	}
	return findNode(n.servers, id).GetAddress()
}

// knownAddress returns the address of a node from the most recent source that the server has.
func (s *server) knownAddress(id uint64) (address string, isKnown bool) {
	// A server that has moved sends its address before the state has it.
	if peer := s.starts.contacts[id]; peer != nil && s.now.Boot < peer.addressUntil {
		return peer.address, true
	}

	if node := findNode(s.serverList(), id); node != nil {
		return node.Address, true
	}
	if node := s.state.Node(id); node != nil {
		return node.Address, true
	}

	// The state of a lagging server lacks the servers that have joined since.
	address = s.peerAddresses[id]
	return address, address != ""
}

// findNode returns the node with an id, or nil.
func findNode(nodes []*logv1.Node, id uint64) *logv1.Node {
	for _, node := range nodes {
		if node.Id == id {
			return node
		}
	}
	return nil
}

// saveServers stores the list of servers, so that it survives a restart.
func (n *Node) saveServers(list []*logv1.Node, revision uint64) {
	// An older list may contain a removed server.
	if revision < n.serversRevision {
		return
	}

	// A new server needs its first list, which has joining servers too.
	if n.server != nil && !n.hasState() {
		return
	}

	n.serversRevision = revision
	isUnchanged := slices.EqualFunc(list, n.servers, func(a, b *logv1.Node) bool {
		return a.Id == b.Id && a.Name == b.Name && a.Address == b.Address && a.Server == b.Server
	})
	if isUnchanged {
		return
	}

	n.servers = list
	if n.server == nil { // a server has them in its state
		stored := &logv1.Grant{Servers: list, ServersRevision: revision}
		n.hostWriter.extraOps = append(n.hostWriter.extraOps, putMessage(Meta, keyServers, stored))
	}
}

// View returns a frozen copy of the applied state in constant time, or nil if the node is not a
// server.
func (n *Node) View() *cluster.State {
	if n.server == nil {
		return nil
	}
	return n.server.frozenView()
}

// State returns the applied state without copying it, or nil if the node is not a server. The result
// is valid only until the next step.
func (n *Node) State() *cluster.State {
	if n.server == nil {
		return nil
	}
	return n.server.state
}

// Leads returns the current term if the node is the leader, and otherwise 0.
func (n *Node) Leads() uint64 {
	if n.server == nil || n.server.leading == nil {
		return 0
	}
	if !n.server.writer.busy {
		return n.server.leading.term
	}

	// Raft may have stepped down during the write, before its next Ready reports that.
	status := n.server.raft.BasicStatus()
	if status.Lead != n.id.ID || status.GetTerm() != n.server.leading.term {
		return 0
	}
	return status.GetTerm()
}

// Status is a node's local view of itself and the cluster.
type Status struct {
	Identity  Identity
	Leader    uint64 // 0 if unknown
	Term      uint64
	Committed uint64
	Applied   uint64
	Leading   bool
	// Quorum is true if there is a leader. A leader that loses its quorum steps down within two election
	// timeouts.
	Quorum bool
	// Servers is the last known list of servers.
	Servers []*logv1.Node
	// SlowDisks lists the voters that have recently reported slow writes. It must not be modified.
	SlowDisks []*logv1.SlowDisk
	// Wait is set for a server whose new address is not recorded yet.
	Wait Wait
	// LeaderTime is set on the leader, which issues tickets, and on hosts without a state, which check them.
	LeaderTime access.LeaderTime
	// LeaderAskedAt is the BOOTTIME from which LeaderTime.Age counts, in nanoseconds. It is 0 on a server.
	LeaderAskedAt int64
	// Removed is true once the node has learned of its removal from the cluster.
	Removed bool
	// Promoted is true if the cluster has made this host a server. The daemon must then join as one.
	Promoted bool
	// CAHash names the CA in the last Grant of a node that is only a host. It must not be modified.
	CAHash []byte
	// Behind is set by a daemon that can't run its node because of ErrBehind, or of a newer generation. Only Identity is valid then.
	Behind error
	// JoinProblem is set by a daemon in no cluster that should join one by itself. Its message says why the node
	// hasn't, and begins with a verb.
	JoinProblem *logv1.Error
	// The next six fields are set only on hosts.
	Epoch   uint64
	Granted bool   // the short lease is valid
	Refusal string // why the last heartbeat was refused, if that was recent
	// FactsRecorded is true once the cluster has the configuration of this daemon.
	FactsRecorded bool
	// RoutedRevision is the revision of the network table that the router has applied.
	RoutedRevision uint64
	// Suspensions lists the live instances that are suspended, or were. It must not be modified.
	Suspensions []InstanceSuspension

	Shutdown ShutdownStatus
	Restart  RestartStatus
	Counts   Counts
}

// At returns the status with the age that its LeaderTime has at a later BOOTTIME. Tickets must also expire while
// the node takes no steps.
func (s Status) At(now int64) Status {
	if s.LeaderAskedAt != 0 {
		s.LeaderTime.Age = uint64(now - s.LeaderAskedAt)
	}
	return s
}

// Status returns the node's status. Call it only between steps.
func (n *Node) Status() Status {
	status := Status{Identity: n.id, Servers: n.servers, Shutdown: n.shutdownStatus(), Restart: n.restartStatus(), Counts: n.counts}
	if n.server != nil {
		n.server.fillStatus(&status)
	}
	if n.host != nil {
		n.host.fillStatus(&status)
	}
	return status
}

func (s *server) fillStatus(status *Status) {
	basic := s.raft.BasicStatus()
	status.Leader = basic.Lead
	status.Term = basic.GetTerm()
	status.Committed = basic.GetCommit()
	status.Applied = s.state.Revision()
	status.Leading = s.Leads() != 0

	// A learner never campaigns, so Raft keeps its last leader.
	follows := basic.Lead != 0 && basic.Lead != s.id.ID
	followsAsLearner := follows && !slices.Contains(s.state.Meta().GetVoters(), s.id.ID)
	if followsAsLearner && !s.isActive(basic.Lead) {
		status.Leader = 0
	}
	status.Quorum = status.Leader != 0

	status.Servers = s.serverList()
	status.SlowDisks = s.slowDisks()
	status.Wait = s.starts.wait

	// The id of a node is the index of its admission. Before that entry, the state lacks the node anyway.
	hasAppliedAdmission := s.state.Settings() != nil && status.Applied > s.id.ID
	status.Removed = hasAppliedAdmission && s.state.Node(s.id.ID) == nil

	if status.Leading {
		status.LeaderTime = access.LeaderTime{Term: status.Term, Logged: s.leading.loggedTime()}
	}
}

func (h *host) fillStatus(status *Status) {
	status.Epoch = h.epoch
	status.FactsRecorded = h.factsRecorded
	status.Suspensions = h.suspensions
	status.Removed = status.Removed || h.removed
	status.RoutedRevision = h.network.routedRevision
	isAnswerRecent := h.now.Boot-h.lastAnswerAt < 3*refusedRetryInterval
	if isAnswerRecent {
		status.Refusal = h.refusal
	}
	if h.settings != nil {
		status.Granted = !h.isLapsed() && !h.removed
	}

	// Without a server, the node's view of the cluster comes from its Grants.
	if h.server == nil {
		status.Leader = h.leaderHint
		status.Quorum = status.Granted
		status.Promoted = h.promoted
		status.CAHash = h.grantedCAHash
		status.LeaderTime = h.grantedTime
		status.LeaderTime.Age = uint64(h.now.Boot - h.grantedHeartbeatAt)
		status.LeaderAskedAt = h.grantedHeartbeatAt
	}
}
