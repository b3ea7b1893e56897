package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The status of a VM that no host can run names the obstacles, and follows changes of the hosts.
func TestUnplaceableVMStatusNamesObstacles(t *testing.T) {
	d := newNetworkCluster("10.1.0.0/24")
	spec := imageSpec()
	spec.Hypervisor = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
	if err := d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}}).GetError(); err != nil {
		t.Fatal(err)
	}
	is := func(reason, message string) {
		t.Helper()
		if st := d.VM("web").Status; st.Reason != reason || !strings.Contains(text.Sentence(st.Message), message) {
			t.Errorf("%s %q, want %s %q", st.Reason, st.Message, reason, message)
		}
	}
	is(NoHostCan, "no host can run it: n1 has no Firecracker")
	was := d.VM("web").Status
	says := func(change func(*logv1.HostFacts)) {
		f := clone(d.Node(1).Host.Facts)
		change(f)
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: 1, BootId: d.Node(1).Host.BootId, Epoch: d.Node(1).Host.Epoch, Facts: f}}})
	}
	says(func(f *logv1.HostFacts) {})
	if d.VM("web").Status != was {
		t.Error("nothing is new, and it is written down again")
	}
	small := clone(d.Node(1).Host.Facts.Capacity)
	small.Vcpus, small.MemoryMib = 0, 32
	says(func(f *logv1.HostFacts) {
		f.Capacity = small
		f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: logv1.Hypervisor_HYPERVISOR_FIRECRACKER}}
	})
	is(NoHostCan, "no host can run it: n1 has only 0 vCPUs, and 1 are needed, has only 32 MiB of memory, and 64 are needed")
}

// A VM gets the reason NoHostCan if it is larger than every host, or needs a missing label or
// device. A VM that only waits for free capacity does not.
func TestUnplaceableVMsAreReportedAtOnce(t *testing.T) {
	d := newNetworkCluster("10.1.0.0/24")
	facts := d.Node(1).Host.Facts
	create := func(name string, change func(*logv1.VMSpec)) *logv1.VMStatus {
		t.Helper()
		spec := imageSpec()
		change(spec)
		if err := d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}}).GetError(); err != nil {
			t.Fatal(name, err)
		}
		return d.VM(name).Status
	}
	for name, c := range map[string]struct {
		change func(*logv1.VMSpec)
		why    string
	}{
		"memory": {func(s *logv1.VMSpec) { s.MemoryMib = facts.Capacity.MemoryMib + 1 }, "has only"},
		"disk": {func(s *logv1.VMSpec) {
			s.GetImage().Disks = []*logv1.Disk{{Name: "data", SizeMib: facts.Capacity.DiskMib + 1}}
		}, "MiB of disk space, and"},
		"device": {func(s *logv1.VMSpec) { s.Devices = []*logv1.DeviceRequest{{Kind: "gpu"}} }, "has only 0 devices of the kind gpu, and 1 are needed"},
		"label":  {func(s *logv1.VMSpec) { s.Require = map[string]string{"zone": "mars"} }, "does not have the label zone=mars"},
	} {
		if st := create(name, c.change); st.Reason != NoHostCan || !strings.Contains(text.Sentence(st.Message), c.why) {
			t.Errorf("%s: %s %q, want %q", name, st.Reason, st.Message, c.why)
		}
	}
	all := func(s *logv1.VMSpec) { s.MemoryMib = facts.Capacity.MemoryMib }
	if st := create("first", all); st.Reason != "Placed" {
		t.Error(st)
	}
	if st := create("second", all); st.Reason != "NoHostFits" {
		t.Error(st)
	}
}

func TestDescribeHostsAbbreviates(t *testing.T) {
	for want, names := range map[string][]string{
		"a": {"a"}, "each of a and b": {"a", "b"}, "each of a, b and c": {"a", "b", "c"}, "each of a, b and 2 more": {"a", "b", "c", "d"},
	} {
		if got := text.Sentence(describeHosts(names)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
