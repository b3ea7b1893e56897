package hypervisor

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestEveryKindIsInTheTableOnce(t *testing.T) {
	for n := int32(1); n < int32(len(blixardv1.Hypervisor_name)); n++ {
		h := blixardv1.Hypervisor(n)
		count := 0
		for _, k := range Table {
			if k.Hypervisor == h {
				count++
			}
		}
		if count != 1 {
			t.Errorf("%v is there %d times", h, count)
		}
	}
	if Get(0) != nil || NameOf(99) != "99" {
		t.Error("what is not known has a kind")
	}
}

func TestOnlyUnsupportedCapabilitiesHaveReasons(t *testing.T) {
	for _, k := range Table {
		if k.Name == "" || k.MaxVCPUs == 0 {
			t.Errorf("%v has no name or no limit", k.Hypervisor)
		}
		for c := range Capabilities() {
			if (k.Why(c) == "") != (k.Answer(c) == Yes) || (k.Answer(c) == Yes) != k.Can().Has(Of(c)) {
				t.Errorf("%s, %s: %v, %q", k.Name, Name(c), k.Answer(c), k.Why(c))
			}
			if k.why[c] != "" && k.Answer(c) != No {
				t.Errorf("%s: says why it cannot do %s, and can", k.Name, Name(c))
			}
		}
		if !slices.Equal(k.Can().List(), slices.Collect(supportedBy(k))) {
			t.Errorf("%s: %v", k.Name, k.Can().List())
		}
	}
}

func supportedBy(k Kind) func(func(logv1.Capability) bool) {
	return func(yield func(logv1.Capability) bool) {
		for c := range Capabilities() {
			if k.Answer(c) == Yes && !yield(c) {
				return
			}
		}
	}
}

func TestAbleListsCapableKinds(t *testing.T) {
	if got := Names(Able(Of(nixos, shares))); got != "QEMU or cloud-hypervisor" {
		t.Error(got)
	}
	if got := Names(Able(Of(program))); got != "process" {
		t.Error(got)
	}
	if got := Names(Able(Of(program, shares))); got != "" {
		t.Error(got)
	}
}

func TestCapabilitiesFollowVersion(t *testing.T) {
	fc := Get(blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER)
	ch := Get(blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR)
	for _, c := range []struct {
		kind    *Kind
		version string
		lacks   Set
	}{
		{fc, "1.9.1", Of(snapshot)}, {fc, "1.15.1", Of(snapshot)}, {fc, "1.16.0", 0}, {fc, "1.17.0-dev", 0}, {fc, "2.0.0", 0},
		{ch, "50.2", Of(volumes, migrate)}, {ch, "51.0", Of(migrate)}, {ch, "53.0", 0}, {ch, "100.0.0", 0},
	} {
		if got := c.kind.Can() &^ c.kind.CanAt(c.version); got != c.lacks {
			t.Errorf("%s %s lacks %v, want %v", c.kind.Name, c.version, got.List(), c.lacks.List())
		}
	}
}
