package sim

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFaultsPrintAndParse(t *testing.T) {
	mix := Schedule{Longest: time.Minute, Weights: map[string]int{}}
	for _, name := range faultNames {
		mix.Weights[name] = 1
	}
	r := newStream(2, "x")
	seen := map[string]bool{}
	for range 1000 {
		f := drawFault(r, &mix, 3)
		back, err := ParseFault(FaultString(f))
		if err != nil || back != f {
			t.Fatalf("%s parses to %v: %v", FaultString(f), back, err)
		}
		seen[faultName(f)] = true
	}
	if len(seen) != len(faultKinds) {
		t.Errorf("of %d faults %d are drawn", len(faultKinds), len(seen))
	}
	for _, f := range []Mishap{
		{Name: "Drop", At: place{1, 2}}, {Name: "Late", At: place{1, 12}, For: 1500 * time.Millisecond},
		{Name: "Deaf", At: place{From: 3}}, {Name: "Duplicate", At: place{2, 1}, Skip: 2}, {Name: "SlowKill", At: place{From: 1}, For: 1},
	} {
		if back, err := ParseFault(f.String()); err != nil || back != f {
			t.Errorf("%s parses to %v: %v", f, back, err)
		}
	}
	for _, bad := range []string{"", "(Nothing n1)", "(Crash n1)", "(Crash x 1s)", "(Isolate n1 soon)", "(Drop)", "(Drop x)", "(Drop n1>n2>n3)", "(Late n1>n2 soon)", "(Late n1>n2 1s +x)"} {
		if _, err := ParseFault(bad); err == nil {
			t.Errorf("%q parses", bad)
		}
	}
}

func TestAskPrintsAndParses(t *testing.T) {
	rich := plainVM()
	rich.Vcpus, rich.Restart, rich.LeaseMs, rich.Priority = 2, logv1.RestartPolicy_RESTART_POLICY_NEVER, 7000, -3
	rich.Labels = map[string]string{"a": "1", "b.c/d": "x y)=\u00e4"}
	image := plainVM()
	image.Source = &logv1.VMSpec_Image{Image: &logv1.Image{Cmdline: "a b=c", Kernel: &logv1.Artifact{Digest: "sha256:00"}, Disks: []*logv1.Disk{{Name: "d", SizeMib: 4}}}}
	image.MemoryMib = 0
	process := plainVM()
	process.GetProcess().Argv = []string{"/bin/sh", "-c", "exit 1"}
	nixos := plainVM()
	nixos.Source = &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{Modules: []*logv1.NixosModule{
		{Source: &logv1.NixosModule_Inline{Inline: "{ a = \"%s\"; }\n"}}, {},
	}}}
	for _, spec := range []*logv1.VMSpec{plainVM(), rich, image, process, nixos, {}} {
		a := Ask{Client: 3, Verb: Update, Name: "vm1", Spec: spec}
		back, err := ParseFault(a.String())
		if err != nil {
			t.Fatalf("%s: %v", a, err)
		}
		if b := back.(Ask); !proto.Equal(b.Spec, spec) || b.String() != a.String() {
			t.Errorf("%s parses to %s: %v", a, b, proto.Equal(b.Spec, spec))
		}
	}
}
