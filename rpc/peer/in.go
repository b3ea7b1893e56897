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

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// origin is the other end of a connection. The id is only a claim: package core compares it with the key.
type origin struct {
	id     uint64
	sender core.Sender
}

// SenderOf returns what the caller of a node has proven: its key, and the valid part of its chain of endorsements.
func SenderOf(r *http.Request, self core.Identity) core.Sender {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return core.Sender{}
	}

	sender := core.Sender{Key: mtls.KeyOf(r.TLS.PeerCertificates[0])}
	chain := mtls.VerifyEndorsements(r.Header.Get(endorsementsHeader), self.ClusterID, self.Generation, sender.Key)
	for _, link := range chain {
		sender.Endorsements = append(sender.Endorsements, core.Endorsement{Node: link.Node, Since: link.Since, Signer: link.Signer()})
	}
	return sender
}

// ServeHTTP accepts the connection of another node.
func (p *Peers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	self := p.ownIdentity()
	fromID, status, err := parseUpgrade(r, self)
	if err != nil {
		http.Error(w, err.Error(), status)
		return
	}

	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "connections of peers need HTTP/1.1", http.StatusHTTPVersionNotSupported)
		return
	}
	started := p.startGoroutine(func() {
		from := origin{id: fromID, sender: SenderOf(r, self)}
		isBulk := r.Header.Get(bulkHeader) != ""
		p.serveConn(conn, rw, from, isBulk)
	})
	if !started {
		_ = conn.Close() // the HTTP server does not close a hijacked connection
	}
}

// parseUpgrade returns the id that the caller claims, or an error with its HTTP status. Another node, or a node of
// another cluster, may have got the address that the caller has stored, so the request must name this one.
func parseUpgrade(r *http.Request, self core.Identity) (from uint64, status int, err error) {
	switch {
	case r.Header.Get("Upgrade") != upgradeName:
		return 0, http.StatusUpgradeRequired, errors.New("this path is for peers: it requires Upgrade: " + upgradeName)
	case self.ClusterID == "":
		return 0, http.StatusServiceUnavailable, errors.New("this node is not in a cluster")
	case r.Header.Get(clusterHeader) != self.ClusterID:
		return 0, http.StatusMisdirectedRequest, errors.New("this node is in another cluster")
	case r.Header.Get(toHeader) != strconv.FormatUint(self.ID, 10):
		return 0, http.StatusMisdirectedRequest, fmt.Errorf("this is node %d, and the request is for another node", self.ID)
	}

	from, err = strconv.ParseUint(r.Header.Get(fromHeader), 10, 64)
	isOtherNode := from != 0 && from != self.ID
	if err != nil || !isOtherNode {
		return 0, http.StatusBadRequest, errors.New("the headers do not identify the calling node")
	}
	return from, http.StatusOK, nil
}

// serveConn completes the upgrade of a connection, and receives from it until it ends.
func (p *Peers) serveConn(conn net.Conn, rw *bufio.ReadWriter, from origin, isBulk bool) {
	defer conn.Close()
	if !p.addIncoming(conn) {
		return
	}
	defer p.removeIncoming(conn)

	conn.SetDeadline(time.Time{}) // the timeouts of the HTTP server don't apply to frames
	const accepted = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + upgradeName + "\r\n\r\n"
	if _, err := io.WriteString(conn, accepted); err != nil {
		return
	}

	var err error
	if isBulk {
		err = p.receiveSnapshot(conn, rw.Reader, from)
	} else {
		err = p.receiveMessages(rw.Reader, from)
	}

	wasClosed := p.ctx.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed)
	if err != nil && !wasClosed {
		p.cfg.Log.Debug("the connection of a peer ended", "peer", from.id, "error", err)
	}
}

// addIncoming records a connection, so that Close ends it. The result is false if Close was already called.
func (p *Peers) addIncoming(conn net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ctx.Err() != nil {
		return false
	}
	p.in[conn] = struct{}{}
	return true
}

func (p *Peers) removeIncoming(conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.in, conn)
}

// receiveMessages delivers messages until the connection ends or a frame is invalid.
func (p *Peers) receiveMessages(r *bufio.Reader, from origin) error {
	var buf bytes.Buffer
	for {
		if err := readFrame(r, &buf, maxFrame); err != nil {
			return err
		}
		envelope, err := decodeEnvelope(buf.Bytes())
		if err != nil {
			return err
		}
		if err := p.deliverEnvelope(envelope, from); err != nil {
			return err
		}

		if buf.Cap() > maxKeptBuffer {
			buf = bytes.Buffer{}
		}
	}
}

// decodeEnvelope decodes a peer's message. The result doesn't refer to b.
func decodeEnvelope(b []byte) (*logv1.Envelope, error) {
	e := &logv1.Envelope{}
	if err := proto.Unmarshal(b, e); err != nil {
		return nil, fmt.Errorf("decode an envelope: %w", err)
	}
	return e, nil
}

// deliverEnvelope passes an envelope to the node, and drops one for another node or cluster. A
// sender that differs from the connection's is an error.
func (p *Peers) deliverEnvelope(envelope *logv1.Envelope, from origin) error {
	self := p.ownIdentity()
	if envelope.From != from.id {
		return fmt.Errorf("node %d sent a message as node %d", from.id, envelope.From)
	}
	if envelope.ClusterId != self.ClusterID || envelope.To != self.ID {
		return nil
	}

	input, err := core.Unpack(envelope)
	if err != nil {
		return err
	}
	input.Sender = from.sender
	p.cfg.Deliver(input)
	return nil
}
