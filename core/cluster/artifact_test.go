package cluster

import (
	"fmt"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// An artifact is collected after an hour, unless it has a name or a VM uses it.
func TestUnusedArtifactsAreCollected(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	digest := func(i int) string { return strings.Repeat(fmt.Sprint(i), 64) }
	for i := range 3 {
		d.sendRequest(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest(i), Size: 1, NodeId: FirstID}}})
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_Tag{Tag: &logv1.TagOp{Digest: digest(1), Name: "kernel"}}})
	vm := createOp("web", 64, logv1.OnHostLoss_ON_HOST_LOSS_REPLACE)
	vm.GetCreateVm().Spec.Source = &logv1.VMSpec_Image{Image: &logv1.Image{Kernel: &logv1.Artifact{Digest: digest(2), Size: 1}}}
	if r := d.sendRequest(vm); r.GetError() != nil {
		t.Fatal(r)
	}
	has := func() (list string) {
		for i := range 3 {
			if d.Artifact(digest(i)) != nil {
				list += fmt.Sprint(i)
			}
		}
		return list
	}
	collect := func(after uint64) {
		d.now += after
		d.applyNext(&logv1.Command{Op: &logv1.Command_Collect{Collect: &logv1.CollectOp{}}})
	}
	const minute = 60 * 1e9
	if collect(55 * minute); has() != "012" || d.CollectDue(d.now) {
		t.Errorf("before the hour is over there are %s", has())
	}
	if !d.CollectDue(d.now + 10*minute) {
		t.Error("nothing is ever due")
	}
	if collect(10 * minute); has() != "12" {
		t.Errorf("after it there are %s", has())
	}
	// The kernel's hour starts when the VM is deleted.
	d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}})
	d.fenceHost(FirstID, false)
	d.fenceHost(FirstID, true)
	if d.VM("web") != nil {
		t.Fatal("the VM is there")
	}
	if collect(55 * minute); has() != "12" {
		t.Errorf("within an hour of its VM's end there are %s", has())
	}
	if collect(10 * minute); has() != "1" {
		t.Errorf("at the end there are %s", has())
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_Tag{Tag: &logv1.TagOp{Digest: digest(1)}}})
	if collect(65 * minute); has() != "" {
		t.Errorf("without its name there are %s", has())
	}
}

// A qcow2 file is smaller than the disk that it holds. The VM gets the size of the disk.
func TestDiskSizeFromImage(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	image := &logv1.Artifact{Digest: strings.Repeat("7", 64), Size: 1 << 20}
	for _, a := range []*logv1.AnnounceOp{{Digest: aKernel.Digest, Size: 1, NodeId: FirstID}, {Digest: image.Digest, Size: image.Size, NodeId: FirstID, DiskBytes: 5 << 30}} {
		d.sendRequest(&logv1.Command{Op: &logv1.Command_Announce{Announce: a}})
	}
	create := func(name string, mib uint64) *logv1.Response {
		return d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: &logv1.Image{
			Kernel: aKernel, Disks: []*logv1.Disk{{Name: "root", Source: image, SizeMib: mib}},
		}}}}}})
	}
	if r := create("web", 0); r.GetError() != nil || r.GetVm().GetSpec().GetImage().GetDisks()[0].SizeMib != 5<<10 {
		t.Errorf("without a size: %v", r)
	}
	if r := create("small", 100); r.GetError().GetField() != "spec.image.disks[0].size_mib" {
		t.Errorf("with too small a size: %v", r)
	}
}
