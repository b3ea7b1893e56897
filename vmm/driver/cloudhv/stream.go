package cloudhv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/blixard/blixard/vmm/driver"
)

// cloud-hypervisor sends a guest as a series of requests, and waits for a response to each:
//
//	Start, Config, Memory (all of it) ..., Memory (changes) ..., State, Complete or CompletePaused
//
// The hosts use the same requests between them, without the responses and without the last request. The target host
// answers once, at the end or after an error.

// command is the type of a request.
type command uint16

const (
	commandStart  command = 1
	commandConfig command = 2 // with the machine's configuration, as JSON
	commandState  command = 3 // with the state of the vCPUs and devices, as JSON
	commandMemory command = 4 // with a table of ranges, which their content follows
	// commandCompletePaused ends the stream of a guest that was paused from its start. The receiver leaves it paused.
	commandCompletePaused command = 8
)

// header begins each request and each response.
type header struct {
	Command command // in a response, the status
	Version uint16  // of the protocol, in commandStart
	_       [4]byte
	Length  uint64 // of the payload
}

const (
	statusOK        = 1
	protocolVersion = 0
	// maxPayload is far more than the state of 256 vCPUs.
	maxPayload = 64 << 20
	// loadedAnswer is the answer of a target host that has the guest. Any other answer is the text of an error.
	loadedAnswer = "loaded"
)

// request is a request without the content of its memory ranges.
type request struct {
	command command
	payload []byte
}

func readRequest(r io.Reader) (request, error) {
	var h header
	if err := binary.Read(r, binary.LittleEndian, &h); err != nil {
		return request{}, err
	}
	if h.Command == commandStart && h.Version != protocolVersion {
		return request{}, fmt.Errorf("version %d of the migration protocol is not supported: move the VM with --offline", h.Version)
	}
	if h.Length > maxPayload {
		return request{}, fmt.Errorf("a request has %d bytes, and at most %d are allowed", h.Length, maxPayload)
	}

	payload := make([]byte, h.Length)
	_, err := io.ReadFull(r, payload)
	return request{h.Command, payload}, err
}

func (q request) writeTo(w io.Writer) error {
	h := header{Command: q.command, Version: protocolVersion, Length: uint64(len(q.payload))}
	if err := binary.Write(w, binary.LittleEndian, h); err != nil {
		return err
	}
	if len(q.payload) == 0 {
		return nil // the peer may have closed the connection after the last header
	}
	_, err := w.Write(q.payload)
	return err
}

func writeOK(w io.Writer) error {
	return binary.Write(w, binary.LittleEndian, header{Command: statusOK})
}

// errRefused means that cloud-hypervisor has responded with an error, whose cause is only in its log.
var errRefused = errors.New("cloud-hypervisor has refused the guest")

func readOK(r io.Reader) error {
	var h header
	if err := binary.Read(r, binary.LittleEndian, &h); err != nil {
		return err
	}
	if h.Command != statusOK {
		return errRefused
	}
	return nil
}

// memoryRange is a part of the guest's physical memory.
type memoryRange struct{ Address, Length uint64 }

const (
	pageBytes = 4096
	// maxAddress is beyond the physical addresses of any processor.
	maxAddress = 1 << 52
)

// parseRanges returns the ranges of a commandMemory, and their total length.
func parseRanges(table []byte) (ranges []memoryRange, total int64, _ error) {
	rangeBytes := binary.Size(memoryRange{})
	ranges = make([]memoryRange, len(table)/rangeBytes)
	if used, err := binary.Decode(table, binary.LittleEndian, ranges); err != nil || used != len(table) {
		return nil, 0, fmt.Errorf("a table of memory ranges has %d bytes", len(table))
	}

	for _, r := range ranges {
		isAligned := r.Address%pageBytes == 0 && r.Length%pageBytes == 0
		isInBounds := r.Address < maxAddress && r.Length < maxAddress-uint64(total)
		if !isAligned || !isInBounds {
			return nil, 0, fmt.Errorf("the memory range of %d bytes at %#x is not valid", r.Length, r.Address)
		}
		total += int64(r.Length)
	}
	return ranges, total, nil
}

// memoryRequest returns the commandMemory for some ranges.
func memoryRequest(ranges []memoryRange) request {
	table, _ := binary.Append(nil, binary.LittleEndian, ranges) // the type has a fixed size
	return request{commandMemory, table}
}

// patientConn is a connection to a hypervisor on which each read and write may take driver.StallTimeout.
type patientConn struct{ conn *net.UnixConn }

func (c patientConn) Read(b []byte) (int, error) {
	_ = c.conn.SetReadDeadline(time.Now().Add(driver.StallTimeout)) // the read fails, too
	return c.conn.Read(b)
}

func (c patientConn) Write(b []byte) (int, error) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(driver.StallTimeout)) // the write fails, too
	return c.conn.Write(b)
}
