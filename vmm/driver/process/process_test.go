package process

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
)

func TestShortLeaseRequiresPIDNamespace(t *testing.T) {
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}}
	b := driver.Boot{Dir: driver.Dir{State: t.TempDir()}, Assignment: &logv1.Assignment{Spec: spec, Lease: logv1.LeaseClass_LEASE_CLASS_SHORT}}
	if _, err := (Driver{}).PrepareCommand(t.Context(), b); err == nil {
		t.Error("the children of the program could outlive its lease")
	}
	if c, err := (Driver{PIDNamespace: true}).PrepareCommand(t.Context(), b); err != nil || !c.PIDNamespace {
		t.Errorf("%+v, %v", c, err)
	}
}
