package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func specOf(t *testing.T, text string) *blixardv1.VMSpec {
	t.Helper()
	s := &blixardv1.VMSpec{}
	if err := protojson.Unmarshal([]byte(text), s); err != nil {
		t.Fatal(err)
	}
	return s
}

// The refusal names the unsupported feature, and the hypervisors that support it.
func TestUnsupportedFeatureIsRefused(t *testing.T) {
	share := `"shares":[{"tag":"a","source":"/a","mountPoint":"/a"}]`
	for spec, want := range map[string][2]string{
		`{"hypervisor":"HYPERVISOR_FIRECRACKER","nixos":{},` + share + `}`:                            {"no support for shares in Firecracker", "use QEMU or cloud-hypervisor, or remove this from the spec"},
		`{"nixos":{},"interfaces":[{"user":{}}]}`:                                                     {"no support for user network in cloud-hypervisor", "use QEMU, or remove this from the spec"},
		`{"hypervisor":"HYPERVISOR_FIRECRACKER","nixos":{},"interfaces":[{"user":{}}],` + share + `}`: {"no support for shares in Firecracker", "use QEMU, or remove this from the spec"},
		`{"hypervisor":"HYPERVISOR_QEMU","process":{"argv":["/bin/true"]}}`:                           {"QEMU can't run this kind of VM", "use process"},
		`{"health":{"agent":{}},"process":{"argv":["/bin/true"]}}`:                                    {"no support for agent in process", "no hypervisor supports all parts of this spec: remove some"},
		`{"hypervisor":"HYPERVISOR_PROCESS","flake":{"storePath":"/nix/store/runner"}}`:               {"process can't run this kind of VM", "use QEMU, cloud-hypervisor or Firecracker"},
	} {
		err := vmspec.ValidateVM("web", specOf(t, spec))
		if err.GetMessage() != want[0] || err.GetAdvice() != want[1] {
			t.Errorf("%s: %q, %q; want %q", spec, err.GetMessage(), err.GetAdvice(), want)
		}
	}
}

// reportHypervisors reports the hypervisors of node 1, and whether its KVM is usable.
func (s *scene) reportHypervisors(usable bool, list ...*logv1.HypervisorFact) {
	f := defaultFacts()
	f.Hypervisors = list
	f.Nix = true
	f.Kvm = &logv1.KVM{Usable: usable}
	s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
}

func TestPlacementRequiresCapableHypervisor(t *testing.T) {
	type installed = []*logv1.HypervisorFact
	qemu := installed{{Hypervisor: kindQEMU}}
	qemuWithoutVolumes := installed{{Hypervisor: kindQEMU, Capabilities: []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE}}}

	image := edited(imageSpec(), fields{"Hypervisor": kindQEMU})
	imageWithDisk := edited(specWithDisks(&blixardv1.Disk{Name: "data", SizeBytes: 1 << 20}), fields{"Hypervisor": kindQEMU})
	system := specOf(t, `{"nixos":{}}`)

	for _, c := range []struct {
		name         string
		spec         *blixardv1.VMSpec
		hypervisors  installed
		hasKVM       bool
		wantObstacle string // empty if the VM is placed
	}{
		{name: "QEMU boots an image without KVM", spec: image, hypervisors: qemu},
		{
			name: "an image needs the hypervisor that it names",
			spec: image, hypervisors: installed{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}}, hasKVM: true,
			wantObstacle: "has no QEMU",
		},
		{
			name: "a disk needs a hypervisor that supports volumes",
			spec: imageWithDisk, hypervisors: qemuWithoutVolumes, hasKVM: true,
			wantObstacle: "has QEMU, but without support for volumes",
		},
		{
			name: "Firecracker suffices for an agent probe",
			spec: edited(imageSpec(), fields{"Health": agentProbe()}), hypervisors: installed{{Hypervisor: kindFirecracker}}, hasKVM: true,
		},
		{
			name: "a process VM needs a host that allows it",
			spec: processSpec(), hypervisors: qemu, hasKVM: true,
			wantObstacle: "does not allow process VMs (serve --allow process, or 'BLIXARD_ALLOW=process blixard node restart')",
		},
		{
			name: "the default hypervisor of a NixOS system needs KVM",
			spec: system, hypervisors: qemu,
			wantObstacle: "has no usable KVM, which cloud-hypervisor needs",
		},
		{name: "a NixOS system brings its own hypervisor", spec: system, hasKVM: true},
		{name: "a NixOS system under QEMU needs no KVM", spec: edited(system, fields{"Hypervisor": kindQEMU})},
		{name: "a flake needs nothing until its build names the hypervisor", spec: specOf(t, `{"flake":{"storePath":"/nix/store/runner"}}`)},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "ant")
			s.changeFacts("ant", fields{"Hypervisors": c.hypervisors, "Kvm.Usable": c.hasKVM})
			s.accept(createCmd("web", c.spec))

			if c.wantObstacle == "" {
				s.wantReasons("web", 0)
				s.wantHost("web", "ant")
				return
			}
			s.wantReasons("web", 0, c.wantObstacle)
			s.wantHost("web", "")
		})
	}
}

// Once a flake's runner turns out to need KVM, hosts without KVM no longer fit.
func TestBuiltRunnerDeterminesHypervisor(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.reportHypervisors(false)
	s.request(&logv1.CreateVMOp{Name: "f", Spec: specOf(t, `{"flake":{"storePath":"/nix/store/runner"}}`)})
	vm := s.VM("f")
	o := observationOf(vm, logv1.Phase_PHASE_FAILED)
	o.BuiltGeneration = 1
	o.Runner = &logv1.Runner{StorePath: "/nix/store/x-runner", Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER}
	s.sendReport("n1", o)
	e, _ := s.Explain("f", 0)
	if got := strings.Join(e.Verdicts[0].Reasons, "; "); got != "has no usable KVM, which Firecracker needs" {
		t.Errorf("%q", got)
	}
}
