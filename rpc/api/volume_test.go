package api_test

import (
	"testing"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestUpdateVolumeChangesSizeOrCopies(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(a.ID)
	w.BootHost(b.ID)
	volumes := rpctest.Dial(t, nil, a).API.Volume
	ctx := t.Context()
	if _, err := volumes.CreateVolume(ctx, &blixardv1.CreateVolumeRequest{Name: "data", Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}}); err != nil {
		t.Fatal(err)
	}
	update := func(mib uint64, copyCount uint32, mask ...string) (*blixardv1.Volume, error) {
		return volumes.UpdateVolume(ctx, &blixardv1.UpdateVolumeRequest{
			Name: "data", Spec: &blixardv1.VolumeSpec{SizeBytes: mib << 20, Copies: copyCount}, UpdateMask: mask})
	}
	for _, step := range []struct {
		mib, wantMiB             uint64
		copyCount, wantCopyCount uint32
		mask                     []string
	}{
		{mib: 2, copyCount: 1, wantMiB: 2, wantCopyCount: 1},
		{mib: 2, copyCount: 2, wantMiB: 2, wantCopyCount: 2},
		{mib: 3, wantMiB: 3, wantCopyCount: 2},
		{mib: 9, mask: []string{"spec.copies"}, wantMiB: 3, wantCopyCount: 1},
	} {
		if v, err := update(step.mib, step.copyCount, step.mask...); v.GetSpec().GetSizeBytes() != step.wantMiB<<20 || v.Spec.Copies != step.wantCopyCount {
			t.Fatalf("%+v: got %v, %v", step, v, err)
		}
	}
	_, err := update(4, 2)
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
	_, err = update(0, 4)
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
}

func TestOwnVolumeIsShownOnlyAsDiskOfItsVM(t *testing.T) {
	host := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, host)
	w.BootHost(host.ID)
	services := rpctest.Dial(t, nil, host).API

	boot := &blixardv1.BootImage{Kernel: w.AnnounceKernel(), Disks: []*blixardv1.Disk{{Name: "root", SizeBytes: 1 << 20}}}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: boot}, Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}}}
	if _, err := services.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "db", Spec: spec}); err != nil {
		t.Fatal(err)
	}
	w.ReportVMs(host.ID)
	w.ReportVolumes(host.ID, 100)

	vm, err := services.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "db"})
	if err != nil || len(vm.Status.Disks) != 1 || len(vm.Status.Volumes) != 0 {
		t.Fatalf("got %v, %v", vm, err)
	}
	if disk := vm.Status.Disks[0]; disk.Name != "root" || !disk.Created || disk.Node != vm.Status.Node {
		t.Errorf("the disk is %v", disk)
	}

	list, err := services.Volume.ListVolumes(t.Context(), &blixardv1.ListVolumesRequest{})
	if err != nil || len(list.Volumes) != 0 {
		t.Errorf("the list of volumes is %v (%v)", list, err)
	}
}
