package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const configuredFlake = `flake {store_path: "/nix/store/runner" config {` + qemu + `vcpus: 2 memory_bytes: 512MiB}} `

func TestMicrovmConfigHasLimits(t *testing.T) {
	f := vmForm(t, ".flake.config", `flake {store_path: "/nix/store/runner" config {%s}}`)
	kind := f.subForm(".hypervisor", "vcpus: 2 memory_bytes: 512MiB hypervisor: %d")
	kind.wantValid(1, 2, 3)
	for _, n := range []int{0, 4} {
		kind.wantError(n, text.Unknown, n, "qemu, cloud-hypervisor or firecracker")
	}
	f.subForm(".vcpus", qemu+"memory_bytes: 512MiB vcpus: %d").wantPositive(text.OutOfRange, 256)
	f.subForm(".memory_bytes", qemu+"vcpus: 2 memory_bytes: %dMiB").wantRange(text.SizeOutOfRange, 32, 16777216)

	f = f.subForm("", qemu+"vcpus: 2 memory_bytes: 512MiB %s")
	f.wantValid("disk_bytes: 67108864MiB")
	f.subForm(".disk_bytes", "disk_bytes: %dMiB").wantInvalid(text.DisksTooLarge, mibIn64TiB+1)
	f.atField(".host_credentials").wantAtMost(256, `host_credentials: "/#"`)
	f.subForm(".host_credentials[1]", `host_credentials: ["/a", %q]`).wantSyntax(text.PathInvalid, `/.*`, 1024, "/srv")
	f.atField(".mounts").wantAtMost(256, `mounts {source: "/#"}`)
	f.wantValid(`mounts {source: "/srv/a b"}`, `mounts {source: "data"}`, `mounts {source: "."}`)
	f.subForm(".mounts[0].source", "mounts {source: %q}").wantInvalid(text.PathInvalid, "", "/srv/", "..", "../a")
	f.subForm(".mounts[0].source", "mounts {kind: MOUNT_KIND_IMAGE source: %q}").wantInvalid(text.PathInvalid, "a.img")
	f.subForm(".volumes[0].origin.source", "volumes {origin {source: %q}}").wantInvalid(text.PathInvalid, "../a")
	f.subForm(".host_interfaces[0]", "host_interfaces: %q").wantSyntax(text.InterfaceNameInvalid, `.+`, 15, "tap")
	f.wantValid(`pci_devices: "0000:65:00.0"`)
	f.subForm(".pci_devices[0]", "pci_devices: %q").wantInvalid(text.PCIAddressInvalid, "0:65:00.0", "0000:65:00:0")
	f.atField(".ports").wantAtMost(256, "ports {host_port: # protocol: PROTOCOL_UDP}")
	f.subForm(".ports[0].host_port", "ports {guest_port: 80 host_port: %d}").wantPositive(text.OutOfRange, 65535)
	f.atField(".ports[0].protocol").wantError("ports {host_port: 80 protocol: 3}", text.Unknown, 3, "tcp or udp")

	invalid := "" // the first invalid list is reported
	for _, list := range []string{"pci_devices", "host_interfaces", "host_credentials"} {
		invalid += repeatItem(257, list+`: ""`)
		f.atField("."+list).wantError(invalid+"ports {}", text.TooMany, 257, 256)
	}
}

func TestSpecMustNotContradictFlake(t *testing.T) {
	f := vmForm(t, "", configuredFlake+"%s")
	f.wantValid("", qemu+"vcpus: 2 memory_bytes: 512MiB")
	f.atField(".vcpus").wantError("vcpus: 3", text.FlakeDecides, "microvm.vcpu", 2, 3)
	f.atField(".memory_bytes").wantError("memory_bytes: 256MiB", text.FlakeDecides, "microvm.mem", 512, 256)
	f.atField(".hypervisor").wantError(firecracker, text.FlakeDecides, "microvm.hypervisor", "QEMU", "Firecracker")
}

func TestTakeOverNeedsFlakeThatWaitsForHost(t *testing.T) {
	f := newForm(t, "take_over", func(s *blixardv1.VMSpec) *logv1.Error { return ValidateTakeOver(s, bootspec.MicrovmStateDir+"/web") })
	f.wantValid(flake)
	f.wantError(process, text.TakeOverNeedsFlake)
	f.wantError(flake+"on_host_loss: ON_HOST_LOSS_REPLACE", text.TakeOverNeedsFlake)
	wantEqual(t, ValidateTakeOver(parseSpec(t, flake), "web"), text.Invalid("take_over.directory", text.PathInvalid, "web"))
}

func TestOnlyReadOnlyStoreCountsAsSharedStore(t *testing.T) {
	wantEqual(t, bootspec.SharesStore(&blixardv1.Share{Source: "/nix/store", ReadOnly: true}), true)
	wantEqual(t, bootspec.SharesStore(&blixardv1.Share{Source: "/nix/store"}), false)
	wantEqual(t, bootspec.SharesStore(&blixardv1.Share{Source: "/nix", ReadOnly: true}), false)
}

func TestHostInterfacesAreChosenNames(t *testing.T) {
	wantEqual(t, HostInterfaces(parseSpec(t, `flake {config {host_interfaces: ["a", "b"] vsock_cid: 7}}`)), []string{"a", "b", "vsock7"})
	wantEqual(t, HostInterfaces(parseSpec(t, `nixos {} interfaces: [{tap {bridge: "br0"}}, {user {}}, {tap {name: "c"}}]`)), []string{"c"})
}
