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

// The handshake.
const (
	serverMagic      = "NBDMAGIC"
	optionMagic      = "IHAVEOPT"
	serverFlags      = "\x00\x03" // FIXED_NEWSTYLE and NO_ZEROES
	optionReplyMagic = 0x3e889045565a9

	optionGo      = 7
	replyAck      = 1
	replyInfo     = 3
	replyUnknown  = 1<<31 | 1
	infoExport    = 0
	infoBlockSize = 3
	exportFlags   = 0x6d // FLUSH, FUA, TRIM and WRITE_ZEROES

	minBlockSize       = 1
	preferredBlockSize = 4096

	maxOptions     = 32
	maxOptionBytes = 8 << 10
)

// Requests and replies.
const (
	requestMagic = 0x25609513
	requestBytes = 28 // magic u32, flags u16, command u16, cookie u64, offset u64, length u32
	flagFUA      = 1

	replyMagic = 0x67446698
	replyBytes = 16 // magic u32, error u32, cookie u64
)

var be = binary.BigEndian

var errHandshake = fmt.Errorf("%w in the handshake", ErrProtocol)

// Negotiate performs the handshake for a disk of size bytes, under any export name. The error wraps ErrProtocol, or is
// that of the connection.
func Negotiate(r io.Reader, w io.Writer, size uint64) error {
	if _, err := io.WriteString(w, serverMagic+optionMagic+serverFlags); err != nil {
		return err
	}
	var clientFlags [4]byte
	if _, err := io.ReadFull(r, clientFlags[:]); err != nil {
		return err
	}

	// All options are refused, until NBD_OPT_GO ends the handshake.
	for range maxOptions {
		option, err := readOption(r)
		if err != nil {
			return err
		}
		if option == optionGo {
			_, err := w.Write(repliesToGo(size))
			return err
		}
		if _, err := w.Write(appendOptionReply(nil, option, replyUnknown, nil)); err != nil {
			return err
		}
	}
	return errHandshake
}

// readOption returns the code of the next option, and skips its data.
func readOption(r io.Reader) (option uint32, _ error) {
	var header [16]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return 0, err
	}
	magic := string(header[:8])
	option = be.Uint32(header[8:])
	length := be.Uint32(header[12:])
	if magic != optionMagic || length > maxOptionBytes {
		return 0, errHandshake
	}

	_, err := io.CopyN(io.Discard, r, int64(length))
	return option, err
}

// repliesToGo describes a disk of size bytes, and accepts NBD_OPT_GO.
func repliesToGo(size uint64) []byte {
	export := be.AppendUint16(nil, infoExport)
	export = be.AppendUint64(export, size)
	export = be.AppendUint16(export, exportFlags)

	blockSizes := be.AppendUint16(nil, infoBlockSize)
	blockSizes = be.AppendUint32(blockSizes, minBlockSize)
	blockSizes = be.AppendUint32(blockSizes, preferredBlockSize)
	blockSizes = be.AppendUint32(blockSizes, MaxData)

	replies := appendOptionReply(nil, optionGo, replyInfo, export)
	replies = appendOptionReply(replies, optionGo, replyInfo, blockSizes)
	return appendOptionReply(replies, optionGo, replyAck, nil)
}

func appendOptionReply(to []byte, option, kind uint32, data []byte) []byte {
	to = be.AppendUint64(to, optionReplyMagic)
	to = be.AppendUint32(to, option)
	to = be.AppendUint32(to, kind)
	to = be.AppendUint32(to, uint32(len(data)))
	return append(to, data...)
}

// ReadRequest reads the next request for a disk of size bytes. The error wraps ErrProtocol, or is that of the connection.
func ReadRequest(r io.Reader, size uint64) (Request, error) {
	var header [requestBytes]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return Request{}, err
	}
	request := Request{
		FUA:     be.Uint16(header[4:])&flagFUA != 0,
		Command: Command(be.Uint16(header[6:])),
		Cookie:  be.Uint64(header[8:]),
		Offset:  be.Uint64(header[16:]),
		Length:  uint64(be.Uint32(header[24:])),
	}

	// A write that is too large ends the connection, because its data stand before the next request.
	isWriteTooLarge := request.Command == Write && request.Length > MaxData
	if be.Uint32(header[:]) != requestMagic || isWriteTooLarge {
		return Request{}, fmt.Errorf("%w: the request is %x", ErrProtocol, header)
	}

	if request.Command == Write {
		request.Data = make([]byte, request.Length)
		if _, err := io.ReadFull(r, request.Data); err != nil {
			return Request{}, err
		}
	}

	if !request.isValid(size) {
		request.Command = Invalid
	}
	return request, nil
}

func (r Request) isValid(size uint64) bool {
	if r.Command == Read && r.Length > MaxData {
		return false
	}
	isKnown := r.Command <= Trim || r.Command == WriteZeroes
	return isKnown && r.IsWithin(size)
}

// IsWithin reports whether the range of a request lies within a disk of size bytes.
func (r Request) IsWithin(size uint64) bool { return r.Offset <= size && r.Length <= size-r.Offset }

// WriteReply answers a request. Only a successful Read has data.
func WriteReply(w io.Writer, cookie uint64, result Errno, data []byte) error {
	header := make([]byte, 0, replyBytes)
	header = be.AppendUint32(header, replyMagic)
	header = be.AppendUint32(header, uint32(result))
	header = be.AppendUint64(header, cookie)

	buffers := net.Buffers{header, data}
	_, err := buffers.WriteTo(w)
	return err
}
