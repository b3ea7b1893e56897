package cluster

import (
	"fmt"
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

// The devices of ant in devicesScene.
var (
	firstGPU  = &logv1.Device{Kind: "gpu", Address: "0000:01:00.0"}
	onlyNIC   = &logv1.Device{Kind: "nic", Address: "0000:02:00.0"}
	secondGPU = &logv1.Device{Kind: "gpu", Address: "0000:03:00.0"}
)

// devicesScene returns the host ant with two GPUs and a NIC. The VM web runs there with the devices that it needs.
func devicesScene(t *testing.T, needs ...string) *scene {
	s := newScene(t, "ant")
	s.reportDevices(firstGPU, onlyNIC, secondGPU)
	s.runVM("web", withDevices(imageSpec(), needs...))
	return s
}

func (s *scene) reportDevices(list ...*logv1.Device) { s.changeFacts("ant", fields{"Devices": list}) }

func (s *scene) wantDevices(vm string, want ...*logv1.Device) {
	s.t.Helper()
	wantList(s.t, s.VM(vm).GetPlacement().GetDevices(), want...)
}

func TestVMWaitsUntilAHostHasItsDevice(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web", withDevices(imageSpec(), "gpu=1"))
	s.wantHost("web", "")
	s.wantReasons("web", 0, "has 0 free devices of the kind gpu, and 1 are needed")

	s.reportDevices(firstGPU, onlyNIC, secondGPU)
	s.wantDevices("web", firstGPU)
}

func TestDeviceBelongsToOneVM(t *testing.T) {
	s := devicesScene(t, "gpu")
	s.addVM("db", withDevices(imageSpec(), "nic", "gpu"))
	s.addVM("late", withDevices(imageSpec(), "gpu"))

	s.wantDevices("web", firstGPU)
	s.wantDevices("db", onlyNIC, secondGPU)
	s.wantHost("late", "")
}

func TestOwnDevicesAreNoObstacleForAVM(t *testing.T) {
	s := devicesScene(t, "nic", "gpu=2")
	s.wantDevices("web", onlyNIC, firstGPU, secondGPU)
	s.wantReasons("web", 0)
}

func TestUpdateCannotTakeTheDeviceOfAnotherVM(t *testing.T) {
	s := devicesScene(t, "gpu")
	s.addVM("db", withDevices(imageSpec(), "gpu"))
	s.refuseWith(updateCmd("web", withDevices(imageSpec(), "gpu=2")), "has 1 free devices of the kind gpu, and 2 are needed")
}

func TestUpdateReleasesDevicesOnlyOnceTheNewSpecRuns(t *testing.T) {
	s := devicesScene(t, "nic", "gpu=2")
	s.addVM("waiting", withDevices(imageSpec(), "gpu"))

	s.accept(updateCmd("web", withDevices(imageSpec(), "gpu")))
	wantList(t, s.assigned("ant", "web").Devices, firstGPU)
	s.wantDevices("web", firstGPU, onlyNIC, secondGPU)
	wantRule(t, "the waiting VM could be placed", s.isReplanDue(), false)
	s.wantHost("waiting", "")

	s.observe("web")
	s.wantDevices("web", firstGPU)
	s.replan()
	s.wantDevices("waiting", secondGPU)
}

func TestVMKeepsADeviceThatItsHostNoLongerLists(t *testing.T) {
	s := devicesScene(t, "nic", "gpu")
	s.accept(updateCmd("web", withDevices(imageSpec(), "gpu")))

	s.reportDevices(onlyNIC)
	s.observe("web")
	s.wantDevices("web", firstGPU)
}

func TestDeletedVMReleasesItsDevices(t *testing.T) {
	s := devicesScene(t, "nic", "gpu=2")
	s.deleteAndAck("web")
	wantThat(t, "the number of owned devices", s.idx.DeviceOwners.Len(), 0)
}

func TestInvalidDeviceRequestIsRefused(t *testing.T) {
	needing := func(needs ...string) *blixardv1.VMSpec { return withDevices(imageSpec(), needs...) }
	for _, c := range []struct {
		name       string
		spec       *blixardv1.VMSpec
		wantReason string
	}{
		{"a VM has at most 16 devices of a kind", needing("gpu=17"), "TooMany"},
		{"a VM has at most 8 kinds", needing("a", "b", "c", "d", "e", "f", "g", "h", "i"), "TooMany"},
		{"a kind is in lower case", needing("GPU"), "DNSLabelInvalid"},
		{"a kind occurs once", needing("gpu", "gpu=2"), "Duplicate"},
		{"Firecracker has no devices", edited(needing("gpu"), fields{"Hypervisor": kindFirecracker}), "HypervisorUnable"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "ant")
			wantErrorReason(t, s.ignore(createCmd("web", c.spec)).GetError(), c.wantReason)
		})
	}
}

func TestMalformedDeviceOfAHostIsRefused(t *testing.T) {
	for _, c := range []struct{ name, kind, address, wantField string }{
		{"a PCI function is at most 7", "gpu", "0000:65:00.8", "device.address"},
		{"an address carries no options", "gpu", "0000:65:00.0,x=y", "device.address"},
		{"a kind has no blank", "a b", "0000:65:00.0", "device.kind"},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantErrorField(t, vmspec.ValidateDevice(&logv1.Device{Kind: c.kind, Address: c.address}), c.wantField)
		})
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
