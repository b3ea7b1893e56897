package vmspec

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

func TestEachFeatureRequiresItsCapability(t *testing.T) {
	for spec, want := range map[string]string{
		``:                           "",
		`process {}`:                 "program: hypervisor",
		`flake {}`:                   "nixos: hypervisor",
		`boot {program {} disks {}}`: "image: hypervisor, agent: boot.program, volumes: boot.disks",
		`nixos {disks {}} shares {}`: "nixos: hypervisor, volumes: nixos.disks, shares: shares",
		`nixos {} interfaces: [{tap {}}, {user {}}]`: "nixos: hypervisor, networks: interfaces[0].tap, user network: interfaces[1].user",
		`interfaces: [{}, {network: "a"}]`:           "networks: interfaces",
		`volumes {} devices {}`:                      "volumes: volumes, devices: devices",
		`shares {} health {agent {}}`:                "shares: shares, agent: health.agent",
		`machine: MACHINE_MICROVM`:                   "machine types: machine",
	} {
		var got []string
		var all hypervisor.Set
		for _, w := range requiredCapabilities(parseSpec(t, spec)) {
			got = append(got, hypervisor.Name(w.capability)+": "+strings.TrimPrefix(w.field, "spec."))
			all |= hypervisor.Of(w.capability)
		}
		wantEqual(t, strings.Join(got, ", "), want)
		wantEqual(t, Wanted(parseSpec(t, spec)), all)
	}
}

func TestKindsAreNamedHypervisorOrAllAbleOnes(t *testing.T) {
	for spec, want := range map[string]string{image: "QEMU or cloud-hypervisor", flake: "", flake + firecracker: "Firecracker"} {
		wantEqual(t, hypervisor.Names(Kinds(parseSpec(t, spec), hypervisor.Of(logv1.Capability_CAPABILITY_SHARES))), want)
	}
}

func TestHypervisorMustSupportSpec(t *testing.T) {
	const (
		q35         = "machine: MACHINE_Q35"
		userNetwork = "nixos {} interfaces {user {}}"
	)
	f := vmForm(t, "", "%s")
	f.wantValid(image+q35, qemu+userNetwork, qemu+container, firecracker+container, firecracker+image+"vcpus: 32", process+"hypervisor: HYPERVISOR_PROCESS")
	f.atField(".vcpus").wantError(firecracker+image+"vcpus: 33", text.TooManyVCPUs, "Firecracker", 32, 33)
	f.atField(".machine").wantError(nixos+"machine: MACHINE_MICROVM", text.MachineNeedsQEMU)
	f.atField(".machine").wantError(firecracker+image+q35, text.HypervisorUnable, "Firecracker", "machine types", "QEMU")
	f.atField(".interfaces[0].user").wantError(userNetwork, text.HypervisorUnable, "cloud-hypervisor", "user network", "QEMU")
	f.atField(".health.agent").wantError(process+"health {agent {}}", text.HypervisorsUnable, "process", "agent")
	f = f.atField(".hypervisor")
	f.wantError(qemu+process, text.HypervisorWrong, "QEMU", "process")
	f.wantError(qemu+process+"health {agent {}}", text.HypervisorsUnable, "QEMU", "program")
	for _, source := range []string{image, nixos, flake} {
		f.wantError(source+"hypervisor: HYPERVISOR_PROCESS", text.HypervisorWrong, "process", "QEMU, cloud-hypervisor or Firecracker")
	}
}

func TestMicrovmHasLimitedSlots(t *testing.T) {
	full := "boot {" + kernel + repeatItem(10, `disks {name: "d#" size_bytes: 1MiB}`) + "}" +
		repeatItem(6, `volumes {volume: "v#"}`) + repeatItem(5, `interfaces {network: "lan"}`)
	const (
		share = `shares {tag: "a" source: "/a"} `
		nic   = `interfaces {network: "lan"} `
		gpu   = `devices {kind: "gpu"} `
	)
	f := vmForm(t, ".machine", full+"%s")
	f.wantValid(share, share+nic+"machine: MACHINE_Q35")
	f.wantValid(share+nic+gpu, share+nic+"hypervisor: HYPERVISOR_CLOUD_HYPERVISOR")
	for _, more := range []string{share, nic, nic + qemu, nic + gpu + "machine: MACHINE_MICROVM"} {
		f.wantError(nic+more, text.TooManyDevices, 23, 22)
	}
}
