package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestNixosIsCompleted(t *testing.T) {
	for spec, want := range map[string]bool{
		`{"nixos":{}}`: false,
		`{"nixos":{"disks":[{"mountPoint":"/","sizeBytes":67108864}]}}`:                       true,
		`{"nixos":{"disks":[{"path":"/x","readOnly":true}]}}`:                                 true,
		`{"nixos":{},"shares":[{"tag":"t","source":"/s","mountPoint":"/d"}]}`:                 true,
		`{"onHostLoss":"ON_HOST_LOSS_REPLACE","nixos":{"disks":[{}]}}`:                        false,
		`{"nixos":{},"shares":[{"tag":"t","source":"/s","mountPoint":"/d","readOnly":true}]}`: true,
	} {
		s := New().withDefaults(specOf(t, spec))
		waits := vmspec.WaitsForHost(s) || len(vmspec.DataPaths(s, nil)) > 0
		if waits != want || s.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR || s.MemoryMiB() != 512 {
			t.Errorf("%s: %v", spec, s)
		}
	}
}

func TestNixosNeedsRoomAndFiles(t *testing.T) {
	const digest = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
	s := specOf(t, `{"nixos":{"disks":[{"mountPoint":"/","sizeBytes":67108864},{"path":"a.img","sizeBytes":104857600}],
		"modules":[{"inline":"{ }"},{"file":{"digest":"`+digest+`","sizeBytes":"1"}}]}}`)
	if got := New().ownDisksMiB(s); got != 164 {
		t.Errorf("needs %d MiB", got)
	}
	if a := record.SpecArtifacts(s); len(a) != 1 || a[0].Digest != digest {
		t.Errorf("artifacts %v", a)
	}
}
