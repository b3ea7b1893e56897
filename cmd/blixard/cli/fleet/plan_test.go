package fleet

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDeployChangesOnlyVMsOfItsFleet(t *testing.T) {
	deploy := &DeployCmd{Fleet: "shop"}
	for fleet, allowed := range map[string]bool{"shop": true, "": true, "blog": false} {
		err := deploy.checkOwner(&blixardv1.VM{Annotations: map[string]string{fleetAnnotation: fleet}})
		if (err == nil) != allowed {
			t.Errorf("a VM of the fleet %q: %v", fleet, err)
		}
	}
	if deploy.checkOwner(&blixardv1.VM{}) == nil {
		t.Error("the deploy may change a VM that no deploy has created")
	}
}
