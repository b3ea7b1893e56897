package peer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// origin is the other end of a connection. The id is only a claim: package core compares it with the key.
type origin struct {
	id     uint64
	sender core.Sender
}

// SenderOf returns what the caller of a node has proven.
func SenderOf(r *http.Request, self core.Identity) (s core.Sender) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return s
	}
	s.Key = mtls.KeyOf(r.TLS.PeerCertificates[0])
	for _, e := range mtls.VerifyEndorsements(r.Header.Get(endorsementsHeader), self.ClusterID, self.Generation, s.Key) {
		s.Endorsements = append(s.Endorsements, core.Endorsement{Node: e.Node, Since: e.Since, Signer: e.Signer()})
	}
	return s
}

// ServeHTTP accepts the connection of another node.
func (p *Peers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	self := p.ownIdentity()
	from, err := strconv.ParseUint(r.Header.Get(fromHeader), 10, 64)
	switch {
	case r.Header.Get("Upgrade") != upgradeName:
		http.Error(w, "this path is for peers: it requires Upgrade: "+upgradeName, http.StatusUpgradeRequired)
		return
	case self.ClusterID == "":
		http.Error(w, "this node is not in a cluster", http.StatusServiceUnavailable)
		return
	case r.Header.Get(clusterHeader) != self.ClusterID:
		http.Error(w, "this node is in another cluster", http.StatusMisdirectedRequest)
		return
	case r.Header.Get(toHeader) != strconv.FormatUint(self.ID, 10):
		http.Error(w, fmt.Sprintf("this is node %d, and the request is for another node", self.ID), http.StatusMisdirectedRequest)
		return
	case err != nil || from == 0 || from == self.ID:
		http.Error(w, "the headers do not identify the calling node", http.StatusBadRequest)
		return
	}
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "connections of peers need HTTP/1.1", http.StatusHTTPVersionNotSupported)
		return
	}
	p.startGoroutine(func() { p.serveConn(conn, rw, origin{from, SenderOf(r, self)}, r.Header.Get(bulkHeader) != "") })
}

func (p *Peers) serveConn(conn net.Conn, rw *bufio.ReadWriter, from origin, bulk bool) {
	defer conn.Close()
	p.mu.Lock()
	p.in[conn] = struct{}{}
	closed := p.ctx.Err() != nil
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		delete(p.in, conn)
		p.mu.Unlock()
	}()
	if closed {
		return
	}
	conn.SetDeadline(time.Time{})
	if _, err := io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+upgradeName+"\r\n\r\n"); err != nil {
		return
	}
	var err error
	if bulk {
		err = p.receiveSnapshot(conn, rw.Reader, from)
	} else {
		err = p.receiveMessages(rw.Reader, from)
	}
	if err != nil && p.ctx.Err() == nil && !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
		p.cfg.Log.Debug("the connection of a peer ended", "peer", from.id, "error", err)
	}
}

// receiveMessages delivers messages until the connection ends or a frame is invalid.
func (p *Peers) receiveMessages(r *bufio.Reader, from origin) error {
	var buf bytes.Buffer
	for {
		if err := readFrame(r, &buf, maxFrame); err != nil {
			return err
		}
		e, err := decodeEnvelope(buf.Bytes())
		if err != nil {
			return err
		}
		if err := p.deliverEnvelope(e, from); err != nil {
			return err
		}
		if buf.Cap() > 1<<20 {
			buf = bytes.Buffer{}
		}
	}
}

// decodeEnvelope decodes a peer's message. The result doesn't refer to b.
func decodeEnvelope(b []byte) (*logv1.Envelope, error) {
	e := &logv1.Envelope{}
	if err := logv1.Decode(b, e); err != nil {
		return nil, fmt.Errorf("decode an envelope: %w", err)
	}
	return e, nil
}

// deliverEnvelope passes an envelope to the node, and drops one for another node or cluster. A
// sender that differs from the connection's is an error.
func (p *Peers) deliverEnvelope(e *logv1.Envelope, from origin) error {
	self := p.ownIdentity()
	if e.From != from.id {
		return fmt.Errorf("node %d sent a message as node %d", from.id, e.From)
	}
	if e.ClusterId != self.ClusterID || e.To != self.ID {
		return nil
	}
	in, err := core.Unpack(e)
	if err != nil {
		return err
	}
	in.Sender = from.sender
	p.cfg.Deliver(in)
	return nil
}
