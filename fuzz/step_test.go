package fuzz

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newLeader returns the only node of a cluster, which leads and holds a lease.
func newLeader(t *testing.T) *core.Node {
	at := core.Time{Boot: 1e12}
	b, err := core.Bootstrap(core.Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "a", Server: true, Host: true}, core.BootstrapConfig{}, at)
	if err != nil {
		t.Fatal(err)
	}
	n, err := core.Open(core.Config{Seed: 1, BootID: "b"}, imageOf(b), at)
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

// newHost returns the host 2, which has had a lease from the server 1, and waits for no Grant.
func newHost(t *testing.T) *core.Node {
	at := core.Time{Boot: 1e12}
	identity := core.Identity{ClusterID: "c", Generation: 1, ID: 2, Name: "n2", Address: "b", Host: true}
	batch, err := core.Join(identity, []*logv1.Node{{Id: 1, Address: "a", Server: logv1.ServerState_SERVER_STATE_VOTER}})
	if err != nil {
		t.Fatal(err)
	}
	n, err := core.Open(core.Config{Seed: 1, BootID: "b"}, imageOf(batch), at)
	if err != nil {
		t.Fatal(err)
	}

	stepNode(t, n, &at, core.Observed{Inventory: true})
	grant := &logv1.Grant{NodeId: 2, BootId: "b", Epoch: 1, Nonce: 2, Granted: true, Settings: record.DefaultSettings()}
	envelope := &logv1.Envelope{ClusterId: "c", Generation: 1, From: 1, To: 2, Body: &logv1.Envelope_Grant{Grant: grant}}
	stepNode(t, n, &at, core.Receive{Envelope: envelope})
	if status := n.Status(); !status.Granted {
		t.Fatalf("not ready: %+v", status)
	}
	return n
}

// imageOf returns an empty disk after one batch.
func imageOf(batch core.Batch) core.DiskContents {
	var image core.DiskContents
	for _, op := range batch.Ops {
		if op.Range { // a range deletion has no effect on an empty disk
			continue
		}
		image[op.Table] = append(image[op.Table], core.KV{Key: op.Key, Value: op.Value})
	}
	return image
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

// FuzzReceive checks that no message makes a node panic, and that only a Grant for its own heartbeat
// extends a lease. Raft messages are excluded, because Raft assumes correct peers.
func FuzzReceive(f *testing.F) {
	for _, e := range []*logv1.Envelope{
		{Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{NodeId: 1, BootId: "b", Epoch: 1, Nonce: 7}}},
		{Body: &logv1.Envelope_Grant{Grant: &logv1.Grant{NodeId: 2, BootId: "b", Epoch: 1, Granted: true, Nonce: 2, Settings: record.DefaultSettings(), To: 9, Assignments: []*logv1.Assignment{{Uid: "x"}}}}},
		{Body: &logv1.Envelope_Grant{Grant: &logv1.Grant{NodeId: 2, BootId: "b", Epoch: 1, From: 3, To: 9}}},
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
		at := core.Time{Boot: 2e12} // all leases have expired

		// The leader renews its own lease in any step, so only the host shows what the message does to a lease.
		e.To = 1
		stepNode(t, newLeader(t), &at, core.Receive{Envelope: proto.CloneOf(e)})

		e.To = 2
		host := newHost(t)
		stepNode(t, host, &at, core.Receive{Envelope: e})
		if host.Status().Granted {
			t.Fatalf("extended by %v", e)
		}
	})
}
