// Package agent is the protocol between a host and the agent in a guest, with both of its ends:
// [Client] and [Server].
//
// # Connections
//
// Both use one byte stream, [Port]: virtio-serial under QEMU, and vsock under other hypervisors. A serial
// port has no connections: a daemon that is killed leaves half a frame in each direction. So each
// connection begins with a handshake that both sides find after any other bytes:
//
//	host  -> FE FE 01 NONCE      elsewhere, the host sends the byte FE as FE 00
//	guest -> NONCE
//
// NONCE is 26 random characters. The handshake ends all streams of the previous connection.
//
// # Streams
//
// After the handshake, both sides send frames. Numbers are big-endian.
//
//	stream (4 bytes) | kind (1) | length (4) | payload
//
// The host opens a stream with a request in JSON. Both sides then send data, the guest sends a
// result in JSON, and the host closes the stream. Closing it earlier cancels the request.
//
// Each side may send 16 frames of a stream that the other has not acknowledged. So a slow reader
// stops only its own stream, and the memory for a stream is limited. Signals bypass this window.
//
// # Containers
//
// A request names its container: see [Client.Container]. The only container of a VM has the empty name, starts by
// itself, and ends the guest. The containers of a pod start and stop only at the request of the host.
//
// # Trust
//
// A guest can send anything. The host ends the connection when a guest opens a stream, exceeds a
// window or sends a frame that is too long. The libraries yamux and smux don't fit here. Neither
// can cancel a stream whose window is full, and both accept streams from either side.
//
// # Compatibility
//
// A VM keeps its agent when its host is upgraded. Never change the meaning of a kind, an operation
// or a field; add another one. Both sides ignore unknown kinds and fields, and the agent rejects
// unknown operations. TestClientTalksToFirstAgent has the bytes of the first version.
package agent

import (
	"encoding/json"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// Channel is a byte stream between a guest and its host.
type Channel struct {
	Name  string // of a virtio-serial port
	Vsock uint32 // a port below 1024, which only root can listen on
}

// Port is the agent's channel. With vsock, the guest listens.
var Port = Channel{"org.blixard.agent", 1}

// Operations of a request.
const (
	opPing      = "ping"
	opExec      = "exec"
	opAttach    = "attach"
	opPack      = "pack"
	opUnpack    = "unpack"
	opRestored  = "restored"
	opFreeze    = "freeze"
	opSpawn     = "spawn"
	opSignal    = "signal"
	opStop      = "stop"
	opProcesses = "processes"
	opSockets   = "sockets"
	opSecrets   = "secrets"
	opIdentity  = "identity"

	opStartContainer = "start_container"
	opStopContainer  = "stop_container"
	opWatch          = "watch"
	opOneOff         = "one_off"
	opSpawnOneOff    = "spawn_one_off"
	opUsage          = "usage"
)

type request struct {
	Op        string          `json:"op"`
	Container string          `json:"container,omitempty"`
	Start     Start           `json:"start,omitzero"`
	Command   Command         `json:"command,omitzero"`
	Copy      Copy            `json:"copy,omitzero"`
	Restored  Restored        `json:"restored,omitzero"`
	Identity  json.RawMessage `json:"identity,omitempty"`
	Signal    string          `json:"signal,omitempty"`
	GraceMS   int64           `json:"grace_ms,omitempty"`
}

type result struct {
	Error   string   `json:"error,omitempty"`
	Exit    Exit     `json:"exit,omitzero"`
	StepMS  int64    `json:"step_ms,omitempty"`
	Sockets Sockets  `json:"sockets,omitzero"`
	Usage   Usage    `json:"usage,omitzero"`
	LeftOut []string `json:"left_out,omitempty"` // of opPack and opUnpack; an agent of 0.1.0 reports nothing
}

// control is a signal or a new size of the terminal.
type control struct {
	Signal string `json:"signal,omitempty"`
	Size   *Size  `json:"size,omitempty"`
}

// Command describes a program to run. Empty fields have the defaults of the guest.
type Command struct {
	Argv []string `json:"argv,omitempty"`
	Env  []string `json:"env,omitempty"`  // NAME=VALUE, added to the default
	Dir  string   `json:"dir,omitempty"`  // absolute
	User string   `json:"user,omitempty"` // USER, UID, USER:GROUP or UID:GID
	// Groups are additional groups of the user. Only the guest sets them.
	Groups []string `json:"-"`
	// OneOff runs the program in a temporary copy of the container; without Argv, the container's own. It selects the
	// operation, because an older agent would ignore a field.
	OneOff bool `json:"-"`
	// Terminal gives the program a terminal, so that its stderr arrives as stdout.
	Terminal *Size `json:"terminal,omitempty"`
}

// Size is the size of a terminal, in characters.
type Size struct {
	Rows    uint16 `json:"rows"`
	Columns uint16 `json:"columns"`
}

// Exit is the end of a program.
type Exit struct {
	// Code is 128+n if signal n ended the program.
	Code uint8 `json:"code"`
	// Message is the reason why the program was not started; empty: it was started.
	Message string `json:"message,omitempty"`
	// DiskFault is set if the program was not started because of a disk.
	DiskFault *advice.DiskFault `json:"disk_fault,omitempty"`
	// OutOfMemory is set for a main program if the kernel has killed a process for lack of memory.
	OutOfMemory bool `json:"out_of_memory,omitempty"`
}

// Copy names files in a guest. Package archive describes the options.
type Copy struct {
	Path       string `json:"path"` // absolute
	FollowLink bool   `json:"follow_link,omitempty"`
	Directory  bool   `json:"directory,omitempty"`
	KeepOwners bool   `json:"keep_owners,omitempty"`
}

// Restored has the values that are out of date in a guest that continues after a pause or from a
// snapshot.
type Restored struct {
	UnixNS  int64  `json:"unix_ns"`
	Seed    []byte `json:"seed"` // for the kernel's random numbers
	Name    string `json:"name"`
	UID     string `json:"uid"`
	Attempt uint64 `json:"attempt"`
	// Nets are the guest's interfaces. Those of a clone differ from the ones in its memory.
	Nets []boot.Net `json:"nets,omitempty"`
}
