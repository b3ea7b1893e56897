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
	for obstacle, c := range map[string]struct {
		config *blixardv1.MicrovmConfig
		fit    int
	}{
		"has the interface vm-web of the VM": {&blixardv1.MicrovmConfig{HostInterfaces: []string{"vm-web"}}, 3},
		"forwards its port 2222/tcp":         {&blixardv1.MicrovmConfig{Ports: []*blixardv1.PortForward{{HostPort: 2222, GuestPort: 22}}}, 3},
		"has no interface eth9":              {&blixardv1.MicrovmConfig{HostLinks: []string{"eth9"}}, 0},
		"qemu-bridge-helper":                 {&blixardv1.MicrovmConfig{NeedsBridgeHelper: true}, 0},
		"/srv/mail":                          {&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/mail"}}}, 0},
		"disk":                               {&blixardv1.MicrovmConfig{DiskBytes: (1 << 25) * blixardv1.MiB}, 0},
		"no host":                            {&blixardv1.MicrovmConfig{PciDevices: []string{"0000:66:00.0"}}, 1},
	} {
		s := nixScene(t)
		n := s.NodeByName("n2")
		f := clone(n.Host.Facts)
		f.Devices = []*logv1.Device{{Kind: "gpu", Address: "0000:65:00.0"}, {Kind: "gpu", Address: "0000:66:00.0"}}
		s.reportFrom(n.Name, &logv1.HostReportOp{Facts: f})
		for i := range c.fit {
			if p := s.accept(createCmd(fmt.Sprint("vm", i), flakeSpec(c.config))).GetVm().Placement; p.GetMemoryMib() != 96 || p.Hypervisor != c.config.Hypervisor {
				t.Errorf("%s: VM %d has %v", obstacle, i, p)
			}
		}
		if vm := s.accept(createCmd("last", flakeSpec(c.config))).GetVm(); vm.Placement != nil || !strings.Contains(text.Sentence(vm.Status.Message), obstacle) {
			t.Errorf("%s: one more VM has %v: %s", obstacle, vm.Placement, text.Sentence(vm.Status.Message))
		}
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
