package core

import (
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// inputRecord is the JSON form of an input. Protobuf messages are stored in their wire encoding.
type inputRecord struct {
	Boot, Wall int64
	Kind       string
	Message    []byte             `json:",omitempty"` // envelope, facts or command
	Reports    []vmm.Report       `json:",omitempty"`
	Done       []vmm.Done         `json:",omitempty"`
	Pages      []shim.Page        `json:",omitempty"`
	Roots      *logv1.RootReport  `json:",omitempty"`
	Volumes    []byte             `json:",omitempty"` // an inventory
	Network    *logv1.HostNetwork `json:",omitempty"`
	Routed     uint64             `json:",omitempty"`
	Disk       vmm.DiskCondition  `json:",omitempty"`
	Reachable  []uint64           `json:",omitempty"`
	Kept       uint64             `json:",omitempty"`
	Missing    []string           `json:",omitempty"`
	Sender     Sender             `json:",omitzero"`
	Request    *Request           `json:",omitempty"`
	Number     uint64             `json:",omitempty"` // peer, recipient, sequence
	Flag       bool               `json:",omitempty"` // ok, inventory, cancel
}

// The values of inputRecord.Kind. Recordings contain them, so they never change.
const (
	kindTick         = "Tick"
	kindReceive      = "Receive"
	kindPeerLost     = "PeerLost"
	kindSnapshotSent = "SnapshotSent"
	kindShutdown     = "Shutdown"
	kindRestart      = "Restart"
	kindWrote        = "Wrote"
	kindObserved     = "Observed"
	kindRequest      = "Request"
)

// Encode returns an input and its time as one line of JSON.
func Encode(at Time, in Input) ([]byte, error) {
	r := inputRecord{Boot: at.Boot, Wall: at.Wall}
	switch in := in.(type) {
	case Tick:
		r.Kind = kindTick
	case Receive:
		r.Kind = kindReceive
		envelope := Message{Envelope: proto.CloneOf(in.Envelope), Raft: in.Raft}.Pack()
		r.Message = encodeMessage(envelope)
		r.Sender = in.Sender
	case PeerLost:
		r.Kind = kindPeerLost
		r.Number = in.Peer
	case SnapshotSent:
		r.Kind = kindSnapshotSent
		r.Number = in.To
		r.Flag = in.OK
	case Shutdown:
		r.Kind = kindShutdown
		r.Flag = in.Cancel
	case Restart:
		r.Kind = kindRestart
	case Wrote:
		r.Kind = kindWrote
		r.Number = in.Seq
	case Observed:
		r.Kind = kindObserved
		r.Flag = in.Inventory
		r.Disk = in.Disk
		r.Reachable = in.Reachable
		r.Reports = in.Reports
		r.Done = in.Done
		r.Roots = in.Roots
		r.Pages = in.Pages
		r.Kept = in.Kept
		r.Missing = in.Missing
		r.Network = in.Network
		r.Routed = in.Routed
		if in.Volumes != nil {
			r.Volumes = encodeOptional(in.Volumes)
		}
		if in.Facts != nil {
			r.Message = encodeOptional(in.Facts)
		}
	case Request:
		r.Kind = kindRequest
		if in.Command != nil {
			r.Message = encodeOptional(in.Command)
		}
		in.Command = nil
		r.Request = &in
	default:
		return nil, fmt.Errorf("core: can't record an input of type %T", in)
	}
	return json.Marshal(r)
}

// encodeOptional encodes a message with an extra byte, so that an empty message differs from a missing one.
func encodeOptional(m proto.Message) []byte { return append(encodeMessage(m), 0) }

// decodeOptional decodes a result of encodeOptional into m.
func decodeOptional(data []byte, m proto.Message) error {
	return proto.Unmarshal(data[:len(data)-1], m)
}

// Decode parses a line from Encode. Replaying the inputs into a node with the same image and Config
// produces the same outputs.
func Decode(line []byte) (Time, Input, error) {
	var r inputRecord
	if err := json.Unmarshal(line, &r); err != nil {
		return Time{}, nil, fmt.Errorf("core: decode a recorded input: %w", err)
	}
	in, err := r.toInput()
	if err != nil {
		return Time{}, nil, fmt.Errorf("core: decode a recorded %s: %w", r.Kind, err)
	}
	return Time{Boot: r.Boot, Wall: r.Wall}, in, nil
}

func (r *inputRecord) toInput() (Input, error) {
	switch r.Kind {
	case kindTick:
		return Tick{}, nil
	case kindReceive:
		return r.toReceive()
	case kindPeerLost:
		return PeerLost{Peer: r.Number}, nil
	case kindSnapshotSent:
		return SnapshotSent{To: r.Number, OK: r.Flag}, nil
	case kindShutdown:
		return Shutdown{Cancel: r.Flag}, nil
	case kindRestart:
		return Restart{}, nil
	case kindWrote:
		return Wrote{Seq: r.Number}, nil
	case kindObserved:
		return r.toObserved()
	case kindRequest:
		return r.toRequest()
	}
	return nil, fmt.Errorf("%q is not a kind of input", r.Kind)
}

func (r *inputRecord) toReceive() (Input, error) {
	envelope := &logv1.Envelope{}
	if err := proto.Unmarshal(r.Message, envelope); err != nil {
		return nil, err
	}

	in, err := Unpack(envelope)
	if err != nil {
		return nil, err
	}
	in.Sender = r.Sender
	return in, nil
}

func (r *inputRecord) toObserved() (Input, error) {
	in := Observed{
		Inventory: r.Flag,
		Disk:      r.Disk,
		Reachable: r.Reachable,
		Reports:   r.Reports,
		Done:      r.Done,
		Roots:     r.Roots,
		Pages:     r.Pages,
		Kept:      r.Kept,
		Missing:   r.Missing,
		Network:   r.Network,
		Routed:    r.Routed,
	}

	if len(r.Volumes) > 0 {
		in.Volumes = &logv1.VolumeInventory{}
		if err := decodeOptional(r.Volumes, in.Volumes); err != nil {
			return nil, err
		}
	}
	if len(r.Message) > 0 {
		in.Facts = &logv1.HostFacts{}
		if err := decodeOptional(r.Message, in.Facts); err != nil {
			return nil, err
		}
	}
	return in, nil
}

func (r *inputRecord) toRequest() (Input, error) {
	if r.Request == nil {
		return nil, fmt.Errorf("the request is empty")
	}

	in := *r.Request
	if len(r.Message) > 0 {
		in.Command = &logv1.Command{}
		if err := decodeOptional(r.Message, in.Command); err != nil {
			return nil, err
		}
	}
	return in, nil
}
