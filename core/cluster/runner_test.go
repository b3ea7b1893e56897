package cluster

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM built by Nix migrates live if its runner is movable, preferably to a host that has the
// runner. The hosts' own hypervisor versions don't matter.
func TestMovableNixRunnerMigratesLive(t *testing.T) {
	const qemu = logv1.Hypervisor_HYPERVISOR_QEMU
	d := newFleet(t)
	facts := func(n *logv1.Node, change func(*logv1.HostFacts)) {
		f := clone(n.Host.Facts)
		change(f)
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: n.Id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: f}}})
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		facts(d.NodeByName(name), func(f *logv1.HostFacts) {
			f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: qemu, Version: "of " + name}}
		})
	}
	spec := inlineSpec("{ }", 500)
	spec.Hypervisor, spec.OnHostLoss = qemu, 1
	d.must(t, createCmd("web", spec))
	stays := func(words, advice string) {
		t.Helper()
		e := d.requestMigration("web", "").GetError()
		if !strings.Contains(e.GetMessage(), words) || !strings.Contains(e.GetAdvice(), advice) {
			t.Fatalf("%q, %q; want %q, %q", e.GetMessage(), e.GetAdvice(), words, advice)
		}
	}
	built := func(r *logv1.Runner) {
		vm := d.VM("web")
		o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
		o.SpecGeneration, o.BuiltGeneration, o.Runner = vm.SpecGeneration, vm.SpecGeneration, r
		d.sendReport(vm.Placement.NodeId, o)
	}
	d.reportRunning("web")
	stays("it is being built", "shows when")
	built(&logv1.Runner{StorePath: "/nix/store/1", Hypervisor: qemu})
	stays("could not move guests", "--refresh")
	built(&logv1.Runner{StorePath: "/nix/store/2", Hypervisor: qemu, Stays: "it uses devices of its host"})
	stays("it uses devices of its host", "--offline")
	built(&logv1.Runner{StorePath: "/nix/store/3", Hypervisor: logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR})
	stays("cloud-hypervisor", "--offline") // the runner's hypervisor takes precedence
	built(&logv1.Runner{StorePath: "/nix/store/4", Hypervisor: qemu, Movable: true})
	var holder *logv1.Node
	d.Nodes(func(n *logv1.Node) bool { // the last host other than the VM's
		if n.Host != nil && n.Id != d.VM("web").Placement.NodeId {
			holder = n
		}
		return true
	})
	d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: holder.Id, BootId: "b", Epoch: holder.Host.Epoch,
		Prepared: []*logv1.Prepared{{Uid: d.VM("web").Uid, StorePath: "/nix/store/4"}}}}})
	if why, _ := d.whyNotLive(d.VM("web")); why != "" {
		t.Fatal(why)
	}
	if r := d.requestMigration("web", ""); r.Error != nil || r.GetVm().GetMigration().GetTo() != holder.Name {
		t.Fatalf("it goes to %s (%v), and %s has what was built", r.GetVm().GetMigration().GetTo(), r.Error, holder.Name)
	}
	a := d.webAssignment(holder.Name)
	if a.GetRunner().GetStorePath() != "/nix/store/4" || len(a.RunnerAddresses) != 1 || a.RunnerAddresses[0] != d.Node(d.VM("web").Placement.NodeId).Address {
		t.Errorf("the target hears %v, to be had of %v", a.GetRunner(), a.RunnerAddresses)
	}
	d.requestCancel("web", false)
	d.removedFrom(d.VM("web"))
	d.reportRunning("web")
	// KVM still depends on the host.
	for _, name := range []string{"n1", "n2", "n3"} {
		facts(d.NodeByName(name), func(f *logv1.HostFacts) {
			f.Kvm = &logv1.KVM{Usable: name == d.VM("web").Placement.Node}
		})
	}
	d.reportRunning("web")
	if e := d.requestMigration("web", "").GetError(); !strings.Contains(e.GetMessage(), "whether KVM is usable") {
		t.Errorf("%q", e.GetMessage())
	}
	// A volume that is a file of the host prevents the migration.
	own := inlineSpec("{ }", 500)
	own.Hypervisor = qemu
	own.GetNixos().Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: "/srv/golden.raw", ReadOnly: true}}}}
	vm := &logv1.VM{Spec: own, Runner: &logv1.Runner{Movable: true}}
	if why, _ := whyNixNotLive(vm); !strings.Contains(why, "/srv/golden.raw") {
		t.Errorf("%q", why)
	}
}

func TestHostWithRunnerNeedsFreePort(t *testing.T) {
	d := newFleet(t)
	spec := inlineSpec("{ }", 100)
	spec.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	spec.Networks = []*logv1.Interface{{Kind: &logv1.Interface_User{User: &logv1.UserInterface{}}, Ports: []*logv1.PortForward{{HostPort: 80, GuestPort: 80}}}}
	d.must(t, createCmd("first", spec))
	taken := d.VM("first").Placement.NodeId
	second := &logv1.VM{Uid: "1-99", Spec: d.VM("first").Spec, Runner: &logv1.Runner{Nodes: []uint64{taken}}}
	if id, _, ok := d.chooseHost(second, d.specNeed(second.Spec)); !ok || id == taken {
		t.Errorf("chose host %d, and the port is in use on host %d", id, taken)
	}
}
