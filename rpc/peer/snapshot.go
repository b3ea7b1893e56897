package peer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
)

// A snapshot's connection carries the envelope as one frame, the encoded state
// as frames of a chunk each, and an empty frame. The receiver answers one byte
// once it has delivered the whole.
const snapshotAck = 1

// snapshotReadTimeout is how long the receiver waits for each frame, and the sender for the answer.
const snapshotReadTimeout = 30 * time.Second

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
	conn, err := p.dial(p.ctx, m.To, m.Address, m.Key, forSnapshot)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer closeWhenDone(p.ctx, conn)()

	state, err := proto.Marshal(m.State.Encode())
	if err != nil {
		return err
	}
	envelope, err := proto.Marshal(m.Pack())
	if err != nil {
		return err
	}
	if len(state) > maxSnapshot || len(envelope) > maxFrame {
		return fmt.Errorf("the state has %d bytes, more than the limit for a snapshot", len(state))
	}

	if err := writeSnapshot(conn, envelope, state); err != nil {
		return err
	}

	conn.SetReadDeadline(time.Now().Add(snapshotReadTimeout))
	var ack [1]byte
	if _, err := io.ReadFull(conn, ack[:]); err != nil {
		return fmt.Errorf("the peer did not accept it: %w", err)
	}
	return nil
}

// writeSnapshot writes all frames of a snapshot. Each has its own timeout.
func writeSnapshot(conn net.Conn, envelope, state []byte) error {
	writeFrame := func(payload []byte) error {
		conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err := conn.Write(appendFrame(nil, payload))
		return err
	}

	if err := writeFrame(envelope); err != nil {
		return err
	}
	for chunk := range slices.Chunk(state, bulkFrameSize) {
		if err := writeFrame(chunk); err != nil {
			return err
		}
	}
	return writeFrame(nil)
}

// receiveSnapshot reads a snapshot from r, which is the buffer of conn. It answers after the delivery.
func (p *Peers) receiveSnapshot(conn net.Conn, r *bufio.Reader, from origin) error {
	var frame bytes.Buffer
	nextFrame := func(limit uint32) error {
		conn.SetReadDeadline(time.Now().Add(snapshotReadTimeout))
		return readFrame(r, &frame, limit)
	}

	if err := nextFrame(maxFrame); err != nil {
		return err
	}
	envelope, err := decodeEnvelope(frame.Bytes())
	if err != nil {
		return err
	}

	envelope.Snapshot = nil // only the following frames count
	for {
		if err := nextFrame(bulkFrameSize); err != nil {
			return err
		}
		if frame.Len() == 0 {
			break
		}
		if len(envelope.Snapshot)+frame.Len() > maxSnapshot {
			return errors.New("the snapshot is larger than the limit")
		}
		envelope.Snapshot = append(envelope.Snapshot, frame.Bytes()...)
	}

	if err := p.deliverEnvelope(envelope, from); err != nil {
		return err
	}
	conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err = conn.Write([]byte{snapshotAck})
	return err
}
