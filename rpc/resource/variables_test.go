package resource

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestVariablesOfAVMThatReachesItsHostAreForAdmins(t *testing.T) {
	image := &blixardv1.ContainerImage{Env: map[string]string{"PASSWORD": "hunter2"}}
	vm := &blixardv1.VM{Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}, Devices: []*blixardv1.DeviceRequest{{}}}}

	HideVariablesOfAdmins(vm, func(proto.Message) bool { return false })
	if got := vm.Spec.GetImage().Env["PASSWORD"]; got != vmspec.HiddenValue {
		t.Errorf("an editor reads %q", got)
	}
}
