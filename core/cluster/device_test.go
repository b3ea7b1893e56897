package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func withDevices(spec *blixardv1.VMSpec, needs ...string) *blixardv1.VMSpec {
	for _, n := range needs {
		d := &blixardv1.DeviceRequest{}
		fmt.Sscanf(strings.Replace(n, "=", " ", 1), "%s %d", &d.Kind, &d.Count)
		spec.Devices = append(spec.Devices, d)
	}
	return spec
}

// A device belongs to one VM from its placement. The device is released when the VM is deleted, or
// runs with a spec that no longer needs it.
func TestDevicesArePlaced(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	has := func(vm string) (list []string) {
		for _, x := range s.VM(vm).GetPlacement().GetDevices() {
			list = append(list, x.Address)
		}
		return list
	}
	want := func(vm string, list ...string) {
		t.Helper()
		if !slices.Equal(has(vm), list) {
			t.Errorf("%s has %v, want %v", vm, has(vm), list)
		}
	}
	create := func(vm string, needs ...string) *logv1.Error {
		return s.request(&logv1.CreateVMOp{Name: vm, Spec: withDevices(imageSpec(), needs...)}).GetError()
	}
	update := func(vm string, needs ...string) *logv1.Error {
		return s.request(&logv1.UpdateVMOp{Name: vm, Spec: withDevices(imageSpec(), needs...)}).GetError()
	}
	declare := func(addresses ...string) {
		f := clone(s.Node(1).Host.Facts)
		f.Devices = nil
		for _, a := range addresses {
			kind, address, _ := strings.Cut(a, "=")
			f.Devices = append(f.Devices, &logv1.Device{Kind: kind, Address: address})
		}
		s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	}
	if err := create("none", "gpu=1"); err != nil {
		t.Fatal(err)
	}
	want("none")
	if x, _ := s.Explain("none", 0); x.Verdicts[0].Reasons[0] != "has 0 free devices of the kind gpu, and 1 are needed" {
		t.Error(x.Verdicts[0].Reasons)
	}
	declare("gpu=0000:01:00.0", "nic=0000:02:00.0", "gpu=0000:03:00.0", "gpu=0000:04:00.0")
	want("none", "0000:01:00.0") // the VM was waiting for this device
	for _, err := range []*logv1.Error{create("two", "nic", "gpu=2"), create("more", "gpu")} {
		if err != nil {
			t.Fatal(err)
		}
	}
	want("two", "0000:02:00.0", "0000:03:00.0", "0000:04:00.0")
	want("more")
	if x, _ := s.Explain("two", 0); !x.Verdicts[0].Fits {
		t.Error("its own devices are in its way: ", x.Verdicts[0].Reasons)
	}
	if err := update("none", "gpu=2"); err == nil || !strings.Contains(err.Message, "has 1 free devices of the kind gpu, and 2 are needed") {
		t.Error(err)
	}
	// The VM keeps its old devices until it runs with the new spec. The assignment lists only those of
	// the new spec.
	if err := update("two", "gpu"); err != nil {
		t.Fatal(err)
	}
	want("two", "0000:03:00.0", "0000:02:00.0", "0000:04:00.0")
	want("more")
	if a := s.assignmentFor(s.VM("two"), 1); len(a.Devices) != 1 || a.Devices[0].Address != "0000:03:00.0" {
		t.Error(a.Devices)
	}
	declare("gpu=0000:01:00.0", "nic=0000:02:00.0") // a shorter list of devices takes none from a VM
	o := observationOf(s.VM("two"), logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration = 2
	s.sendReport("n1", o)
	want("two", "0000:03:00.0")
	declare("gpu=0000:01:00.0", "nic=0000:02:00.0", "gpu=0000:03:00.0", "gpu=0000:04:00.0")
	want("more", "0000:04:00.0")
	if why, _ := s.whyNotLive(s.VM("more"), ""); !strings.Contains(text.Sentence(why), "PCI devices") {
		t.Errorf("a VM with a device goes live: %q", why)
	}
	for _, vm := range []string{"none", "two", "more"} {
		s.deleteAndAck(vm)
	}
	if s.idx.DeviceOwners.Len() != 0 {
		t.Errorf("%d devices are left", s.idx.DeviceOwners.Len())
	}

	for needs, want := range map[string]string{
		"gpu=17": "TooMany", "GPU": "DNSLabelInvalid", "gpu gpu=2": "Duplicate", "a b c d e f g h i": "TooMany",
	} {
		if err := create("bad", strings.Fields(needs)...); err.GetReason() != want {
			t.Errorf("%s: %v", needs, err)
		}
	}
	spec := withDevices(imageSpec(), "gpu")
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	if err := vmspec.ValidateVM("a", spec); err.GetReason() != "HypervisorUnable" {
		t.Error(err)
	}
	for _, bad := range []*logv1.Device{{Kind: "gpu", Address: "65:00.0"}, {Kind: "gpu", Address: "0000:65:00.8"}, {Kind: "a b", Address: "0000:65:00.0"}, {Kind: "gpu", Address: "0000:65:00.0,x=y"}} {
		if vmspec.ValidateDevice(bad) == nil {
			t.Errorf("%v is valid", bad)
		}
	}
}

func TestValidateDeviceNamesTheField(t *testing.T) {
	wantEqual(t, vmspec.ValidateDevice(&logv1.Device{Kind: "gpu", Address: "0000:65:1f.7"}), nil)
	wantEqual(t, vmspec.ValidateDevice(&logv1.Device{Kind: "-", Address: "0000:65:1f.7"}).GetField(), "device.kind")
	wantProto(t, vmspec.ValidateDevice(&logv1.Device{Kind: "gpu", Address: "65:00.0"}), text.Error(codeInvalid, "device.address", text.PCIAddressInvalid, "65:00.0"))
}

func TestNeededDevicesCountEachAddressOnce(t *testing.T) {
	wantValues(t, record.NeededDevices(withDevices(imageSpec(), "gpu", "nic=3")), schedule.Devices{Kind: "gpu", Count: 1}, schedule.Devices{Kind: "nic", Count: 3})
	wantValues(t, record.NeededDevices(flakeSpec(&blixardv1.MicrovmConfig{PciDevices: []string{"a", "b", "a"}})), schedule.Devices{Kind: "a", Count: 1}, schedule.Devices{Kind: "b", Count: 1})
}

func TestVMCountsItsOwnDevicesOnlyOnItsHost(t *testing.T) {
	s := equippedScene(t)
	gpu1 := &logv1.Device{Kind: "gpu", Address: "0000:01:00.0"}
	gpu2 := &logv1.Device{Kind: "gpu", Address: "0000:02:00.0"}
	nic := &logv1.Device{Kind: "nic", Address: "0000:03:00.0"}
	for _, host := range []uint64{s.id("ant"), s.id("bee")} {
		s.changeFacts(s.nameOf(host), fields{"Devices": []*logv1.Device{gpu1, gpu1, gpu2, nic}})
	}
	vm := s.runVM("web", withDevices(imageSpec(), "nic", "gpu"))
	count := func(host uint64, uid string) int {
		h := &schedule.Host{ID: host}
		s.countDevices(h, s.specNeed(vm.Spec), uid)
		return h.Devices["gpu"]
	}
	wantValues(t, []int{count(s.id("ant"), vm.Uid), count(s.id("ant"), ""), count(s.id("bee"), vm.Uid)}, 2, 1, 2)
	wantList(t, s.accept(updateCmd("web", withDevices(imageSpec(), "gpu=2"))).GetVm().Placement.Devices, gpu1, gpu2, nic)
	wantList(t, s.wantAssigned("web").Devices, gpu1, gpu2)
	s.observe("web")
	wantList(t, s.freeDevices(s.node("ant"), "nic"), nic)
}
