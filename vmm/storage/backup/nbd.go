package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
)

// This file reads an export of QEMU's NBD server, with one request at a time. The libraries for Go can't
// ask for holes. See https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md.
//
// QEMU 7.2 answers from the guest's present disk if a request covers the end of an area that the guest
// has overwritten (hbitmap_status returns false there). So no read crosses the end of a cluster, and a
// hole counts only where QEMU has saved no data.

// clusterBytes is the smallest unit in which QEMU saves data.
const clusterBytes = 64 << 10

// allocationContext is the meta context that shows holes.
const allocationContext = "base:allocation"

// replyTimeout keeps a hypervisor that hangs from delaying the backups of other VMs.
const replyTimeout = 2 * time.Minute

// maxExportBytes is the size of the largest volume.
const maxExportBytes = 1 << 46

// The handshake.
const (
	serverMagic   = "NBDMAGIC"
	optionMagic   = "IHAVEOPT"
	greetingBytes = 8 + 8 + 2 // both magics, and flags
	exportBytes   = 8 + 2     // size and flags

	clientFlags = 3 // fixed newstyle, without padding

	optExportName      = 1
	optStructuredReply = 8
	optSetMetaContext  = 10
	repAck             = 1
	repMetaContext     = 4
)

// Requests, and the chunks of structured replies.
const (
	requestMagic = 0x25609513
	replyMagic   = 0x668e33ef

	// The flags of a command are in the upper half.
	flagOneChunk   = 1 << 2
	flagOneExtent  = 1 << 3
	cmdRead        = flagOneChunk << 16 // command 0
	cmdBlockStatus = flagOneExtent<<16 | 7

	// The kinds of a chunk.
	chunkData   = 1 // offset u64, data
	chunkStatus = 5 // context u32, length u32, state u32
	chunkError  = 1 << 15

	chunkDone  = 1 // a flag of a chunk
	stateZero  = 2 // a flag of an extent in allocationContext
	stateDirty = 1 // a flag of an extent in the context of a dirty bitmap

	// replyHeadBytes is the same for the reply to an option and to a command. Both heads end with the length of the body.
	replyHeadBytes = 20
	maxReply       = 1 << 20
	maxStatusRange = 1 << 30
)

var (
	errProtocol = errors.New("the hypervisor has sent an invalid NBD message")
	be          = binary.BigEndian
)

// export is a raw disk that is read from a hypervisor. The hypervisor is not trusted.
type export struct {
	conn net.Conn
	size int64
	// dataStart and dataEnd are the newest extent with data. Earlier positions that were not read yet are in holes.
	dataStart, dataEnd int64
}

// openExport performs the handshake for the export with a name. metaContext selects the meaning of its extents.
func openExport(conn net.Conn, name, metaContext string) (*export, error) {
	e := &export{conn: conn}
	conn.SetDeadline(time.Now().Add(replyTimeout))
	greeting, err := e.receive(greetingBytes)
	if err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(greeting, []byte(serverMagic+optionMagic)) {
		return nil, errProtocol
	}

	if _, err := conn.Write(encodeOptions(name, metaContext)); err != nil {
		return nil, err
	}

	// The first option gets one reply, and the second gets two.
	for _, want := range []uint32{repAck, repMetaContext, repAck} {
		head, _, err := e.receiveReply()
		if err != nil {
			return nil, err
		}
		if kind := be.Uint32(head[12:]); kind != want {
			return nil, errProtocol
		}
	}

	// The third gets only the description of the export.
	description, err := e.receive(exportBytes)
	if err != nil {
		return nil, err
	}
	e.size = int64(be.Uint64(description))
	if e.size < 0 || e.size > maxExportBytes {
		return nil, errProtocol
	}
	return e, nil
}

// encodeOptions returns all that the client sends in the handshake. It asks for structured replies, for a meta
// context, and for the export.
func encodeOptions(name, query string) []byte {
	metaContext := appendWithLength(nil, []byte(name))
	metaContext = be.AppendUint32(metaContext, 1) // the number of queries
	metaContext = appendWithLength(metaContext, []byte(query))

	message := be.AppendUint32(nil, clientFlags)
	message = appendOption(message, optStructuredReply, nil)
	message = appendOption(message, optSetMetaContext, metaContext)
	return appendOption(message, optExportName, []byte(name))
}

func appendOption(to []byte, code uint32, data []byte) []byte {
	to = append(to, optionMagic...)
	to = be.AppendUint32(to, code)
	return appendWithLength(to, data)
}

func appendWithLength(to, data []byte) []byte {
	to = be.AppendUint32(to, uint32(len(data)))
	return append(to, data...)
}

