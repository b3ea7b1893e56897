package vmview

import (
	"fmt"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

func nodeName(id uint64) string { return fmt.Sprint("n", id) }

// nixVM returns a Nix VM with spec generation 3. runs is the running generation, and has is the
// built one.
func nixVM(phase logv1.Phase, runs, has uint32, change ...func(*logv1.VM)) *logv1.VM {
	v := &logv1.VM{Name: "web", Uid: "1-1", Run: true, SpecGeneration: 3, Placement: &logv1.Placement{NodeId: 1, Node: "n1"},
		Spec:   &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}},
		Status: &logv1.VMStatus{Phase: phase, Attempt: 1, SpecGeneration: runs, BuiltGeneration: has, Sequence: 10}}
	for _, f := range change {
		f(v)
	}
	return v
}

func TestDetailsNameOneOff(t *testing.T) {
	for _, isOneOff := range []bool{false, true} {
		vm := &blixardv1.VM{Name: "job", EffectiveSpec: &blixardv1.VMSpec{OneOff: isOneOff}, Status: &blixardv1.VMStatus{}}
		if notes := fmt.Sprint(Details(vm).Notes); strings.Contains(notes, "One-off") != isOneOff {
			t.Errorf("with one_off %t, the notes are %s", isOneOff, notes)
		}
	}
}

func TestBuildNotes(t *testing.T) {
	const up = logv1.Phase_PHASE_RUNNING
	with := func(v *logv1.VM) {
		v.Runner = &logv1.Runner{StorePath: "/nix/store/abc-web", ClosureBytes: 3 << 30}
		v.PreparedNodes = []uint64{2}
		v.Spec.Prebuild = 3
	}
	for want, v := range map[string]*logv1.VM{
		"": {Name: "a", Spec: &blixardv1.VMSpec{}, SpecGeneration: 1},
		"Runner: /nix/store/abc-web (3.0 GiB with its dependencies), on n1|Prepared on n2; pending on n2|The build should be prepared on 3 hosts, but only 1 others": nixVM(up, 3, 3, with),
		"Spec generation 3 is being built; the VM runs with generation 2 until then":                                                                                 nixVM(up, 2, 2),
		"Spec generation 3 is built, and the guest gets it at its next start (blixard vm restart web); the VM runs with generation 2":                                nixVM(up, 2, 3),
		"Spec generation 3 could not be built; the VM runs with generation 2: the build of x failed: error: attribute x missing ...|vm rollback web": nixVM(up, 2, 2, func(v *logv1.VM) {
			v.Status.BuildMessage = "the build of x failed: error: attribute x missing\nerror: attribute x missing\n       at a.nix:1"
		}),
	} {
		vm := resource.VM(v, nodeName)
		if v.Runner != nil {
			vm.Status.Build.Nodes = []string{"n1"}
		}
		notes := strings.Join(buildNotes(vm), "\n")
		for w := range strings.SplitSeq(want, "|") {
			if !strings.Contains(notes, w) || (want == "" && notes != "") {
				t.Errorf("want %s\n got %s", w, notes)
			}
		}
	}
}

func TestSuspensionIsShown(t *testing.T) {
	vm := resource.VM(nixVM(logv1.Phase_PHASE_UNREACHABLE, 3, 3, func(v *logv1.VM) {
		v.Status.Reason = "Suspended"
		v.Status.Suspensions = &logv1.Suspensions{Count: 2, LastMs: 1_500, LongestMs: 90_000}
	}), nodeName)

	if got := Phase(vm) + ProgramNote(vm); got != "Suspended (no lease on n1)" {
		t.Errorf("the status is %q", got)
	}
	if got := fmt.Sprint(Details(vm).Notes); !strings.Contains(got, "Suspended 2 times while its host had no lease: the last time for 1.5s, and at most for 1m30s") {
		t.Errorf("the notes are %s", got)
	}
}
