package files

import (
	"bytes"
	"crypto/sha256"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// runStream acts as a writer: it makes the mirror equal to the volume, and then writes and flushes.
func (m *mirror) runStream(receiver *replica.Receiver) error {
	if m.Random.IntN(4) == 0 {
		m.epoch++
		m.sectors = min(m.sectors+m.Random.IntN(4), maxSectors)
	}

	stream, _, err := receiver.Accept(&logv1.Incarnation{Index: m.epoch}, uint64(m.sectors*sectorBytes))
	if err != nil {
		return err
	}
	if _, err := stream.Handle(replica.Message{Kind: replica.Adopt}); err != nil {
		return err
	}
	if err := m.reconcile(stream); err != nil {
		return err
	}

	for range m.Random.IntN(12) {
		send := chance.Pick(m.Random, m.write, m.write, m.write, m.flush, m.checkpoint)
		if err := send(stream); err != nil {
			return err
		}
	}
	return nil
}

// reconcile sends only the sectors that the mirror reports as different, so a wrong read stays wrong.
func (m *mirror) reconcile(stream *replica.Stream) error {
	check := replica.Message{Kind: replica.Check, Length: uint64(m.sectors * sectorBytes)}
	for i := range m.sectors {
		var hash [sha256.Size]byte
		if sector := sectorAt(m.volume, i); !isZero(sector) {
			hash = sha256.Sum256(sector)
		}
		check.Data = append(check.Data, hash[:]...)
	}
	ack, err := stream.Handle(check)
	if err != nil {
		return err
	}

	for i := range m.sectors {
		if (ack.Differing|ack.Unreadable)&(1<<i) == 0 {
			continue
		}
		if err := m.sendSectors(stream, i, i+1); err != nil {
			return err
		}
	}
	return nil
}

func isZero(data []byte) bool { return len(bytes.TrimLeft(data, "\x00")) == 0 }

func (m *mirror) write(stream *replica.Stream) error {
	first := m.Random.IntN(m.sectors)
	end := min(first+1+m.Random.IntN(3), m.sectors)
	isDiscard := m.Random.IntN(5) == 0

	for i := first; i < end; i++ {
		sector := sectorAt(m.volume, i)
		clear(sector)
		if !isDiscard {
			copy(sector, m.drawBytes(sectorBytes))
		}
		m.versions[i] = append(m.versions[i], string(sector))
	}
	return m.sendSectors(stream, first, end)
}

func (m *mirror) sendSectors(stream *replica.Stream, first, end int) error {
	data := m.volume[first*sectorBytes : end*sectorBytes]
	kind := chance.Pick(m.Random, replica.Write, replica.Write, replica.Replace)
	message := replica.Message{Kind: kind, Offset: uint64(first * sectorBytes), Length: uint64(len(data))}
	if !isZero(data) {
		message.Data = data
	}
	_, err := stream.Handle(message)
	return err
}

func (m *mirror) flush(stream *replica.Stream) error {
	return m.sendFlush(stream, replica.Message{Kind: replica.Flush})
}

// checkpoint flushes, and starts a new activity log.
func (m *mirror) checkpoint(stream *replica.Stream) error {
	checkpoint := &logv1.Checkpoint{Epoch: &logv1.Incarnation{Index: m.epoch}, Count: uint64(len(m.checkpoints))}
	m.checkpoints = append(m.checkpoints, bytes.Clone(m.volume))

	// Only a label of several sectors can tear. A large volume has one, and here a region far beyond the end stands for that.
	log := &logv1.ActivityLog{Since: checkpoint, RegionBytes: regionBytes}
	if length := chance.Pick(m.Random, 0, 600, 2047); length > 0 {
		log.Bitmap = append(make([]byte, length), 1)
	}

	data, err := proto.Marshal(&logv1.CopyLabel{Mark: checkpoint.Count, Checkpoint: checkpoint, Log: log})
	if err != nil {
		return err
	}
	return m.sendFlush(stream, replica.Message{Kind: replica.FlushWhole, Data: data})
}

func (m *mirror) sendFlush(stream *replica.Stream, message replica.Message) error {
	_, err := stream.Handle(message)
	if m.outcome(err) == nil {
		m.Trace("acknowledged: a flush")
		m.acknowledgeVolume()
	}
	return err
}

func (m *mirror) acknowledgeVolume() {
	for i := range m.versions {
		m.versions[i] = []string{string(sectorAt(m.volume, i))}
	}
}
