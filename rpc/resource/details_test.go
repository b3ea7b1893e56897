package resource

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

func TestNodeDetailsListHypervisors(t *testing.T) {
	// This QEMU has all capabilities except two.
	can := slices.DeleteFunc(hypervisor.Get(blixardv1.Hypervisor_HYPERVISOR_QEMU).Can().List(), func(c logv1.Capability) bool {
		return c == logv1.Capability_CAPABILITY_MIGRATE || c == logv1.Capability_CAPABILITY_DEVICES
	})
	notes := NodeDetails(&logv1.HostFacts{
		Nix: true,
		Kvm: &logv1.KVM{Why: "/dev/kvm is not there"},
		Hypervisors: []*logv1.HypervisorFact{
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Version: "7.2.22", Capabilities: can},
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER, Version: "1.16.1"},
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS, Version: "process: no isolation"},
		},
	})
	want := []string{
		"KVM is not usable: /dev/kvm is not there",
		"QEMU 7.2.22, emulates; without migrate, devices",
		"cloud-hypervisor: not installed",
		"Firecracker 1.16.1, not usable without KVM",
		"process no isolation",
		"VMs can't be attached to bridges: the daemon is not allowed to create bridges and taps (CAP_NET_ADMIN, /dev/net/tun), or the users of VMs can't open /dev/net/tun; the log of the daemon has the reason",
		"the host can't freeze VMs, so the end of a lease kills a VM, and leases last at least 15 s by default",
		"Nix can build NixOS VMs and flakes",
	}
	if !slices.Equal(notes, want) {
		t.Errorf("got\n%q\nwant\n%q", notes, want)
	}
	if NodeDetails(nil) != nil {
		t.Error("a node that is no host has hypervisors")
	}
}

func TestNodeDetailsExplainOldAndUnusableHypervisors(t *testing.T) {
	const firecracker = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	notes := NodeDetails(&logv1.HostFacts{
		Hypervisors: []*logv1.HypervisorFact{
			{Hypervisor: firecracker, Version: "1.12.1", Kvm: true, Capabilities: hypervisor.Get(firecracker).CanAt("1.12.1").List()},
		},
		UnusableHypervisors: []*logv1.UnusableHypervisor{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Why: "no answer"}},
	})
	for _, want := range []string{"QEMU is not usable: no answer", "Firecracker 1.12.1; without snapshot (needs version 1.16)"} {
		if !slices.Contains(notes, want) {
			t.Errorf("%q is missing in %q", want, notes)
		}
	}
}
