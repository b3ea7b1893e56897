package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// If a host loses holds_forks, its process VMs get the long lease. So do its Nix runners, which are
// scripts.
func TestLosingHoldsForksLoosensLeases(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
	f := defaultFacts()
	f.Nix = true
	report := func() {
		n := d.Node(FirstID)
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
			NodeId: FirstID, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: clone(f),
		}}})
	}
	report()
	d.sendRequest(createOp("a", 64, 1))
	flake := createOp("b", 64, 1)
	flake.GetCreateVm().Spec.Source = &logv1.VMSpec_Flake{Flake: &logv1.Flake{From: &logv1.Flake_Ref{Ref: "github:me/infra"}}}
	d.sendRequest(flake)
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
