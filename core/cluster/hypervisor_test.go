package cluster

import (
	"slices"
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
	qemu := &logv1.HypervisorFact{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU}
	old := &logv1.HypervisorFact{
		Hypervisor:   blixardv1.Hypervisor_HYPERVISOR_QEMU,
		Capabilities: []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE},
	}
	firecracker := &logv1.HypervisorFact{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER}
	process := &logv1.HypervisorFact{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}
	const art = `"kernel":{"digest":"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","sizeBytes":"1000"}`
	for _, c := range []struct {
		name, spec, why string
		usable          bool
		has             []*logv1.HypervisorFact
	}{
		{"fits", `{"hypervisor":"HYPERVISOR_QEMU","boot":{` + art + `}}`, "", false, []*logv1.HypervisorFact{qemu}},
		{"none", `{"hypervisor":"HYPERVISOR_QEMU","boot":{` + art + `}}`, "has no QEMU", true, []*logv1.HypervisorFact{process}},
		{"less", `{"hypervisor":"HYPERVISOR_QEMU","boot":{` + art + `,"disks":[{"name":"a","sizeBytes":1048576}]}}`, "has QEMU, but without support for volumes", true, []*logv1.HypervisorFact{old}},
		{"agent", `{"health":{"agent":{}},"boot":{` + art + `}}`, "", true, []*logv1.HypervisorFact{firecracker}},
		{"program", `{"process":{"argv":["/bin/true"]}}`, "does not allow process VMs (serve --allow process, or 'BLIXARD_ALLOW=process blixard node restart')", true, []*logv1.HypervisorFact{qemu}},
		// A Nix runner includes its hypervisor, but may still need KVM.
		{"nixos", `{"nixos":{}}`, "has no usable KVM, which cloud-hypervisor needs", false, []*logv1.HypervisorFact{qemu}},
		{"nixos-kvm", `{"nixos":{}}`, "", true, nil},
		{"nixos-qemu", `{"hypervisor":"HYPERVISOR_QEMU","nixos":{}}`, "", false, nil},
		// The hypervisor of a flake is unknown until it is built.
		{"flake", `{"flake":{"storePath":"/nix/store/runner"}}`, "", false, nil},
	} {
		s := singleNodeScene(t)
		s.bootHost("n1")
		s.reportHypervisors(c.usable, c.has...)
		s.reportNetwork("n1", rootNetwork("n1"))
		s.apply(&logv1.AnnounceArtifactOp{
			Digest: "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855", Size: 1000, NodeId: 1,
		})
		resp := s.request(&logv1.CreateVMOp{Name: c.name, Spec: specOf(t, c.spec)})
		if resp.Error != nil {
			t.Fatalf("%s: %v", c.name, resp.Error)
		}
		e, err := s.Explain(c.name, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(e.Verdicts[0].Reasons, "; "); got != c.why {
			t.Errorf("%s: %q, want %q", c.name, got, c.why)
		}
		if placed := s.VM(c.name).Placement != nil; placed != (c.why == "") {
			t.Errorf("%s: placed is %v", c.name, placed)
		}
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

// A VM stays paused until it is resumed, stopped or restarted.
func TestPauseLastsUntilResumeStopOrRestart(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE))
	pause := func(name string, paused bool) *logv1.Error {
		return s.request(&logv1.PauseOp{Name: name, Paused: paused}).GetError()
	}
	power := func(run, restart bool) {
		s.request(&logv1.PowerOp{Name: "a", Run: run, Restart: restart})
	}
	assigned := func() *logv1.Assignment {
		_, list := s.Assignments(1, 0)
		return list[0]
	}
	told := func(want ...string) { // a repeated request adds no event
		t.Helper()
		var got []string
		s.Events(0, func(e *logv1.Event) bool {
			if strings.HasSuffix(e.Type, "Requested") {
				got = append(got, e.Type+" "+e.Vm+" "+e.Node)
			}
			return true
		})
		if !slices.Equal(got, want) {
			t.Errorf("events %q, want %q", got, want)
		}
	}
	before := s.VM("a").AssignmentRevision
	if err := pause("a", true); err != nil || !s.VM("a").Paused || !assigned().Paused || s.VM("a").AssignmentRevision == before {
		t.Fatal(err, s.VM("a"))
	}
	before = s.VM("a").AssignmentRevision
	if err := pause("a", true); err != nil || s.VM("a").AssignmentRevision != before {
		t.Error("what is paused was told again", err)
	}
	if e, _ := s.Explain("a", 0); !strings.Contains(e.Summary, "the VM is paused until 'blixard vm resume a'") {
		t.Error(e.Summary)
	}
	power(true, true)
	if s.VM("a").Paused || assigned().Paused {
		t.Error("a restart ends no pause")
	}
	if err := pause("a", true); err != nil {
		t.Error(err)
	}
	if err := pause("a", false); err != nil || s.VM("a").Paused {
		t.Error(err)
	}
	_ = pause("a", true)
	power(false, false)
	if err := pause("a", true); err.GetCode() != logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION || s.VM("a").Paused {
		t.Error(err)
	}
	if err := pause("a", false); err.GetMessage() != "the VM a is stopped, so there is nothing to resume" || err.GetAdvice() != "'blixard vm start a' starts it" {
		t.Error("what is stopped was resumed:", err)
	}
	if err := pause("b", true); err.GetCode() != logv1.ErrorCode_ERROR_CODE_NOT_FOUND {
		t.Error(err)
	}
	power(false, false)
	told("VMPauseRequested a n1", "VMRestartRequested a n1", "VMPauseRequested a n1", "VMResumeRequested a n1", "VMPauseRequested a n1", "VMStopRequested a n1")
	// A pause is refused if the host's hypervisor does not support it.
	power(true, false)
	s.reportHypervisors(true, &logv1.HypervisorFact{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS, Capabilities: []logv1.Capability{logv1.Capability_CAPABILITY_PROGRAM},
	})
	if err := pause("a", true); err.GetMessage() != "the VM a can't be paused: the process on its host n1 does not support pause" {
		t.Error(err)
	}
}
