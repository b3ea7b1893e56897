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

const (
	milli  = 1_000_000
	second = 1_000 * milli
)

// Time is one reading of a node's clocks.
type Time struct {
	// Boot is Clock.Now: BOOTTIME in nanoseconds. All decisions use this clock.
	Boot int64
	// Wall is Clock.Wall: Unix nanoseconds, only for display.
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
	// the leader's heartbeats (default 1).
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
	// Level is the highest Settings.level that this binary supports (default cluster.Level). Only
	// upgrade tests set it.
	Level uint32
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

	// State of the current step.
	now      Time
	out      Output
	loopback []*logv1.Envelope // messages between this node's server and host
}

// Open creates a node from the contents of its disk, which must include an identity.
func Open(cfg Config, image Image, now Time) (*Node, error) {
	cfg.Tick = cmp.Or(cfg.Tick, 100*milli)
	cfg.ElectionTicks = cmp.Or(cfg.ElectionTicks, 10)
	cfg.HeartbeatTicks = cmp.Or(cfg.HeartbeatTicks, 1)
	cfg.KeepEntries = min(cmp.Or(cfg.KeepEntries, defaultKeepEntries), 1<<30) // the writer multiplies it
	cfg.Level = cmp.Or(cfg.Level, cluster.Level)

	d, err := readDisk(image)
	if err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, id: d.identity, servers: cfg.Servers, serversRevision: d.serversRevision, now: now}
	n.id.Address = cmp.Or(cfg.Address, n.id.Address)
	if len(d.servers) > 0 {
		n.servers = d.servers
	}

	if n.id.Server {
		n.server, err = newServer(n, d)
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
		e := n.loopback[0]
		n.loopback = n.loopback[1:]
		n.handleMessage(Receive{Envelope: e})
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
		n.host.maybeSync()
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
			n.handleMessage(in)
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
	case Request:
		if n.server == nil {
			n.replyError(in.ID, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "this node is not a server", "ask a server")
			return nil
		}
		n.server.handleRequest(in)
	}
	return nil
}

// handleMessage dispatches a message, unless it is for another node, cluster or generation.
func (n *Node) handleMessage(in Receive) {
	e := in.Envelope
	if e.GetClusterId() != n.id.ClusterID || e.Generation != n.id.Generation || e.To != n.id.ID {
		return
	}

	mayBeFromClone := e.GetHello() != nil || e.GetDirectory() != nil
	if n.server != nil && n.server.leading != nil && !mayBeFromClone {
		n.server.leading.recordLevel(e.From, e.Level)
	}

	if in.Raft != nil {
		if n.server != nil {
			n.server.senderKeys[e.From] = in.Sender.Key
			n.server.stepRaft(in)
		}
		return
	}
	switch body := e.Body.(type) {
	case *logv1.Envelope_Sync:
		if n.server != nil && body.Sync.GetNodeId() == e.From {
			n.server.handleSync(body.Sync)
		}
	case *logv1.Envelope_Forward:
		if n.server != nil {
			n.server.handleForward(body.Forward)
		}
	case *logv1.Envelope_Hello:
		if n.server != nil {
			n.server.handleHello(e.From, body.Hello)
		}
	case *logv1.Envelope_Directory:
		if n.server != nil {
			n.server.handleDirectory(body.Directory)
		} else {
			n.host.handleDirectory(body.Directory)
		}
	case *logv1.Envelope_Grant:
		if n.host != nil {
			n.host.handleGrant(e.From, body.Grant)
		}
	}
}

// sendMessage fills in the envelope and emits the message. A message to this node is handled within
// the same step.
func (n *Node) sendMessage(m Message) {
	e := m.Envelope
	e.ClusterId = n.id.ClusterID
	e.Generation = n.id.Generation
	e.From = n.id.ID
	e.To = m.To
	e.Level = n.cfg.Level

	if m.To == n.id.ID {
		n.loopback = append(n.loopback, e)
		return
	}
	m.Key = cmp.Or(m.Key, n.keyOf(m.To))
	n.out.Messages = append(n.out.Messages, m)
}

