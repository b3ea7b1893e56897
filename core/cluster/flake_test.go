package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func flakeSpec(c *blixardv1.MicrovmConfig) *blixardv1.VMSpec {
	c.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	c.Vcpus = 1
	c.MemoryBytes = 96 << 20
	c.HasInterfaces = true
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:me/infra", StorePath: "/nix/store/runner", Config: c}}}
}

func TestFlakeConfigDecidesPlacement(t *testing.T) {
	type config = blixardv1.MicrovmConfig
	for _, c := range []struct {
		name         string
		config       *config
		wantPlaced   int    // how many VMs with this config fit on three hosts, of which one has GPUs
		wantObstacle string // of the next VM
	}{
		{"each host gives the name of an interface to one VM", &config{HostInterfaces: []string{"vm-web"}}, 3, "has the interface vm-web of the VM"},
		{"each host forwards a port to one VM", &config{Ports: []*blixardv1.PortForward{{HostPort: 2222, GuestPort: 22}}}, 3, "forwards its port 2222/tcp"},
		{"a PCI address goes to one VM on the host that has it", &config{PciDevices: []string{"0000:66:00.0"}}, 1, "no host"},
		{"the host needs the link", &config{HostLinks: []string{"eth9"}}, 0, "has no interface eth9"},
		{"the host needs the bridge helper", &config{NeedsBridgeHelper: true}, 0, "qemu-bridge-helper"},
		{"the host must allow the mounted path", &config{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/mail"}}}, 0, "/srv/mail"},
		{"the host needs space for the disks", &config{DiskBytes: 32 << 40}, 0, "disk"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := nixScene(t)
			s.changeFacts("n2", fields{"Devices": []*logv1.Device{{Kind: "gpu", Address: "0000:65:00.0"}, {Kind: "gpu", Address: "0000:66:00.0"}}})
			spec := flakeSpec(c.config)

			for i := range c.wantPlaced {
				vm := s.accept(createCmd(fmt.Sprint("vm", i), spec)).GetVm()
				wantFields(t, vm, fields{"Placement.MemoryMib": c.config.MemoryBytes / blixardv1.MiB, "Placement.Hypervisor": c.config.Hypervisor})
			}

			s.accept(createCmd("next", spec))
			s.wantHost("next", "")
			wantWords(t, s.VM("next").Status.Message, c.wantObstacle)
		})
	}
}

func TestFlakeVMHasDefaultsAndDisksOfMicrovmHost(t *testing.T) {
	vm := nixScene(t).accept(createCmd("web", flakeSpec(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/db.img", Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}}))).GetVm()
	if vm.Spec.StopGraceMs() != 150_000 || !record.WaitsForHost(vm) {
		t.Errorf("the grace is %d ms, and the disks are %v", vm.Spec.StopGraceMs(), vm.Volumes)
	}
}

func TestRunnerThatCannotEmulateNeedsKVM(t *testing.T) {
	for _, needsKVM := range []bool{true, false} {
		vm := &logv1.VM{Spec: flakeSpec(&blixardv1.MicrovmConfig{}), Runner: &logv1.Runner{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, NeedsKvm: needsKVM}}
		if choice := nixScene(t).vmNeed(vm).Accept[0]; choice.KVM != needsKVM || strings.Contains(text.Sentence(choice.Name), "microvm.cpu") != needsKVM {
			t.Errorf("needs KVM %t: %+v", needsKVM, choice)
		}
	}
}

func TestEveryHostSharesItsStoreReadOnly(t *testing.T) {
	for _, readOnly := range []bool{true, false} {
		spec := inlineSpec("{ }", 500)
		spec.Shares = []*blixardv1.Share{{Tag: "store", Source: "/nix/store", MountPoint: "/nix/.ro-store", ReadOnly: readOnly}}
		if vm := nixScene(t).accept(createCmd("web", spec)).GetVm(); (vm.Placement != nil) != readOnly {
			t.Errorf("read-only %t: %v", readOnly, vm.Status)
		}
	}
}

func TestHostKeyStaysUntilItsVMIsDeleted(t *testing.T) {
	s := singleNodeScene(t)
	for _, c := range [][3]string{{"first", "", "first"}, {"second", "", "first"}, {"third", "second", "first"}, {"fourth", "first", "fourth"}} {
		s.accept(&logv1.SetHostKeyOp{Key: &logv1.HostKey{Vm: "web", PublicKey: c[0], Encrypted: []byte{1}}, Replaces: c[1]})
		if got := s.HostKey("web").GetPublicKey(); got != c[2] {
			t.Errorf("%s in the place of %q leaves %s", c[0], c[1], got)
		}
	}
	s.accept(createCmd("web", flakeSpec(&blixardv1.MicrovmConfig{})))
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	if k := s.HostKey("web"); k != nil {
		t.Errorf("the next VM of this name would get %v", k)
	}
}
