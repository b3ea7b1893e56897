package peer

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// Peers carries messages between nodes, and implements core.Network.
//
// Each destination has one connection for each lane in use, which begins as an HTTP/1.1 Upgrade on the API
// port. Frames go one way only: replies use the other node's connection.
//
//	Send ─► queue (bounded, drops its oldest) ─► one goroutine ─► connection
//
// All queued messages go out in one write. Without a connection, messages are dropped, because Raft
// and the hosts send newer ones. A snapshot is encoded and sent on a separate connection, so that it
// doesn't delay heartbeats.
//
// When the other side ends a connection, the goroutine dials again at once. If the port is closed, the process
// has exited, and the node gets PeerLost. So the crash of a leader is detected within milliseconds.
type Peers struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu   sync.Mutex
	self core.Identity
	out  map[route]*peer
	in   map[net.Conn]struct{}
}

// route identifies an outgoing connection.
type route struct {
	id   uint64
	lane lane
	// tentative is the address of a Hello or ServerList. These go to guessed addresses and to clones
	// of a node, so they must not replace the node's connection.
	tentative string
}

// Config holds the dependencies of Peers.
type Config struct {
	TLS *mtls.TLS
	// Deliver receives Receive, PeerLost and SnapshotSent, from many goroutines. Blocking applies
	// backpressure to the sender.
	Deliver func(core.Input)
	// Log may be nil.
	Log *slog.Logger
}

// Path is where a node accepts the connections of other nodes.
const Path = "/blixard.peer/v1"

const (
	clusterHeader      = "Blixard-Cluster"
	fromHeader         = "Blixard-From"
	toHeader           = "Blixard-To"
	bulkHeader         = "Blixard-Bulk"
	endorsementsHeader = "Blixard-Endorsements"
	upgradeName        = "blixard-peer-v3"

	maxQueue     = 4096     // messages
	maxQueued    = 64 << 20 // bytes
	writeTimeout = 5 * time.Second
	firstBackoff = 20 * time.Millisecond
	lastBackoff  = 250 * time.Millisecond
	// idlePeer is how long an unused connection and its goroutine are kept.
	idlePeer = 5 * time.Minute
	// maxSnapshot bounds an encoded state.
	maxSnapshot = 2 << 30
)

// New returns a Peers that neither sends nor receives until Identify is called.
func New(cfg Config) *Peers {
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	ctx, cancel := context.WithCancel(context.Background())
	return &Peers{
		cfg:    cfg,
		ctx:    ctx,
		cancel: cancel,
		out:    map[route]*peer{},
		in:     map[net.Conn]struct{}{},
	}
}

// Identify sets the identity of this node, once it is in a cluster.
func (p *Peers) Identify(id core.Identity) {
	p.mu.Lock()
	p.self = id
	p.mu.Unlock()
}

func (p *Peers) ownIdentity() core.Identity {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.self
}

// Send queues a message without blocking. The message may be lost.
func (p *Peers) Send(m core.Message) {
	if m.State != nil {
		p.startGoroutine(func() { p.sendSnapshot(m) })
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.canSend(m.To, m.Address) {
		p.peerFor(m).queue.push(m)
	}
}

// KeepOpen opens the connection of each lane to a node, or keeps it from becoming idle. It doesn't block.
//
// Two followers exchange no messages until their leader is lost. The election and the first renewal would then wait for
// six handshakes in a row, of three round trips each, and between distant servers that outlasts a lease.
func (p *Peers) KeepOpen(node *logv1.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.canSend(node.Id, node.Address) {
		return
	}

	// The recipient drops an envelope without a cluster.
	empty := core.Message{Envelope: &logv1.Envelope{From: p.self.ID}}
	for _, l := range []lane{raftHeartbeatLane, leaseLane, logLane} {
		r := route{id: node.Id, lane: l}
		o := p.out[r]
		if o == nil {
			o = p.startPeer(r, node.Address, node.Key)
		}

		// Only a real message replaces a connection, because it may have a newer address.
		if o.address == node.Address && o.key == node.Key {
			o.queue.push(empty)
		}
	}
}

// canSend reports whether a message to a node can leave. The caller holds mu.
func (p *Peers) canSend(to uint64, address string) bool {
	isRunning := p.self.ClusterID != "" && p.ctx.Err() == nil
	hasDestination := address != "" && to != p.self.ID
	return isRunning && hasDestination
}

// peerFor returns the peer that sends a message, and starts one if needed. The caller holds mu.
func (p *Peers) peerFor(m core.Message) *peer {
	r := route{id: m.To, lane: laneOf(m)}
	if m.Envelope.GetHello() != nil || m.Envelope.GetServerList() != nil {
		r.tentative = m.Address
	}

	if existing := p.out[r]; existing != nil {
		if existing.address == m.Address && existing.key == m.Key {
			return existing
		}
		existing.cancel() // the node has another address or key now
	}

	return p.startPeer(r, m.Address, m.Key)
}

// startPeer starts the peer for a route. The caller holds mu.
func (p *Peers) startPeer(r route, address, key string) *peer {
	started := newPeer(p, r, address, key)
	p.out[r] = started
	p.wg.Go(started.sendLoop)
	return started
}

// startGoroutine runs f unless the channel is closed, and reports whether it does. Close waits for f.
func (p *Peers) startGoroutine(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return false
	}
	p.wg.Go(f)
	return true
}

// Close ends every connection, and waits for the goroutines.
func (p *Peers) Close() {
	p.mu.Lock()
	p.cancel()
	for conn := range p.in {
		_ = conn.Close() // interrupts its reader
	}
	p.mu.Unlock()

	p.wg.Wait()
}

// removeIfIdle removes a peer whose queue is empty, and reports whether it was empty.
func (p *Peers) removeIfIdle(o *peer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if !o.queue.isEmpty() {
		return false
	}
	if p.out[o.route] == o { // a peer with another address may have replaced it
		delete(p.out, o.route)
	}
	return true
}
