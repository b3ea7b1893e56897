// Package nbd has the server's side of the Network Block Device protocol, as far as QEMU needs it: the fixed
// newstyle handshake with NBD_OPT_GO, and simple replies. The client is untrusted.
//
// See https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md.
package nbd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
)

// MaxData is the most bytes in one read or write.
const MaxData = 1 << 20

// Command is the type of a Request.
type Command uint16

// The commands that Negotiate announces.
const (
	Read        Command = 0
	Write       Command = 1
	Disconnect  Command = 2
	Flush       Command = 3
	Trim        Command = 4
	WriteZeroes Command = 6
	// Invalid replaces an unknown command, and one with a range outside the disk.
	Invalid Command = 0xffff
)

// Errno is the result of a request.
type Errno uint32

// The results.
const (
	OK     Errno = 0
	EIO    Errno = 5
	EINVAL Errno = 22
	ENOSPC Errno = 28
)

// Request is one request of the client. Except for Invalid, its range is within the disk.
type Request struct {
	Command        Command
	Cookie         uint64
	Offset, Length uint64 // in bytes
	// FUA requires that the result is durable before the reply.
	FUA  bool
	Data []byte // of a Write
}

// ErrProtocol means that the connection can't continue.
var ErrProtocol = errors.New("the client has violated the NBD protocol")

const (
	optionMagic      = "IHAVEOPT"
	optionReplyMagic = 0x3e889045565a9
	requestMagic     = 0x25609513
	replyMagic       = 0x67446698

	optionGo       = 7
	replyAck       = 1
	replyInfo      = 3
	replyUnknown   = 1<<31 | 1
	infoExport     = 0
	infoBlockSize  = 3
	exportFlags    = 0x6d // FLUSH, FUA, TRIM and WRITE_ZEROES
	maxOptions     = 32
	maxOptionBytes = 8 << 10
)

var be = binary.BigEndian

// Negotiate performs the handshake for a disk of size bytes, under any export name.
func Negotiate(r io.Reader, w io.Writer, size uint64) error {
	if _, err := io.WriteString(w, "NBDMAGIC"+optionMagic+"\x00\x03"); err != nil {
		return err
	}
	var b [16]byte
	if _, err := io.ReadFull(r, b[:4]); err != nil { // the client's flags
		return err
	}
	for range maxOptions {
		if _, err := io.ReadFull(r, b[:]); err != nil {
			return err
		}
		option := be.Uint32(b[8:])
		length := be.Uint32(b[12:])
		if string(b[:8]) != optionMagic || length > maxOptionBytes {
			break
		}
		if _, err := io.CopyN(io.Discard, r, int64(length)); err != nil {
			return err
		}
		reply := func(to []byte, kind uint32, data []byte) []byte {
			to = be.AppendUint32(be.AppendUint32(be.AppendUint64(to, optionReplyMagic), option), kind)
			return append(be.AppendUint32(to, uint32(len(data))), data...)
		}
		if option == optionGo {
			out := reply(nil, replyInfo, be.AppendUint16(be.AppendUint64([]byte{0, infoExport}, size), exportFlags))
			out = reply(out, replyInfo, be.AppendUint32(be.AppendUint32(be.AppendUint32([]byte{0, infoBlockSize}, 1), 4096), MaxData))
			_, err := w.Write(reply(out, replyAck, nil))
			return err
		}
		if _, err := w.Write(reply(nil, replyUnknown, nil)); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w in the handshake", ErrProtocol)
}

// ReadRequest reads the next request for a disk of size bytes.
func ReadRequest(r io.Reader, size uint64) (Request, error) {
	var b [28]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return Request{}, err
	}
	q := Request{
		FUA: b[5]&1 != 0, Command: Command(be.Uint16(b[6:])), Cookie: be.Uint64(b[8:]), Offset: be.Uint64(b[16:]), Length: uint64(be.Uint32(b[24:])),
	}
	if be.Uint32(b[:]) != requestMagic || q.Command == Write && q.Length > MaxData {
		return Request{}, fmt.Errorf("%w: the request is %x", ErrProtocol, b)
	}
	if q.Command == Write {
		q.Data = make([]byte, q.Length)
		if _, err := io.ReadFull(r, q.Data); err != nil {
			return Request{}, err
		}
	}
	isKnown := q.Command <= Trim || q.Command == WriteZeroes
	if !isKnown || q.Offset > size || q.Length > size-q.Offset || q.Command == Read && q.Length > MaxData {
		q.Command = Invalid
	}
	return q, nil
}

// WriteReply answers a request. Only a successful Read has data.
func WriteReply(w io.Writer, cookie uint64, result Errno, data []byte) error {
	buffers := net.Buffers{be.AppendUint64(be.AppendUint32(be.AppendUint32(make([]byte, 0, 16), replyMagic), uint32(result)), cookie), data}
	_, err := buffers.WriteTo(w)
	return err
}
