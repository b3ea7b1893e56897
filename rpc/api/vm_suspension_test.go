package api

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/shim"
)

// cutOff is the status of n1, which has suspended one VM now, and another one earlier.
var cutOff = core.Status{
	Identity: core.Identity{Name: "n1"},
	Suspensions: []core.InstanceSuspension{
		{UID: "frozen", Suspension: shim.Suspension{Since: 1}},
		{UID: "continued", Suspension: shim.Suspension{Count: 1}},
	},
}

func TestStaleReadShowsLocalSuspensions(t *testing.T) {
	for _, test := range []struct{ name, uid, node, reason string }{
		{"a suspended VM", "frozen", "n1", "Suspended"},
		{"a VM that has continued", "continued", "n1", "Running"},
		{"a VM that has started elsewhere", "frozen", "n2", "Running"},
	} {
		vm := &blixardv1.VM{Uid: test.uid, Status: &blixardv1.VMStatus{Node: test.node, Reason: "Running"}}
		showLocalSuspensions(cutOff, vm)
		if vm.Status.Reason != test.reason {
			t.Errorf("%s has the reason %s", test.name, vm.Status.Reason)
		}
	}
}

func TestLackOfQuorumCountsSuspendedVMs(t *testing.T) {
	if err := withSuspendedVMs(cutOff, apierr.Unavailable("no quorum", "")); !strings.Contains(err.Error(), "n1 has suspended 1 VM") {
		t.Error(err)
	}
	if err := withSuspendedVMs(cutOff, apierr.NotFound("no such VM", "")); err.Error() != "no such VM" {
		t.Error(err)
	}
}
