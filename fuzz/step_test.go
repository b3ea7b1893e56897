package fuzz

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newLeader returns the only node of a cluster, which leads and holds a lease.
func newLeader(t *testing.T) *core.Node {
	at := core.Time{Boot: 1e12}
	b, err := core.Found(core.Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "a", Server: true, Host: true}, core.Founding{}, at)
	if err != nil {
		t.Fatal(err)
	}
	var image core.Image
	for _, op := range b.Ops {
		if op.Range { // a range deletion has no effect on an empty disk
			continue
		}
		image[op.Table] = append(image[op.Table], core.KV{Key: op.Key, Value: op.Value})
	}
	n, err := core.Open(core.Config{Seed: 1, BootID: "b"}, image, at)
	if err != nil {
		t.Fatal(err)
	}
	stepNode(t, n, &at, core.Observed{Inventory: true, Facts: &logv1.HostFacts{Capacity: &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 4096}}})
	for range 50 {
		stepNode(t, n, &at, core.Tick{})
	}
	if st := n.Status(); !st.Leading || !st.Granted {
		t.Fatalf("not ready: %+v", st)
	}
	return n
}

// stepNode passes an input to a node, and acknowledges its writes at once.
func stepNode(t *testing.T, n *core.Node, at *core.Time, in core.Input) {
	for in != nil {
		at.Boot += 1e8
		out, err := n.Step(*at, in)
		if err != nil {
			t.Fatal(err)
		}
		in = nil
		if out.Write != nil {
			in = core.Wrote{Seq: out.Write.Seq}
		}
	}
}

// FuzzReceive checks that no message makes a node panic, and that only a Grant for its own Sync
// extends a lease. Raft messages are excluded, because Raft assumes correct peers.
func FuzzReceive(f *testing.F) {
	for _, e := range []*logv1.Envelope{
		{Body: &logv1.Envelope_Sync{Sync: &logv1.Sync{NodeId: 1, BootId: "b", Epoch: 1, Nonce: 7}}},
		{Body: &logv1.Envelope_Grant{Grant: &logv1.Grant{NodeId: 1, BootId: "b", Epoch: 1, Granted: true, Nonce: 7, To: 9, Assignments: []*logv1.Assignment{{Uid: "x"}}}}},
		{Body: &logv1.Envelope_Grant{Grant: &logv1.Grant{NodeId: 1, BootId: "b", Epoch: 1, From: 3, To: 9}}},
		{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{{RequestId: "0-00000000000000000000000000000001", Op: &logv1.Command_Cordon{}}}}}},
	} {
		b, err := proto.Marshal(e)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		e := &logv1.Envelope{}
		if proto.Unmarshal(b, e) != nil || e.GetRaft() != nil {
			return
		}
		e.ClusterId = "c"
		e.Generation = 1
		e.From = 1
		e.To = 1
		n := newLeader(t)
		at := core.Time{Boot: 2e12} // all leases have expired
		stepNode(t, n, &at, core.Receive{Envelope: e})
		if n.Status().Granted {
			t.Fatalf("extended by %v", e)
		}
	})
}

// FuzzRecord checks that Decode never panics, and that its result can be encoded again.
func FuzzRecord(f *testing.F) {
	for _, in := range []core.Input{core.Tick{}, core.Wrote{Seq: 3}, core.Request{ID: 1, Stale: true}, core.Receive{Envelope: &logv1.Envelope{ClusterId: "c"}}} {
		b, err := core.Encode(core.Time{Boot: 1}, in)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		at, in, err := core.Decode(b)
		if err != nil {
			return
		}
		if _, err := core.Encode(at, in); err != nil {
			t.Fatal(err)
		}
	})
}
