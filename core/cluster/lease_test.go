package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// If a host loses holds_forks, its process VMs get the long lease. So do its Nix runners, which are
// scripts.
func TestLosingHoldsForksLoosensLeases(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
	f := defaultFacts()
	f.Nix = true
	report := func() {
		s.reportFrom("n1", &logv1.HostReportOp{Facts: clone(f)})
	}
	report()
	s.request(createOp("a", 64, 1))
	flake := createOp("b", 64, 1)
	flake.GetCreateVm().Spec.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:me/infra", StorePath: "/nix/store/runner"}}
	s.request(flake)
	for _, name := range []string{"a", "b"} {
		if l := s.VM(name).GetPlacement().GetLease(); l != logv1.LeaseClass_LEASE_CLASS_SHORT {
			t.Fatal(name, l)
		}
	}
	f.HoldsForks = false
	report()
	for _, name := range []string{"a", "b"} {
		p := s.VM(name).Placement
		if p.Lease != logv1.LeaseClass_LEASE_CLASS_LONG || p.TargetLease != p.Lease || s.VM(name).AssignmentRevision != s.index {
			t.Fatalf("%s: %v, told at %d of %d", name, p, s.VM(name).AssignmentRevision, s.index)
		}
	}
}

func TestOwnLeaseStaysWithinSettings(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"Lease": blixardv1.Milliseconds(600_000)}))
	lower := &logv1.SetSettingsOp{Settings: &logv1.Settings{MaxVmLeaseMs: 60_000}}
	s.refuse(lower, codePrecondition, text.LeasesTooLong, "web", "1m")
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(fields{"Lease": blixardv1.Milliseconds(60_000)})})
	s.accept(lower)
	tooLong := statelessSpec(fields{"Lease": blixardv1.Milliseconds(61_000)})
	s.refuse(createCmd("db", tooLong), codeInvalid, text.LeaseTooLong, "1m1s", "1m")
	s.refuse(&logv1.UpdateVMOp{Name: "web", Spec: tooLong}, codeInvalid, text.LeaseTooLong, "1m1s", "1m")
	s.refuse(&logv1.RollbackVMOp{Name: "web"}, codeInvalid, text.LeaseTooLong, "10m", "1m")
}
