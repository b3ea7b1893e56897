package api_test

import (
	"testing"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestUpdateVolumeChangesSizeOrCopies(t *testing.T) {
	a, b := &rpctest.Node{}, &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(a.ID)
	w.BootHost(b.ID)
	volumes, ctx := rpctest.Dial(t, nil, a).API.Volume, t.Context()
	if _, err := volumes.CreateVolume(ctx, &blixardv1.CreateVolumeRequest{Name: "data", Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}}); err != nil {
		t.Fatal(err)
	}
	update := func(mib uint64, copies uint32, mask ...string) (*blixardv1.Volume, error) {
		return volumes.UpdateVolume(ctx, &blixardv1.UpdateVolumeRequest{
			Name: "data", Spec: &blixardv1.VolumeSpec{SizeBytes: mib << 20, Copies: copies}, UpdateMask: mask})
	}
	for _, step := range []struct {
		mib, wantMiB       uint64
		copies, wantCopies uint32
		mask               []string
	}{
		{mib: 2, copies: 1, wantMiB: 2, wantCopies: 1},
		{mib: 2, copies: 2, wantMiB: 2, wantCopies: 2},
		{mib: 3, wantMiB: 3, wantCopies: 2},
		{mib: 9, mask: []string{"spec.copies"}, wantMiB: 3, wantCopies: 1},
	} {
		if v, err := update(step.mib, step.copies, step.mask...); v.GetSpec().GetSizeBytes() != step.wantMiB<<20 || v.Spec.Copies != step.wantCopies {
			t.Fatalf("%+v: got %v, %v", step, v, err)
		}
	}
	_, err := update(4, 2)
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
	_, err = update(0, 4)
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
}

func TestVolumeIsNotReadWhileItsNewestCopyIsSearched(t *testing.T) {
	a := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a)
	w.Lock()
	defer w.Unlock()
	for _, isSearched := range []bool{false, true} {
		v := &logv1.ClusterVolume{NodeId: a.ID, Status: &logv1.VolumeStatus{Made: true}, Replication: &logv1.Replication{Searching: isSearched}}
		if _, _, err := api.LocateVolume(w.State, v); (err != nil) != isSearched {
			t.Errorf("searched: %t, got %v", isSearched, err)
		}
	}
}
