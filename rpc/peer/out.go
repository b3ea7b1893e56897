package peer

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// The limits of probeProcess.
const (
	maxProbes    = 20
	probeTimeout = 250 * time.Millisecond
	probePause   = 5 * time.Millisecond
)

// maxRefusalBytes is how much of the response to a refused upgrade becomes the text of an error.
const maxRefusalBytes = 500

// The values of the argument bulk of dial.
const (
	forMessages = false
	forSnapshot = true
)

// peer is the queue and outgoing connection to one other node.
type peer struct {
	route
	peers   *Peers
	address string
	key     string
	queue   sendQueue
	ctx     context.Context
	cancel  context.CancelFunc
	// resolved is the IP address and port of the last connection, unless a handshake has failed since. Only sendLoop uses it.
	resolved string
}

func newPeer(peers *Peers, r route, address, key string) *peer {
	o := &peer{
		route:   r,
		peers:   peers,
		address: address,
		key:     key,
		queue:   sendQueue{ready: make(chan struct{}, 1)},
	}
	o.ctx, o.cancel = context.WithCancel(peers.ctx)
	return o
}

// sendLoop connects whenever there are messages, until the peer is closed or idle.
func (o *peer) sendLoop() {
	defer o.cancel()

	backoff := firstBackoff
	for o.awaitMessages() {
		conn, err := o.open()
		if err != nil {
			o.peers.cfg.Log.Debug("can't connect to a peer", "peer", o.id, "address", o.address, "error", err)
			o.queue.take() // the messages are stale by now, so drop them
			ctxtime.Sleep(o.ctx, backoff)
			backoff = min(2*backoff, lastBackoff)
			continue
		}

		backoff = firstBackoff
		wasClosed := o.useConnection(conn)

		// A process that exits closes its connections. After a timeout, a refusal may as well come from a firewall.
		if !wasClosed {
			continue
		}

		// A closed port at a guessed address does not show that the node's process has ended.
		if o.ctx.Err() == nil && o.tentative == "" {
			o.probeProcess()
		}
	}
}

// awaitMessages blocks until a message is queued. The result is false if the peer is closed or has
// been idle too long.
func (o *peer) awaitMessages() bool {
	for {
		if o.ctx.Err() != nil {
			return false
		}
		if !o.queue.isEmpty() {
			return true
		}

		idle := time.NewTimer(idlePeer)
		select {
		case <-o.ctx.Done():
		case <-o.queue.ready:
		case <-idle.C:
			if o.peers.removeIfIdle(o) {
				return false
			}
		}
		idle.Stop()
	}
}

// useConnection sends messages until the connection ends, and reports whether it was closed and did not time out.
func (o *peer) useConnection(conn net.Conn) (wasClosed bool) {
	defer closeWhenDone(o.ctx, conn)()

	// The peer sends nothing here. Reading only detects at once that the connection has ended.
	var readErr error
	ended := make(chan struct{})
	o.peers.wg.Go(func() {
		defer close(ended)
		_, readErr = io.Copy(io.Discard, conn)
	})

	writeErr := o.writeMessages(conn, ended)
	_ = conn.Close() // ends the reader
	<-ended

	// The kernel reports a timeout only once, so the other direction sees an ordinary end.
	return isOrdinaryEnd(readErr) && isOrdinaryEnd(writeErr)
}

// isOrdinaryEnd reports whether the result of a read or write fits a connection that one side has closed. err may be nil.
func isOrdinaryEnd(err error) bool {
	return err == nil || errors.Is(err, net.ErrClosed) || wasDropped(err)
}

// writeMessages writes queued messages until a write fails, ended is closed, or the peer has been idle too long.
func (o *peer) writeMessages(conn net.Conn, ended <-chan struct{}) error {
	idle := time.NewTimer(idlePeer)
	defer idle.Stop()
	var batch frameBuffer
	for {
		for _, message := range o.queue.take() {
			if size, err := batch.add(message); err != nil {
				o.peers.cfg.Log.Error("dropped a message to a peer: it is too large or can't be encoded", "peer", o.id, "bytes", size, "error", err)
			}
		}
		if len(batch.frames) > 0 {
			conn.SetWriteDeadline(time.Now().Add(writeTimeout))
			if _, err := conn.Write(batch.frames); err != nil {
				return err
			}
			idle.Reset(idlePeer)
		}
		batch.reset()

		select {
		case <-ended:
			return nil
		case <-o.queue.ready:
		case <-idle.C:
			if o.peers.removeIfIdle(o) {
				o.cancel()
				return nil
			}
		}
	}
}

// frameBuffer collects the frames for one write. Its memory is used again for the next write.
type frameBuffer struct {
	frames []byte
	raft   []byte // the scratch space of core.Message.PackInto
}

