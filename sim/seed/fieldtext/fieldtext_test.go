package fieldtext

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestMessageHasOnlyItsDifferences(t *testing.T) {
	base := &blixardv1.VMSpec{Vcpus: 1, MemoryBytes: 256 << 20, Health: &blixardv1.Health{Interval: blixardv1.Milliseconds(5)}}
	spec := &blixardv1.VMSpec{
		Vcpus: 2, MemoryBytes: 256 << 20, RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER, Require: map[string]string{"rack": "a b"},
		Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Disks: []*blixardv1.Disk{{Name: "data"}}}},
	}
	pairs := FromMessage(spec, base)
	want := []string{"-health", "boot.disks.0.name=data", "require.rack=a%20b", "restart_policy=NEVER", "vcpus=2"}
	if got := slices.Sorted(slices.Values(pairs)); !slices.Equal(got, want) {
		t.Errorf("the pairs are %q, want %q", got, want)
	}
	if err := SetMessage(base, pairs); err != nil || !proto.Equal(base, spec) {
		t.Errorf("the pairs read back as %v: %v", base, err)
	}
}

func TestSetMessageRejectsInvalidPairs(t *testing.T) {
	for _, pair := range []string{"vcpus", "-vcpus=1", "speed=1", "vcpus=x", "vcpus.a=1", "require=a", "interfaces.1.mac=a"} {
		if SetMessage(&blixardv1.VMSpec{}, []string{pair}) == nil {
			t.Errorf("%q is accepted", pair)
		}
	}
}

func TestStructIncludesEmbeddedFields(t *testing.T) {
	type Rates struct{ Drop float64 }
	type mix struct {
		Rates
		Clients, Names int
		Safety         time.Duration
	}
	x := mix{Rates{0.5}, 2, 8, time.Minute}
	pairs := FromStruct(x, mix{}, "Names")
	if want := []string{"drop=0.5", "clients=2", "safety=1m0s"}; !slices.Equal(pairs, want) {
		t.Errorf("the pairs are %q, want %q", pairs, want)
	}
	back := mix{Names: 8}
	if err := SetStruct(&back, pairs); err != nil || back != x {
		t.Errorf("the pairs read back as %+v: %v", back, err)
	}
}
