package shim

import (
	"encoding/json"
	"errors"
	"fmt"
)

// The daemon and a shim exchange lines of JSON over a unix socket.
//
//	shim   -> {"type":"hello","min":1,"max":1,"state":{...}}         first, always
//	daemon -> {"v":1,"id":7,"type":"kill","signal":15}
//	daemon -> {"v":1,"id":8,"type":"rebind","page":"/run/.../x.lease"}   "" or absent: none
//	daemon -> {"v":1,"id":9,"type":"status"}
//	shim   -> {"type":"reply","id":8,"error":"lapsed","state":{...}}  no error: done
//	shim   -> {"type":"state","state":{...}}                         after a freeze or a thaw
//	shim   -> {"type":"exit","exit":{...}}                           last, if it can
//
// # Versions
//
// A shim runs as long as its VM, so it can be older than the daemon. The hello has the versions
// that the shim supports. The daemon puts the highest common version in every request, and must
// support those of the previous release. Without a common version, the daemon leaves the shim
// alone, and the VM runs until its deadline.
//
// Within a version, fields and message types may be added. Both sides ignore unknown fields, and a
// shim answers an unknown type with the error "unknown". The version rises only when an existing
// meaning changes.
const (
	ProtocolMin = 1
	ProtocolMax = 1
	MaxLine     = 8192 // bytes, the newline included; more ends the connection
)

// Types of messages.
const (
	MsgHello  = "hello"
	MsgReply  = "reply"
	MsgState  = "state"
	MsgExit   = "exit"
	MsgKill   = "kill"
	MsgRebind = "rebind"
	MsgStatus = "status"
)

// Errors in a reply; after a colon there may be more.
const (
	ErrorUnknown = "unknown" // no such message type or version
	ErrorInvalid = "invalid" // the request makes no sense
	ErrorPhase   = "phase"   // not now: starting, ending, or another rebind under way
	ErrorPage    = "page"    // the page is missing, corrupt, or another host's
	ErrorLapsed  = "lapsed"  // the page's deadline has passed, or the VM is suspended
	ErrorTimer   = "timer"   // the kernel refused
)

// Request is a message from the daemon.
type Request struct {
	V      int    `json:"v"`
	ID     uint64 `json:"id"`
	Type   string `json:"type"`
	Signal int    `json:"signal,omitempty"`
	Page   string `json:"page,omitempty"`
}

// Message is a message from a shim.
type Message struct {
	Type  string `json:"type"`
	Min   int    `json:"min,omitempty"` // hello
	Max   int    `json:"max,omitempty"` // hello
	ID    uint64 `json:"id,omitempty"`  // reply
	Error string `json:"error,omitempty"`
	State *State `json:"state,omitempty"` // hello, reply, state
	Exit  *Exit  `json:"exit,omitempty"`  // exit
}

// State describes a shim in a hello, in a reply, and in shim.json, which remains after its end.
type State struct {
	Phase    Phase    `json:"phase"`
	Instance Instance `json:"instance"`
	Host     Host     `json:"host"` // of the page in effect
	Page     string   `json:"page,omitempty"`
	// Deadline is the armed one; 0: unbound. Not kept up to date in shim.json.
	Deadline uint64 `json:"deadlineNs,omitempty"`
	Started  uint64 `json:"startedNs,omitempty"` // CLOCK_BOOTTIME
	Asked    int    `json:"asked,omitempty"`     // the last signal asked for
	// Suspension is not kept up to date in shim.json.
	Suspension Suspension `json:"suspension,omitzero"`

	Shim Process `json:"shim"`
	// VM is the program; with a PID namespace, the namespace's init.
	VM     Process `json:"vm"`
	Cgroup string  `json:"cgroup,omitempty"`
}

// Process names a process for as long as the kernel runs: pids are reused, a
// pid and its start time are not.
type Process struct {
	PID   int    `json:"pid,omitempty"`
	Start uint64 `json:"start,omitempty"` // field 22 of /proc/PID/stat
}

// ErrMessage means that a line is not a valid message.
var ErrMessage = errors.New("bad message")

// DecodeRequest decodes a line from the daemon, or returns ErrMessage. StateMachine checks the content.
func DecodeRequest(line []byte) (Request, error) { return decodeLine[Request](line) }

// DecodeMessage decodes a line from a shim.
func DecodeMessage(line []byte) (Message, error) {
	m, err := decodeLine[Message](line)
	if err != nil {
		return m, err
	}
	if m.Type != MsgHello {
		return m, nil
	}

	hasVersions := 1 <= m.Min && m.Min <= m.Max
	if m.State == nil || !hasVersions {
		return Message{}, fmt.Errorf("%w: hello without versions or state", ErrMessage)
	}
	return m, nil
}

func decodeLine[T any](line []byte) (T, error) {
	var v T
	if len(line) > MaxLine {
		return v, fmt.Errorf("%w: more than %d bytes", ErrMessage, MaxLine)
	}
	if err := json.Unmarshal(line, &v); err != nil {
		var none T
		return none, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return v, nil
}

// EncodeLine returns the line for a Request or a Message, with its newline.
func EncodeLine(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic("shim: encode a message: " + err.Error())
	}
	return append(b, '\n')
}

// Negotiate returns the highest version that the daemon and a shim both support.
func Negotiate(hello Message) (int, error) {
	v := min(hello.Max, ProtocolMax)
	if v < max(hello.Min, ProtocolMin) {
		return 0, fmt.Errorf("the shim supports protocol %d to %d, and this daemon %d to %d",
			hello.Min, hello.Max, ProtocolMin, ProtocolMax)
	}
	return v, nil
}