// addressOf returns the last known address of a node, or "".
func (n *Node) addressOf(id uint64) string {
	if n.server != nil {
		if c := n.server.starts.contacts[id]; c != nil && n.now.Boot < c.addressUntil {
			return c.address
		}
		for _, s := range n.server.serverList() {
			if s.Id == id {
				return s.Address
			}
		}
		if node := n.server.state.Node(id); node != nil {
			return node.Address
		}
		if address := n.server.peerAddresses[id]; address != "" {
			return address
		}
	}
	for _, s := range n.servers {
		if s.Id == id {
			return s.Address
		}
	}
	return ""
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
		n.hostWriter.extraOps = append(n.hostWriter.extraOps, putMessage(Meta, keyServers, &logv1.Grant{Servers: list, ServersRevision: revision}))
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
	b := n.server.raft.BasicStatus()
	if b.Lead != n.id.ID || b.GetTerm() != n.server.leading.term {
		return 0
	}
	return b.GetTerm()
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
	// Wait is set for a server whose new address is not recorded yet.
	Wait Wait
	// LeaderTime is set on the leader, which issues tickets, and on hosts without a state, which check them.
	LeaderTime access.LeaderTime
	// Removed is true once the node has learned of its removal from the cluster.
	Removed bool
	// Promoted is true if the cluster has made this host a server. The daemon must then join as one.
	Promoted bool
	// Behind is set by a daemon that can't run its node because of ErrBehind, or of a newer generation. Only Identity is valid then.
	Behind error
	// The next three fields are set only on hosts.
	Epoch   uint64
	Granted bool   // the short lease is valid
	Refusal string // why the last Sync was refused, if that was recent

	Shutdown ShutdownStatus
	Counts   Counts
}

// Status returns the node's status. Call it only between steps.
func (n *Node) Status() Status {
	st := Status{Identity: n.id, Servers: n.servers, Shutdown: n.shutdownStatus(), Counts: n.counts}
	if n.server != nil {
		n.server.fillStatus(&st)
	}
	if n.host != nil {
		n.host.fillStatus(&st)
	}
	return st
}

func (s *server) fillStatus(st *Status) {
	basic := s.raft.BasicStatus()
	st.Leader = basic.Lead
	st.Term = basic.GetTerm()
	st.Committed = basic.GetCommit()
	st.Applied = s.state.Revision()
	st.Leading = s.Leads() != 0

	// A learner never campaigns, so Raft keeps its last leader.
	follows := basic.Lead != 0 && basic.Lead != s.id.ID
	followsAsLearner := follows && !slices.Contains(s.state.Meta().GetVoters(), s.id.ID)
	if followsAsLearner && !s.isActive(basic.Lead) {
		st.Leader = 0
	}
	st.Quorum = st.Leader != 0

	st.Servers = s.serverList()
	st.Wait = s.starts.wait
	hasAppliedAdmission := s.state.Settings() != nil && st.Applied > s.id.ID // an id is the index of its admission
	st.Removed = hasAppliedAdmission && s.state.Node(s.id.ID) == nil
	if st.Leading {
		st.LeaderTime = access.LeaderTime{Term: st.Term, Logged: s.leading.loggedTime()}
	}
}

func (h *host) fillStatus(st *Status) {
	st.Epoch = h.epoch
	st.Removed = st.Removed || h.removed
	if h.now.Boot-h.lastAnswerAt < 3*refusedRetryInterval {
		st.Refusal = h.refusal
	}
	if h.settings != nil {
		st.Granted = h.leaseDeadlines[h.settings.LeaseMs] > h.now.Boot && !h.removed
	}

	// Without a server, the node's view of the cluster comes from its Grants.
	if h.server == nil {
		st.Leader = h.leaderHint
		st.Quorum = st.Granted
		st.Promoted = h.promoted
		st.LeaderTime = h.grantedTime
		st.LeaderTime.Age = uint64(h.now.Boot - h.grantedSyncAt)
	}
}
