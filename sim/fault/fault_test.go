package fault

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

func TestFaultsPrintAndParse(t *testing.T) {
	mix := Schedule{Longest: time.Minute, Weights: map[string]int{}}
	for _, name := range Names {
		mix.Weights[name] = 1
	}
	r := chance.Stream(2, "x")
	seen := map[string]bool{}
	for range 1000 {
		f := drawFault(r, &mix, 3)
		back, err := Parse(String(f))
		if err != nil || back != f {
			t.Fatalf("%s parses to %v: %v", String(f), back, err)
		}
		seen[nameOf(f)] = true
	}
	if len(seen) != len(kinds) {
		t.Errorf("of %d faults %d are drawn", len(kinds), len(seen))
	}
	for _, f := range []Failpoint{
		{Name: "Drop", At: world.Place{From: 1, To: 2}}, {Name: "Late", At: world.Place{From: 1, To: 12}, For: 1500 * time.Millisecond},
		{Name: "Deaf", At: world.Place{From: 3}}, {
			Name: "Duplicate", At: world.Place{From: 2, To: 1}, Skip: 2,
		}, {Name: "SlowKill", At: world.Place{From: 1}, For: 1},
	} {
		if back, err := Parse(f.String()); err != nil || back != f {
			t.Errorf("%s parses to %v: %v", f, back, err)
		}
	}
	for _, bad := range []string{
		"", "(Nothing n1)", "(Crash n1)", "(Crash x 1s)", "(Isolate n1 soon)", "(Drop)",
		"(Drop x)", "(Drop n1>n2>n3)", "(Late n1>n2 soon)", "(Late n1>n2 1s +x)",
	} {
		if _, err := Parse(bad); err == nil {
			t.Errorf("%q parses", bad)
		}
	}
}

func TestCallPrintsAndParses(t *testing.T) {
	rich := client.PlainVM()
	rich.Vcpus = 2
	rich.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	rich.Lease = blixardv1.Milliseconds(7000)
	rich.Priority = -3
	rich.Require = map[string]string{"a": "1", "b.c/d": "x y)=\u00e4"}
	image := client.PlainVM()
	image.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Cmdline: "a b=c", Kernel: &blixardv1.ImageRef{Digest: "sha256:00"}, Disks: []*blixardv1.Disk{{Name: "d", SizeBytes: 4 << 20}},
	}}
	image.MemoryBytes = 0
	process := client.PlainVM()
	process.GetProcess().Argv = []string{"/bin/sh", "-c", "exit 1"}
	nixos := client.PlainVM()
	nixos.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{
		{Source: &blixardv1.NixosModule_Inline{Inline: "{ a = \"%s\"; }\n"}}, {},
	}}}
	for _, spec := range []*blixardv1.VMSpec{client.PlainVM(), rich, image, process, nixos, {}} {
		a := Call{Client: 3, Verb: client.Update, Name: "vm1", Spec: spec}
		back, err := Parse(a.String())
		if err != nil {
			t.Fatalf("%s: %v", a, err)
		}
		if b := back.(Call); !proto.Equal(b.Spec, spec) || b.String() != a.String() {
			t.Errorf("%s parses to %s: %v", a, b, proto.Equal(b.Spec, spec))
		}
	}
}

// The shrinker removes machines, and keeps the steps that name them.
func TestFaultOfAbsentMachineHasNoTarget(t *testing.T) {
	w := &target{World: &world.World{}}
	for _, f := range []Fault{DiskSlow{Node: 1}, DiskStall{Node: 1}, WallJump{Node: 1}} {
		if f.inject(w) {
			t.Errorf("%s has a target in a world without machines", String(f))
		}
	}
}
