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
	Prepared   []*logv1.Prepared  `json:",omitzero"`
	Volumes    []byte             `json:",omitempty"` // an inventory
	Network    *logv1.HostNetwork `json:",omitempty"`
	Routed     uint64             `json:",omitempty"`
	Kept       uint64             `json:",omitempty"`
	Missing    []string           `json:",omitempty"`
	Sender     Sender             `json:",omitzero"`
	Request    *Request           `json:",omitempty"`
	Number     uint64             `json:",omitempty"` // peer, recipient, sequence, lapsed epoch
	Flag       bool               `json:",omitempty"` // ok, inventory, cancel
}

// Encode returns an input and its time as one line of JSON.
func Encode(at Time, in Input) ([]byte, error) {
	r := inputRecord{Boot: at.Boot, Wall: at.Wall}
	switch in := in.(type) {
	case Tick:
		r.Kind = "Tick"
	case Receive:
		r.Kind = "Receive"
		r.Message = encodeMessage(Message{Envelope: logv1.Clone(in.Envelope), Raft: in.Raft}.Pack())
		r.Sender = in.Sender
	case PeerLost:
		r.Kind = "PeerLost"
		r.Number = in.Peer
	case SnapshotSent:
		r.Kind = "SnapshotSent"
		r.Number = in.To
		r.Flag = in.OK
	case Shutdown:
		r.Kind = "Shutdown"
		r.Flag = in.Cancel
	case Wrote:
		r.Kind = "Wrote"
		r.Number = in.Seq
	case Observed:
		r.Kind = "Observed"
		r.Flag = in.Inventory
		r.Number = in.Lapsed
		r.Reports = in.Reports
		r.Done = in.Done
		r.Prepared = in.Prepared
		r.Pages = in.Pages
		r.Kept = in.Kept
		r.Missing = in.Missing
		r.Network = in.Network
		r.Routed = in.Routed
		if in.Volumes != nil {
			r.Volumes = append(encodeMessage(in.Volumes), 0)
		}
		if in.Facts != nil {
			r.Message = append(encodeMessage(in.Facts), 0) // the extra byte distinguishes empty from nil
		}
	case Request:
		r.Kind = "Request"
		if in.Command != nil {
			r.Message = append(encodeMessage(in.Command), 0)
		}
		in.Command = nil
		r.Request = &in
	default:
		return nil, fmt.Errorf("core: can't record an input of type %T", in)
	}
	return json.Marshal(r)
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
	case "Tick":
		return Tick{}, nil
	case "Receive":
		e := &logv1.Envelope{}
		if err := proto.Unmarshal(r.Message, e); err != nil {
			return nil, err
		}
		in, err := Unpack(e)
		in.Sender = r.Sender
		return in, err
	case "PeerLost":
		return PeerLost{r.Number}, nil
	case "SnapshotSent":
		return SnapshotSent{To: r.Number, OK: r.Flag}, nil
	case "Shutdown":
		return Shutdown{r.Flag}, nil
	case "Wrote":
		return Wrote{r.Number}, nil
	case "Observed":
		in := Observed{
			Inventory: r.Flag, Lapsed: r.Number, Reports: r.Reports, Done: r.Done,
			Prepared: r.Prepared, Pages: r.Pages, Kept: r.Kept, Missing: r.Missing, Network: r.Network, Routed: r.Routed,
		}
		if len(r.Volumes) > 0 {
			in.Volumes = &logv1.VolumeInventory{}
			if err := proto.Unmarshal(r.Volumes[:len(r.Volumes)-1], in.Volumes); err != nil {
				return nil, err
			}
		}
		if len(r.Message) > 0 {
			in.Facts = &logv1.HostFacts{}
			return in, proto.Unmarshal(r.Message[:len(r.Message)-1], in.Facts)
		}
		return in, nil
	case "Request":
		if r.Request == nil {
			return nil, fmt.Errorf("the request is empty")
		}
		in := *r.Request
		if len(r.Message) > 0 {
			in.Command = &logv1.Command{}
			return in, proto.Unmarshal(r.Message[:len(r.Message)-1], in.Command)
		}
		return in, nil
	}
	return nil, fmt.Errorf("%q is not a kind of input", r.Kind)
}