var errFrameTooLarge = errors.New("the frame exceeds the limit")

// add appends a message as a frame, unless it returns an error. size is that of the encoded message, in bytes.
func (b *frameBuffer) add(message core.Message) (size int, err error) {
	// The message is encoded in place, so its length is filled in afterwards.
	start := len(b.frames)
	frames := append(b.frames, make([]byte, frameHeaderSize)...)
	frames, err = proto.MarshalOptions{}.MarshalAppend(frames, message.PackInto(&b.raft))
	size = len(frames) - start - frameHeaderSize
	if err != nil {
		return size, err
	}
	if size > maxFrame {
		return size, errFrameTooLarge
	}

	binary.BigEndian.PutUint32(frames[start:], uint32(size))
	b.frames = frames
	return size, nil
}

// reset empties the buffer, and releases its memory after a large write.
func (b *frameBuffer) reset() {
	if cap(b.frames) > maxKeptBuffer {
		*b = frameBuffer{}
		return
	}
	b.frames = b.frames[:0]
}

// closeWhenDone closes a connection when ctx ends, which interrupts its reads and writes. stop cancels that.
func closeWhenDone(ctx context.Context, conn net.Conn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = conn.Close() })
}

// probeProcess dials again after a connection has ended, and delivers PeerLost if the port is
// closed. An exiting process may still accept a connection and then drop it, so that case is
// retried.
func (o *peer) probeProcess() {
	for range maxProbes {
		ctx, cancel := context.WithTimeout(o.ctx, probeTimeout)
		conn, err := o.peers.dial(ctx, o.id, o.address, o.key, forMessages)
		cancel()

		switch {
		case err == nil:
			_ = conn.Close() // nothing was sent
			return
		case errors.Is(err, syscall.ECONNREFUSED):
			o.peers.cfg.Deliver(core.PeerLost{Peer: o.id})
			// The log may be on a disk that hangs.
			go o.peers.cfg.Log.Info("the process of a peer has ended", "peer", o.id, "address", o.address, "lane", o.lane)
			return
		case wasDropped(err):
			ctxtime.Sleep(o.ctx, probePause)
		default:
			return // unreachable, or rejected by a running process
		}
	}
}

// wasDropped reports whether the other side has accepted a connection, and closed it without an answer.
func wasDropped(err error) bool {
	hasEnded := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	wasReset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	return hasEnded || wasReset
}

// dial opens a connection to the node with an id and a key in a single attempt, and upgrades it.
func (p *Peers) dial(ctx context.Context, id uint64, address, key string, bulk bool) (net.Conn, error) {
	l := logLane
	if bulk {
		l = snapshotLane
	}

	raw, err := connect(ctx, address, l, connectTimeout)
	if err != nil {
		return nil, err
	}
	return p.handshake(ctx, raw, id, address, key, bulk)
}

// handshake verifies the key at the other end of a TCP connection, and upgrades it. After an error, raw is closed.
func (p *Peers) handshake(ctx context.Context, raw net.Conn, id uint64, address, key string, bulk bool) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()

	conn, err := p.cfg.TLS.HandshakeKey(ctx, raw, address, key)
	if err != nil {
		return nil, err
	}
	if err := upgrade(ctx, conn, address, p.upgradeHeader(p.ownIdentity(), id, bulk)); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// upgradeHeader returns the header of a request to the node with the id to. parseUpgrade reads it.
func (p *Peers) upgradeHeader(self core.Identity, to uint64, bulk bool) http.Header {
	header := http.Header{}
	header.Set("Connection", "Upgrade")
	header.Set("Upgrade", upgradeName)
	header.Set(clusterHeader, self.ClusterID)
	header.Set(fromHeader, strconv.FormatUint(self.ID, 10))
	header.Set(toHeader, strconv.FormatUint(to, 10))
	header.Set(endorsementsHeader, p.cfg.TLS.Endorsements())
	if bulk {
		header.Set(bulkHeader, "1")
	}
	return header
}

// upgrade turns an HTTP connection into one for frames. ctx limits only the upgrade.
func upgrade(ctx context.Context, conn net.Conn, address string, header http.Header) error {
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	defer conn.SetDeadline(time.Time{})
	defer closeWhenDone(ctx, conn)()

	req, err := http.NewRequest(http.MethodGet, "http://"+address+Path, nil)
	if err != nil {
		return err
	}
	req.Header = header
	if err := req.Write(conn); err != nil {
		return err
	}

	// The peer sends nothing after its header until a snapshot is complete, so the buffered reader can
	// be discarded.
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusalBytes)) // the status alone is still useful
		return fmt.Errorf("the peer refused the connection: %s: %s", resp.Status, strings.TrimSpace(string(why)))
	}
	return nil
}
