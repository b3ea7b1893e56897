package peer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
)

// A snapshot's connection carries the envelope as one frame, the encoded state
// as frames of a chunk each, and an empty frame. The receiver answers one byte
// once it has delivered the whole.
const snapshotAck = 1

// sendSnapshot transfers a snapshot, and delivers the result as SnapshotSent.
func (p *Peers) sendSnapshot(m core.Message) {
	err := p.transferSnapshot(m)
	if err != nil {
		p.cfg.Log.Warn("failed to send a snapshot; Raft will send another one", "peer", m.To, "error", err)
	}
	p.cfg.Deliver(core.SnapshotSent{To: m.To, OK: err == nil})
}

func (p *Peers) transferSnapshot(m core.Message) error {
	if m.Address == "" || p.ownIdentity().ClusterID == "" {
		return errors.New("the peer has no address")
	}
	conn, err := p.dial(p.ctx, m.To, m.Address, m.Key, true)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(p.ctx, func() { conn.Close() })()
	state, err := proto.Marshal(m.State.Encode())
	if err != nil {
		return err
	}
	head, err := proto.Marshal(m.Pack())
	if err != nil {
		return err
	}
	if len(state) > maxSnapshot || len(head) > maxFrame {
		return fmt.Errorf("the state has %d bytes, more than the limit for a snapshot", len(state))
	}
	send := func(b []byte) error {
		conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err := conn.Write(appendFrame(nil, b))
		return err
	}
	if err := send(head); err != nil {
		return err
	}
	for len(state) > 0 {
		n := min(bulkFrameSize, len(state))
		if err := send(state[:n]); err != nil {
			return err
		}
		state = state[n:]
	}
	if err := send(nil); err != nil {
		return err
	}
	conn.SetReadDeadline(time.Now().Add(30 * time.Second))
	var answer [1]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("the peer did not accept it: %w", err)
	}
	return nil
}

func (p *Peers) receiveSnapshot(conn net.Conn, r *bufio.Reader, from origin) error {
	var frame bytes.Buffer
	read := func(limit uint32) error {
		conn.SetReadDeadline(time.Now().Add(30 * time.Second))
		return readFrame(r, &frame, limit)
	}
	if err := read(maxFrame); err != nil {
		return err
	}
	e, err := decodeEnvelope(frame.Bytes())
	if err != nil {
		return err
	}
	e.Snapshot = nil
	for {
		if err := read(bulkFrameSize); err != nil {
			return err
		}
		if frame.Len() == 0 {
			break
		}
		if len(e.Snapshot)+frame.Len() > maxSnapshot {
			return errors.New("the snapshot is larger than the limit")
		}
		e.Snapshot = append(e.Snapshot, frame.Bytes()...)
	}
	if err := p.deliverEnvelope(e, from); err != nil {
		return err
	}
	conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err = conn.Write([]byte{snapshotAck})
	return err
}
