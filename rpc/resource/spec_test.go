package resource

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile/spectest"
)

func TestValidateVMUsesPublicNames(t *testing.T) {
	process := &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}
	for field, vm := range map[string]*blixardv1.VM{
		"":                      {Name: "a", Spec: &blixardv1.VMSpec{Source: process}},
		"labels":                {Name: "a", Spec: &blixardv1.VMSpec{Source: process}, Labels: map[string]string{"a": "?"}},
		"spec.memory_bytes":     {Name: "a", Spec: &blixardv1.VMSpec{Source: process, MemoryBytes: mib}},
		"spec.image.size_bytes": {Name: "a", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{SizeBytes: 1}}}},
	} {
		if err := ValidateVM(vm.Name, vm.Labels, vm.Spec); err.GetField() != field {
			t.Errorf("%v: got %v, want an error for %q", vm, err, field)
		}
	}
}

func TestHidingVariablesLeavesTheStoredSpecAlone(t *testing.T) {
	stored := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Env: map[string]string{"KEY": "secret"}}}}
	answer := VM(&logv1.VM{Spec: stored, WrittenSpec: stored}, nil)
	HideVariables(answer)

	if got := answer.EffectiveSpec.GetProcess().Env["KEY"]; got != vmspec.HiddenValue {
		t.Errorf("the answer has the value %q", got)
	}
	if got := stored.GetProcess().Env["KEY"]; got != "secret" {
		t.Errorf("the state has the value %q", got)
	}
}

func TestViewerReadsNoHashesOfCopiedFiles(t *testing.T) {
	stored := map[string]string{vmspec.BaselineAnnotation: "hashes", "note": "public"}
	answer := &blixardv1.ListVolumesResponse{Volumes: []*blixardv1.Volume{{Annotations: stored}}}
	HideVariables(answer)

	if got := answer.Volumes[0].Annotations; len(got) != 1 || got["note"] != "public" {
		t.Errorf("the answer has the annotations %v, want only the note", got)
	}
	if stored[vmspec.BaselineAnnotation] != "hashes" {
		t.Errorf("the state has lost its baseline: %v", stored)
	}
}

// Validation sees a client's spec as it was sent, so it must handle each combination of fields.
func TestAnySpecIsValidOrHasAFieldToBlame(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		err := ValidateVM("web", nil, spectest.Spec().Draw(t, "spec"))
		if err != nil && !strings.HasPrefix(err.Field, "spec.") {
			t.Fatal(err)
		}
	})
}
