package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/blixard/blixard/vmm/storage"
)

// This file reads an export of QEMU's NBD server, with one request at a time. The libraries for Go can't
// ask for holes. See https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md.
//
// QEMU 7.2 answers from the guest's present disk if a request covers the end of an area that the guest
// has overwritten (hbitmap_status returns false there). So no read crosses the end of a cluster, and a
// hole counts only where QEMU has saved no data.

// clusterBytes is the smallest unit in which QEMU saves data.
const clusterBytes = 64 << 10

const (
	optExportName      = 1
	optStructuredReply = 8
	optSetMetaContext  = 10
	repAck             = 1
	repMetaContext     = 4

	requestMagic = 0x25609513
	replyMagic   = 0x668e33ef
	// The flags of a command are in the upper half.
	cmdRead        = 1 << 2 << 16 // command 0, in one chunk
	cmdBlockStatus = 1<<3<<16 | 7 // of one extent

	chunkDone   = 1
	chunkData   = 1
	chunkStatus = 5
	chunkError  = 1 << 15
	stateZero   = 2

	maxReply = 1 << 20
)

var (
	errProtocol = errors.New("the hypervisor has sent an invalid NBD message")
	be          = binary.BigEndian
)

// export is a raw disk that is read from a hypervisor. The hypervisor is not trusted.
type export struct {
	conn io.ReadWriter
	size int64
	// dataStart and dataEnd are the newest extent with data. Earlier positions that were not read yet are in holes.
	dataStart, dataEnd int64
	// saved is the capture's SavedData; nil for a read-only disk.
	saved storage.RawDisk
	// file is the present content of the disk, from Source.Files, or nil.
	file storage.RawDisk
}

func openExport(conn io.ReadWriter, name string) (*export, error) {
	e := &export{conn: conn}
	greeting, err := e.receive(18)
	if err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(greeting, []byte("NBDMAGICIHAVEOPT")) {
		return nil, errProtocol
	}
	withLength := func(s []byte) []byte { return append(be.AppendUint32(nil, uint32(len(s))), s...) }
	option := func(code uint32, data []byte) []byte {
		return append(be.AppendUint32([]byte("IHAVEOPT"), code), withLength(data)...)
	}
	if _, err := conn.Write(slices.Concat(
		be.AppendUint32(nil, 3), // fixed newstyle, without padding
		option(optStructuredReply, nil),
		option(optSetMetaContext, slices.Concat(withLength([]byte(name)), be.AppendUint32(nil, 1), withLength([]byte("base:allocation")))),
		option(optExportName, []byte(name)),
	)); err != nil {
		return nil, err
	}
	for _, want := range []uint32{repAck, repMetaContext, repAck} {
		head, _, err := e.receiveReply()
		if err != nil {
			return nil, err
		}
		if be.Uint32(head[12:]) != want {
			return nil, errProtocol
		}
	}
	info, err := e.receive(10)
	if err != nil {
		return nil, err
	}
	e.size = int64(be.Uint64(info))
	if e.size < 0 {
		return nil, errProtocol
	}
	return e, nil
}

func (e *export) receive(n uint32) ([]byte, error) {
	if n > maxReply {
		return nil, errProtocol
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(e.conn, b); err != nil {
		return nil, fmt.Errorf("the VM has ended, or its hypervisor has closed the connection: %v", err)
	}
	return b, nil
}

// receiveReply reads the reply to an option or to a command. Both have 20 bytes that end with the length of the rest.
func (e *export) receiveReply() (head, body []byte, err error) {
	if head, err = e.receive(20); err == nil {
		body, err = e.receive(be.Uint32(head[16:]))
	}
	return head, body, err
}

// request returns the only chunk of a command's reply, which must have a kind and a size.
func (e *export) request(command uint32, offset int64, length uint32, kind uint16, size int) ([]byte, error) {
	b := be.AppendUint32(be.AppendUint32(nil, requestMagic), command)
	b = be.AppendUint32(be.AppendUint64(be.AppendUint64(b, 0), uint64(offset)), length)
	if _, err := e.conn.Write(b); err != nil {
		return nil, fmt.Errorf("the VM has ended, or its hypervisor has closed the connection: %v", err)
	}
	head, body, err := e.receiveReply()
	switch {
	case err != nil:
		return nil, err
	case be.Uint16(head[6:])&chunkError != 0:
		return nil, fmt.Errorf("the data at byte %d is not readable: the disk of the host is full or has failed", offset)
	case be.Uint32(head) != replyMagic || be.Uint16(head[4:])&chunkDone == 0 || be.Uint16(head[6:]) != kind || len(body) != size:
		return nil, errProtocol
	}
	return body, nil
}

func (e *export) ReadAt(p []byte, offset int64) (n int, err error) {
	for n < len(p) {
		at := offset + int64(n)
		length := min(len(p)-n, int(clusterBytes-at%clusterBytes))
		body, err := e.request(cmdRead, at, uint32(length), chunkData, 8+length)
		if err != nil {
			return n, err
		}
		n += copy(p[n:], body[8:])
	}
	return n, nil
}

func (e *export) SkipHole(from int64) (int64, error) {
	skip := e.skipByStatus
	if e.file != nil {
		skip = e.file.SkipHole
	}
	offset, err := skip(from)
	if err != nil || e.saved == nil || offset == from {
		return offset, err
	}
	saved, err := e.saved.SkipHole(from) // last, because QEMU saves data before it overwrites them
	return min(offset, saved), err
}

func (e *export) skipByStatus(offset int64) (int64, error) {
	for offset >= e.dataEnd && offset < e.size {
		body, err := e.request(cmdBlockStatus, offset, uint32(min(e.size-offset, 1<<30)), chunkStatus, 12)
		if err != nil {
			return 0, err
		}
		switch length := int64(be.Uint32(body[4:])); {
		case length == 0:
			return 0, errProtocol
		case be.Uint32(body[8:])&stateZero != 0:
			offset += length
		default:
			e.dataStart = offset
			e.dataEnd = offset + length
		}
	}
	return max(offset, e.dataStart), nil
}
