package peer

import (
	"bufio"
	"context"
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
)

// peer is the queue and outgoing connection to one other node.
type peer struct {
	route
	p       *Peers
	address string
	key     string
	queue   sendQueue
	ctx     context.Context
	cancel  context.CancelFunc
}

func newPeer(p *Peers, r route, address, key string) *peer {
	o := &peer{p: p, route: r, address: address, key: key, queue: sendQueue{ready: make(chan struct{}, 1)}}
	o.ctx, o.cancel = context.WithCancel(p.ctx)
	return o
}

func (o *peer) sendLoop() {
	defer o.cancel()
	backoff := firstBackoff
	for o.awaitMessages() {
		conn, err := o.p.dial(o.ctx, o.id, o.address, o.key, false)
		if err != nil {
			o.p.cfg.Log.Debug("can't connect to a peer", "peer", o.id, "address", o.address, "error", err)
			o.sleep(backoff)
			backoff = min(2*backoff, lastBackoff)
			o.queue.take() // stale by now
			continue
		}
		backoff = firstBackoff
		o.writeMessages(conn)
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
			if o.p.removeIfIdle(o) {
				return false
			}
		}
		idle.Stop()
	}
}

func (o *peer) sleep(d time.Duration) {
	select {
	case <-o.ctx.Done():
	case <-time.After(d):
	}
}

// writeMessages writes queued messages until the connection ends.
func (o *peer) writeMessages(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(o.ctx, func() { conn.Close() })()
	// The peer sends nothing here. Reading only detects at once that the connection has closed.
	ended := make(chan struct{})
	o.p.wg.Go(func() {
		defer close(ended)
		io.Copy(io.Discard, conn)
	})
	idle := time.NewTimer(idlePeer)
	defer idle.Stop()
	var buf, raft []byte
	for {
		for _, m := range o.queue.take() {
			at := len(buf)
			buf = append(buf, 0, 0, 0, 0)
			b, err := proto.MarshalOptions{}.MarshalAppend(buf, m.PackInto(&raft))
			n := len(b) - at - frameHeaderSize
			if err != nil || n > maxFrame {
				o.p.cfg.Log.Error("dropped a message to a peer: it is too large or can't be encoded", "peer", o.id, "bytes", n, "error", err)
				buf = buf[:at]
				continue
			}
			buf = b
			buf[at] = byte(n >> 24)
			buf[at+1] = byte(n >> 16)
			buf[at+2] = byte(n >> 8)
			buf[at+3] = byte(n)
		}
		if len(buf) > 0 {
			conn.SetWriteDeadline(time.Now().Add(writeTimeout))
			if _, err := conn.Write(buf); err != nil {
				return
			}
			idle.Reset(idlePeer)
		}
		if buf = buf[:0]; cap(buf) > 1<<20 {
			buf = nil
			raft = nil
		}
		select {
		case <-ended:
			return
		case <-o.queue.ready:
		case <-idle.C:
			if o.p.removeIfIdle(o) {
				o.cancel()
				return
			}
		}
	}
}

// probeProcess dials again after a connection has ended, and delivers PeerLost if the port is
// closed. An exiting process may still accept a connection and then drop it, so that case is
// retried.
func (o *peer) probeProcess() {
	for range 20 {
		ctx, cancel := context.WithTimeout(o.ctx, 250*time.Millisecond)
		conn, err := o.p.dial(ctx, o.id, o.address, o.key, false)
		cancel()
		switch {
		case err == nil:
			conn.Close()
			return
		case errors.Is(err, syscall.ECONNREFUSED):
			o.p.cfg.Log.Info("the process of a peer has ended", "peer", o.id, "address", o.address)
			o.p.cfg.Deliver(core.PeerLost{Peer: o.id})
			return
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
			o.sleep(5 * time.Millisecond)
		default:
			return // unreachable, or rejected by a running process
		}
	}
}

// dial opens a connection to a peer and upgrades it.
func (p *Peers) dial(ctx context.Context, id uint64, address, key string, bulk bool) (net.Conn, error) {
	self := p.ownIdentity()
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := p.cfg.TLS.DialKey(ctx, address, key)
	if err != nil {
		return nil, err
	}
	if err := p.upgrade(ctx, conn, address, self, id, bulk); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func (p *Peers) upgrade(ctx context.Context, conn net.Conn, address string, self core.Identity, id uint64, bulk bool) error {
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	defer conn.SetDeadline(time.Time{})
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	req, err := http.NewRequest(http.MethodGet, "http://"+address+Path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", upgradeName)
	req.Header.Set(clusterHeader, self.ClusterID)
	req.Header.Set(fromHeader, strconv.FormatUint(self.ID, 10))
	req.Header.Set(toHeader, strconv.FormatUint(id, 10))
	req.Header.Set(endorsementsHeader, p.cfg.TLS.Endorsements())
	if bulk {
		req.Header.Set(bulkHeader, "1")
	}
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
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
		return fmt.Errorf("the peer refused the connection: %s: %s", resp.Status, strings.TrimSpace(string(why)))
	}
	return nil
}
