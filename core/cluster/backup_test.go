package cluster

import (
	"bytes"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A backup restores the exact state. A truncated, modified or extended file is an error.
func TestBackupIsWholeOrRefused(t *testing.T) {
	d := newDriver()
	d.bootHost(1)
	for _, name := range []string{"a", "b", "c"} {
		d.sendRequest(createOp(name, 64, 0))
	}
	var file bytes.Buffer
	if err := d.WriteBackup(&file, &logv1.BackupHeader{Version: "v"}); err != nil {
		t.Fatal(err)
	}
	whole := file.Bytes()
	h, s, err := ReadBackup(bytes.NewReader(whole))
	if err != nil {
		t.Fatal(err)
	}
	if h.ClusterId != "c" || h.Generation != 1 || h.Vms != 3 || len(h.Nodes) != 1 || h.Version != "v" || h.Revision != d.Revision() {
		t.Errorf("header %v", h)
	}
	if !proto.Equal(s.Encode(), d.Encode()) || s.Hash() != d.Hash() {
		t.Error("another state came back")
	}
	whole = newDriver().takeBackup(t) // a small file, because the cost grows with the square of its size
	bad := func(what string, b []byte) {
		t.Helper()
		if _, s, err := ReadBackup(bytes.NewReader(b)); !errors.Is(err, ErrBackup) || s != nil {
			t.Errorf("%s: %v, %v", what, s != nil, err)
		}
	}
	for n := range whole {
		bad("cut", whole[:n])
	}
	bad("longer", append(bytes.Clone(whole), 0))
	for i := range whole {
		for bit := range 8 {
			b := bytes.Clone(whole)
			b[i] ^= 1 << bit
			if _, _, err := ReadBackup(bytes.NewReader(b)); err == nil {
				t.Fatalf("bit %d of byte %d is another, and it is read", bit, i)
			}
		}
	}
}

func TestServerWithoutVMsRestoresCluster(t *testing.T) {
	d := newFleet(t)
	node := &logv1.AddNodeOp{Name: "witness", Address: "witness:1", Server: true, Level: d.Settings().GetLevel()}
	d.must(t, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: node}})
	id := d.NodeByName("witness").Id
	wantAccepted(t, d.applyNext(&logv1.Command{Op: &logv1.Command_Restore{Restore: &logv1.RestoreOp{NodeId: id, Node: node}}}))
	if n := d.Node(id); n.GetHost() != nil || n.GetServer() != logv1.ServerState_SERVER_STATE_JOINING {
		t.Error(n)
	}
}
