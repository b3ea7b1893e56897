package resource

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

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

// Validation sees a client's spec as it was sent, so it must handle each combination of fields.
func TestAnySpecIsValidOrHasAFieldToBlame(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		err := ValidateVM("web", nil, spectest.Spec().Draw(t, "spec"))
		if err != nil && !strings.HasPrefix(err.Field, "spec.") {
			t.Fatal(err)
		}
	})
}
