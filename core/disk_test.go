package core

import (
	"cmp"
	"errors"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFoundedNodeLeadsItsCluster(t *testing.T) {
	for _, host := range []bool{false, true} {
		r := newRig(t).follow().replicate(cordonCommand(1)) // the disk has another cluster
		id := Identity{ClusterID: "new", Generation: 3, Name: "first", Address: "address", Key: "key", Server: true, Host: host}
		b, err := Bootstrap(id, BootstrapConfig{Settings: &logv1.Settings{LeaseMs: 21_000}}, r.time())
		r.must(err)
		id.ID = cluster.FirstID
		state := r.expectOnlyVoter(b, id, cluster.MaxClusterVersion)
		r.expect([]any{state.Revision(), state.Meta().AppliedTerm, state.Settings().LeaseMs, state.Node(hostID)}, 2, 1, 21_000, nil)
		r.expect(state.Node(id.ID).CreateTime.AsTime().UnixNano(), r.time().Wall)
	}
}

// expectOnlyVoter writes a first batch, checks that the node leads at once, and returns the stored state.
func (r *rig) expectOnlyVoter(b Batch, id Identity, version uint32) *cluster.State {
	r.Helper()
	r.disk.writeBatch(b)
	d := r.stored()
	meta := d.state.Meta()
	n := d.state.Node(id.ID)
	r.expect([]any{b.Seq, d.identity, d.entries, d.hard}, 1, id, nil, &raftpb.HardState{Term: &meta.AppliedTerm, Vote: &id.ID, Commit: &meta.Applied})
	r.expect([]any{d.start.GetIndex(), d.start.GetTerm()}, meta.Applied, meta.AppliedTerm)
	r.expect([]any{meta.ClusterId, meta.Generation, meta.Voters}, id.ClusterID, id.Generation, id.ID)
	r.expect([]any{n.Name, n.Address, n.Key, n.Server, n.Host != nil, n.MaxClusterVersion}, id.Name, id.Address, id.Key, voting, id.Host, version)
	r.expect(r.restart().node.Leads(), meta.AppliedTerm+1)
	return d.state
}

func (r *rig) stored() *disk {
	r.Helper()
	d, err := readDisk(r.image())
	r.must(err)
	return d
}

func TestRestoredNodeLeadsTheNextGeneration(t *testing.T) {
	const index = diskRevision + cluster.RestoreGap
	for _, known := range []bool{false, true} {
		r := newRig(t)
		want := Identity{Name: "new", Address: "address", Key: "key", Server: true, Host: true}
		if known {
			want = identityOf(r.third)
		}
		id, b, err := Restore(want, r.loadState(), Restoring{MaxClusterVersion: rigVersion + 1}, r.time())
		r.must(err)
		want.ClusterID = "c"
		want.ID = cmp.Or(want.ID, index)
		want.Generation = uint64(r.time().Wall / second)
		r.expect(id, want)
		meta := r.expectOnlyVoter(b, id, rigVersion+1).Meta()
		r.expect([]any{meta.Applied, meta.AppliedTerm, meta.LoggedTime, meta.Recovery.Confirmed}, index+1, diskTerm+1, diskTime, false)
	}
}

func TestJoinErasesTheDisk(t *testing.T) {
	r := newRig(t).follow().replicate(cordonCommand(1))
	b, err := Join(identityOf(r.host), threeVoters())
	r.must(err)
	r.disk.writeBatch(b)
	d := r.stored()
	r.expect([]any{b.Seq, d.identity, d.servers, d.hard.GetTerm(), d.entries, d.state.Revision()}, 1, identityOf(r.host), threeVoters(), 0, nil, 0)
}

func TestFirstBatchRequiresValidIdentity(t *testing.T) {
	r := newRig(t)
	add := &logv1.AddNodeOp{Name: "no name", Server: true, MaxClusterVersion: rigVersion}
	refusal := r.loadState().Apply(diskRevision+1, diskTerm, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: add}}).Error
	for want, id := range map[string]Identity{
		"must be a server":                      identityOf(r.host),
		refusal.Message + ": " + refusal.Advice: {Name: add.Name, Server: true},
	} {
		_, err := Bootstrap(id, BootstrapConfig{}, r.time())
		r.expectText(err, want)
		_, _, err = Restore(id, r.loadState(), Restoring{MaxClusterVersion: rigVersion}, r.time())
		r.expectText(err, want)
	}
	_, err := Bootstrap(r.id, BootstrapConfig{Settings: &logv1.Settings{LeaseMs: 1}}, r.time())
	r.expectText(err, "lease")
	for _, id := range []Identity{{ClusterID: "c", Generation: 3}, {ID: 5, Name: "n", Address: "a", Key: "k"}} {
		_, err := Join(id, nil)
		r.expectText(err, "no identity")
	}
}

func TestOpenRejectsDamagedDisk(t *testing.T) {
	garbage := []byte{0xff}
	entry := func(key, index uint64) Op { return putMessage(Log, indexKey(key), &raftpb.Entry{Index: &index}) }
	applied := func(index uint64) Op { return putMessage(State, []byte("m"), &logv1.Meta{Applied: index}) }
	for want, op := range map[string]Op{
		"the node's identity is missing":        {Table: Meta, Key: keyIdentity},
		"decode the node's identity":            putOp(Meta, keyIdentity, nil),
		`decode the record "hardstate"`:         putOp(Meta, keyHardState, garbage),
		`decode the record "m"`:                 putOp(State, []byte("m"), garbage),
		"decode a log entry":                    putOp(Log, indexKey(201), garbage),
		"the log has entry 205 in place of 202": entry(202, 205),
		"the log has entry 203 in place of 203": entry(205, 203),

		"the state is at entry 203, and the log has entries 201 to 202": applied(203),
		"the state is at entry 199, and the log has entries 201 to 202": applied(199),
	} {
		r := newRig(t).open()
		r.disk.writeBatch(Batch{Ops: []Op{entry(201, 201), entry(202, 202), op}})
		_, err := Open(r.cfg, r.image(), r.time())
		r.expect(errors.Is(err, ErrDisk), true)
		r.expectText(err, ErrDisk.Error()+": "+want)
	}
}