func connectionError(cause error) error {
	return fmt.Errorf("the VM has ended, or its hypervisor has closed the connection: %v", cause)
}

func (e *export) receive(length uint32) ([]byte, error) {
	if length > maxReply {
		return nil, errProtocol
	}

	data := make([]byte, length)
	if _, err := io.ReadFull(e.conn, data); err != nil {
		return nil, connectionError(err)
	}
	return data, nil
}

// receiveReply reads the reply to an option or to a command.
func (e *export) receiveReply() (head, body []byte, err error) {
	head, err = e.receive(replyHeadBytes)
	if err != nil {
		return nil, nil, err
	}

	bodyBytes := be.Uint32(head[replyHeadBytes-4:])
	body, err = e.receive(bodyBytes)
	return head, body, err
}

// request returns the only chunk of a command's reply, which must have a kind and a size.
func (e *export) request(command uint32, offset int64, length uint32, wantKind uint16, wantSize int) ([]byte, error) {
	message := be.AppendUint32(nil, requestMagic)
	message = be.AppendUint32(message, command)
	message = be.AppendUint64(message, 0) // one request at a time needs no cookie
	message = be.AppendUint64(message, uint64(offset))
	message = be.AppendUint32(message, length)
	e.conn.SetDeadline(time.Now().Add(replyTimeout))
	if _, err := e.conn.Write(message); err != nil {
		return nil, connectionError(err)
	}

	head, body, err := e.receiveReply()
	if err != nil {
		return nil, err
	}
	magic := be.Uint32(head)
	flags := be.Uint16(head[4:])
	kind := be.Uint16(head[6:])

	if kind&chunkError != 0 {
		return nil, fmt.Errorf("the data at byte %d is not readable: the disk of the host is full or has failed", offset)
	}
	isOnlyChunk := magic == replyMagic && flags&chunkDone != 0
	isExpected := kind == wantKind && len(body) == wantSize
	if !isOnlyChunk || !isExpected {
		return nil, errProtocol
	}
	return body, nil
}

// ReadAt fills buf, with one request for each cluster.
func (e *export) ReadAt(buf []byte, offset int64) (filled int, err error) {
	const offsetBytes = 8 // before the data of a chunk

	for filled < len(buf) {
		at := offset + int64(filled)
		restOfCluster := int(clusterBytes - at%clusterBytes)
		length := min(len(buf)-filled, restOfCluster)

		body, err := e.request(cmdRead, at, uint32(length), chunkData, offsetBytes+length)
		if err != nil {
			return filled, err
		}
		filled += copy(buf[filled:], body[offsetBytes:])
	}
	return filled, nil
}

// check returns an error if QEMU has failed to save data. The holes may have been wrong since then, and each read fails.
func (e *export) check() error {
	const sectorBytes = 512
	_, err := e.ReadAt(make([]byte, min(e.size, sectorBytes)), 0)
	return err
}

// extent returns the length and the state of the extent that begins at an offset.
func (e *export) extent(offset int64) (length int64, state uint32, _ error) {
	const statusBytes = 4 + 4 + 4 // see chunkStatus

	asked := min(e.size-offset, maxStatusRange)
	body, err := e.request(cmdBlockStatus, offset, uint32(asked), chunkStatus, statusBytes)
	if err != nil {
		return 0, 0, err
	}
	length = int64(be.Uint32(body[4:]))
	if length == 0 {
		return 0, 0, errProtocol
	}
	return min(length, asked), be.Uint32(body[8:]), nil
}

// SkipHole asks for one extent of allocationContext after another, until one has data.
func (e *export) SkipHole(offset int64) (int64, error) {
	for offset >= e.dataEnd && offset < e.size {
		length, state, err := e.extent(offset)
		if err != nil {
			return 0, err
		}

		if state&stateZero != 0 {
			offset += length
		} else {
			e.dataStart = offset
			e.dataEnd = offset + length
		}
	}
	return max(offset, e.dataStart), nil
}

// dirtyPieces returns the pieces that the dirty bitmap of the meta context marks.
func (e *export) dirtyPieces() (dirty hostv1.PieceSet, _ error) {
	for offset := int64(0); offset < e.size; {
		length, state, err := e.extent(offset)
		if err != nil {
			return nil, err
		}

		end := offset + length
		if state&stateDirty != 0 {
			for piece := offset / hostv1.PieceBytes; piece*hostv1.PieceBytes < end; piece++ {
				dirty.Add(uint64(piece))
			}
		}
		offset = end
	}
	return dirty, nil
}
