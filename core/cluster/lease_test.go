package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host that can no longer hold what forks loosens the lease of its programs,
// and of what Nix built, which is scripts.
func TestAHostThatHoldsNoForksLoosens(t *testing.T) {
	d := newDriver()
	d.boot(FirstID)
	d.request(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
	f := facts()
	f.Nix = true
	report := func() {
		n := d.Node(FirstID)
		d.apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
			NodeId: FirstID, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: clone(f),
		}}})
	}
	report()
	d.request(createOp("a", 64, 1))
	flake := createOp("b", 64, 1)
	flake.GetCreateVm().Spec.Source = &logv1.VMSpec_Flake{Flake: &logv1.Flake{From: &logv1.Flake_Ref{Ref: "github:me/infra"}}}
	d.request(flake)
	for _, name := range []string{"a", "b"} {
		if l := d.VM(name).GetPlacement().GetLease(); l != logv1.LeaseClass_LEASE_CLASS_SHORT {
			t.Fatal(name, l)
		}
	}
	f.HoldsForks = false
	report()
	for _, name := range []string{"a", "b"} {
		p := d.VM(name).Placement
		if p.Lease != logv1.LeaseClass_LEASE_CLASS_LONG || p.TargetLease != p.Lease || d.VM(name).AssignmentRevision != d.index {
			t.Fatalf("%s: %v, told at %d of %d", name, p, d.VM(name).AssignmentRevision, d.index)
		}
	}
}
