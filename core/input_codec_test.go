package core

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

func TestDecodeReturnsTheEncodedInput(t *testing.T) {
	r := newRig(t)
	for _, in := range []Input{
		Tick{}, PeerLost{5}, SnapshotSent{6, true}, Wrote{7},
		Observed{}, Observed{Facts: &logv1.HostFacts{}, Volumes: &logv1.VolumeInventory{}, Roots: &logv1.RootReport{}},
		Observed{
			Inventory: true, Reports: []vmm.Report{reportOf("a", vmm.Alive)}, Done: []vmm.Done{{Action: 3}}, Facts: r.host.Host.Facts, Reachable: []uint64{8},
			Disk:  vmm.DiskHasSpace,
			Roots: &logv1.RootReport{Revision: 4, Missing: []*logv1.MissingRoot{{StorePath: "/b"}}}, Kept: 9, Missing: []string{"c"}, Pages: []shim.Page{{Lease: 10}}, Volumes: &logv1.VolumeInventory{Revision: 11},
		},
		Observed{Routed: 12, Network: &logv1.HostNetwork{}}, Shutdown{Cancel: true},
		Request{ID: 3, Timeout: 4, Stale: true, VM: "web", After: 5}, Request{Command: &logv1.Command{}}, Request{Command: cordonCommand(1)},
		r.envelopeFrom(hostID, &logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: hostHeartbeat()}}),
		Receive{Envelope: &logv1.Envelope{From: peerID}, Raft: r.appendAfter(3, 4), Sender: Sender{"key", []Endorsement{{5, 6, "signer"}}}},
	} {
		line, err := Encode(r.time(), in)
		r.must(err)
		at, got, err := Decode(line)
		r.must(err)
		r.expect([]any{at, fmt.Sprintf("%T", got), got}, r.time(), fmt.Sprintf("%T", in), in)
	}
	_, err := Encode(r.time(), nil)
	r.expectText(err, "can't record")
}

func TestDecodeRejectsDamagedLines(t *testing.T) {
	r := newRig(t)
	garbage := []byte{0xff, 0}
	_, _, err := Decode([]byte("{"))
	r.expectText(err, "decode a recorded input")
	for _, damaged := range []inputRecord{
		{Kind: "Unknown"},
		{Kind: "Receive", Message: garbage},
		{Kind: "Receive", Message: logv1.Encode(&logv1.Envelope{Body: &logv1.Envelope_Raft{Raft: garbage}})},
		{Kind: "Observed", Message: garbage},
		{Kind: "Observed", Volumes: garbage},
		{Kind: "Request"},
		{Kind: "Request", Request: &Request{}, Message: garbage},
	} {
		line, _ := json.Marshal(damaged)
		_, _, err := Decode(line)
		r.expectText(err, "decode a recorded "+damaged.Kind)
	}
}

// A field that is added to Observed must be recorded too, or a replay differs from the run.
func TestEncodeRecordsEachFieldOfObserved(t *testing.T) {
	empty, err := Encode(Time{}, Observed{})
	if err != nil {
		t.Fatal(err)
	}

	for _, field := range reflect.VisibleFields(reflect.TypeFor[Observed]()) {
		var in Observed
		switch value := reflect.ValueOf(&in).Elem().FieldByIndex(field.Index); value.Kind() {
		case reflect.Bool:
			value.SetBool(true)
		case reflect.Slice:
			value.Set(reflect.MakeSlice(field.Type, 1, 1))
		case reflect.Pointer:
			value.Set(reflect.New(field.Type.Elem()))
		default:
			value.SetUint(1)
		}

		line, err := Encode(Time{}, in)
		if err != nil || bytes.Equal(line, empty) {
			t.Errorf("Observed.%s is not recorded: %s, %v", field.Name, line, err)
		}
	}
}
