package fieldtext

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestMessageHasOnlyItsDifferences(t *testing.T) {
	base := &logv1.VMSpec{Vcpus: 1, MemoryMib: 256, Health: &logv1.Health{IntervalMs: 5}}
	spec := &logv1.VMSpec{
		Vcpus: 2, MemoryMib: 256, Restart: logv1.RestartPolicy_RESTART_POLICY_NEVER, Labels: map[string]string{"rack": "a b"},
		Source: &logv1.VMSpec_Image{Image: &logv1.Image{Disks: []*logv1.Disk{{Name: "data"}}}},
	}
	pairs := FromMessage(spec, base)
	want := []string{"-health", "image.disks.0.name=data", "labels.rack=a%20b", "restart=NEVER", "vcpus=2"}
	if got := slices.Sorted(slices.Values(pairs)); !slices.Equal(got, want) {
		t.Errorf("the pairs are %q, want %q", got, want)
	}
	if err := SetMessage(base, pairs); err != nil || !proto.Equal(base, spec) {
		t.Errorf("the pairs read back as %v: %v", base, err)
	}
}

func TestSetMessageRejectsInvalidPairs(t *testing.T) {
	for _, pair := range []string{"vcpus", "-vcpus=1", "speed=1", "vcpus=x", "vcpus.a=1", "labels=a", "networks.1.mac=a"} {
		if SetMessage(&logv1.VMSpec{}, []string{pair}) == nil {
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
