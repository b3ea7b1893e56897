package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

func specWithShares(list ...*blixardv1.Share) *blixardv1.VMSpec {
	spec := imageSpec()
	spec.Shares = list
	return spec
}

// A VM with shares needs a host that can serve them, and stays there. Live
// migrations and snapshots are refused.
func TestSharesArePlaced(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	create := func(vm string, spec *blixardv1.VMSpec) {
		t.Helper()
		s.accept(&logv1.CreateVMOp{Name: vm, Spec: spec})
	}
	create("web", specWithShares(&blixardv1.Share{Tag: "www", Source: "/srv/www"}))
	if x, _ := s.Explain("web", 0); !strings.Contains(x.Verdicts[0].Reasons[0], "can't share directories") || s.VM("web").Placement != nil {
		t.Error(x.Verdicts[0].Reasons)
	}
	says := func(f *logv1.HostFacts) {
		s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	}
	refuses := func(want string) {
		t.Helper()
		x, _ := s.Explain("web", 0)
		st := s.VM("web").Status
		if reason := x.Verdicts[0].Reasons[0]; !strings.Contains(reason, want) || vocab.ReasonOf(st) != vocab.NoHostCan || !strings.Contains(text.Sentence(st.Message), "no host can run it: n1 "+reason) {
			t.Errorf("%q, %s %q; want %q", reason, st.Reason, st.Message, want)
		}
	}
	f := clone(s.Node(1).Host.Facts)
	f.SharesWhy = "there is no virtiofsd"
	says(f)
	refuses("can't share directories with VMs: there is no virtiofsd")
	f = clone(f)
	f.Shares = true
	f.SharesWhy = ""
	says(f)
	refuses("shares none of its directories with VMs, not /srv/www ('blixard serve --allow-path /srv/www' allows it)")
	f = clone(f)
	f.AllowPaths = []string{"/srv/w", "/data"}
	says(f)
	refuses("shares only /srv/w, /data of its directories with VMs, not /srv/www")
	f = clone(f)
	f.AllowPaths = []string{"/srv/"}
	says(f)
	vm := s.VM("web")
	if vm.Placement == nil {
		t.Fatal("it is not placed where its folder can be shared")
	}
	if !record.WaitsForHost(vm) {
		t.Error("what it has written is on its host, and it does not wait for that:", vm.Spec.OnHostLoss)
	}
	f = clone(f)
	f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: vm.Placement.Hypervisor, Version: "7.2"}}
	says(f)
	if why, _ := s.whyNotLive(s.VM("web"), ""); !strings.Contains(text.Sentence(why), "the VM uses shared directories of") {
		t.Errorf("it goes live: %q", why)
	}
	if why := s.whyNoSnapshot(s.VM("web")); !strings.Contains(text.Sentence(why), "the VM uses shared directories of its host") {
		t.Errorf("it has snapshots: %q", why)
	}
	create("reader", specWithShares(&blixardv1.Share{Tag: "www", Source: "/srv/www", ReadOnly: true}))
	if !record.WaitsForHost(s.VM("reader")) {
		t.Error("a VM with a read-only share does not wait for its host")
	}
}

func TestLimitsOfShares(t *testing.T) {
	const kernel = `"kernel":{"digest":"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","sizeBytes":"1000"}`
	image := `"boot":{` + kernel + `}`
	share := func(n int) string {
		list := make([]string, n)
		for i := range list {
			list[i] = `{"tag":"t` + strings.Repeat("x", i) + `","source":"/srv"}`
		}
		return `"shares":[` + strings.Join(list, ",") + `]`
	}
	disks := `"boot":{` + kernel + `,"disks":[{"name":"d0","sizeBytes":1048576}` + func() (s string) {
		for i := 1; i < 16; i++ {
			s += `,{"name":"d` + strings.Repeat("x", i) + `","sizeBytes":1048576}`
		}
		return s
	}() + `]}`
	for _, c := range []struct{ spec, field string }{
		{`{` + image + `,` + share(16) + `}`, ""},
		{`{` + image + `,` + share(17) + `}`, "spec.shares"},
		{`{` + disks + `,` + share(6) + `}`, ""},
		{`{` + disks + `,` + share(7) + `}`, "spec.machine"},
		{`{"machine":"MACHINE_Q35",` + disks + `,` + share(7) + `}`, ""},
		{`{"hypervisor":"HYPERVISOR_CLOUD_HYPERVISOR",` + image + `,` + share(1) + `}`, ""},
		{`{"hypervisor":"HYPERVISOR_FIRECRACKER",` + image + `,` + share(1) + `}`, "spec.shares"},
		{`{"process":{"argv":["/bin/true"]},` + share(1) + `}`, "spec.shares"},
		{`{"flake":{"storePath":"/nix/store/a-runner"},` + share(1) + `}`, "spec.shares"},
		{`{` + image + `,"shares":[{"tag":"a","source":"/srv"},{"tag":"a","source":"/srv/b"}]}`, "spec.shares[1].tag"},
		{`{` + image + `,"shares":[{"tag":"a,b","source":"/srv"}]}`, "spec.shares[0].tag"},
		{`{` + image + `,"shares":[{"tag":"a","source":"srv"}]}`, "spec.shares[0].source"},
		{`{` + image + `,"shares":[{"tag":"a","source":"/srv/../etc"}]}`, "spec.shares[0].source"},
		{`{` + image + `,"shares":[{"tag":"a","source":"/srv,x=y"}]}`, "spec.shares[0].source"},
		{`{` + image + `,"shares":[{"tag":"a","source":"/srv","mountPoint":"/mnt"}]}`, "spec.shares[0].mount_point"},
	} {
		spec := new(blixardv1.VMSpec)
		if err := protojson.Unmarshal([]byte(c.spec), spec); err != nil {
			t.Fatal(c.spec, err)
		}
		err := vmspec.ValidateVM("a", spec)
		if err.GetField() != c.field {
			t.Errorf("%s: %v, want %q", c.spec, err, c.field)
		}
	}
}

func TestHostPathsListEverySourceExceptTheStore(t *testing.T) {
	spec := specOf(t, `{"shares":[{"source":"/a","mountPoint":"/m"},{"source":"/nix/store","readOnly":true},{"source":"/b"}],
		"nixos":{"disks":[{"mountPoint":"/"},{"path":"own.img","mountPoint":"/n"},{"path":"/c.img"}]}}`)
	wantValues(t, bootspec.HostPaths(spec), "/a", "/b", "/c.img")
}

// sharingScene returns the hosts ant and bee, and the VM db on ant, which reads /srv/www. Some hosts declare /srv as shared.
func sharingScene(t *testing.T, declaring ...string) *scene {
	s := equippedScene(t)
	spec := specWithShares(&blixardv1.Share{Tag: "www", Source: "/srv/www", ReadOnly: true})
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.runVM("db", spec)

	for _, host := range declaring {
		s.changeFacts(host, fields{"SharedPaths": []string{"/srv"}})
	}
	s.observe("db")
	return s
}

func TestShareTiesVMToItsHost(t *testing.T) {
	s := sharingScene(t, "bee")
	wantEqual(t, s.apply(&logv1.MigrateVMOp{Name: "db", Offline: true}).Error.GetReason(), text.CannotMove.Name)
	wantEqual(t, s.DrainMoves(false, s.node("ant"))[0].Step, logv1.DrainStep_DRAIN_STEP_STAYS)
	wantEqual(t, strings.Contains(s.explain(), "--shared-path /srv/www"), true)

	s.fence("ant", epochFenced, epochFencedLong)
	wantFields(t, s.VM("db"), fields{"Placement.Node": "ant"})

	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.apply(&logv1.PlaceOp{Replan: true})
	wantFields(t, s.VM("db"), fields{"Placement": nil})
	s.accept(&logv1.PowerOp{Name: "db", Run: true})
	wantFields(t, s.VM("db"), fields{"Placement.Node": "bee"})
}

func TestSharedPathAllowsFailover(t *testing.T) {
	s := sharingScene(t, "ant")
	s.fence("ant", epochFenced)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.apply(&logv1.PlaceOp{Replan: true})
	wantFields(t, s.VM("db"), fields{"Placement": nil})

	s.changeFacts("bee", fields{"SharedPaths": []string{"/srv/www"}})
	wantFields(t, s.VM("db"), fields{"Placement.Node": "bee"})
}

func TestWithdrawnSharedPathTiesVMAgain(t *testing.T) {
	s := sharingScene(t, "ant", "bee")
	wantEqual(t, s.DrainMoves(false, s.node("ant"))[0].Node, "bee")

	s.changeFacts("ant", fields{"SharedPaths": []string{"/other"}})
	s.fence("ant", epochFenced)
	wantFields(t, s.VM("db"), fields{"Placement.Node": "ant"})
}

func TestDataPathsIncludeTheSharesOfModules(t *testing.T) {
	spec := specOf(t, `{"shares":[{"source":"/nix/store","readOnly":true}], "nixos":{"disks":[{"path":"own.img"},{"path":"/c.img"}]}}`)
	wantValues(t, vmspec.DataPaths(spec, &logv1.Runner{HostShares: []string{"/mail"}}), "/c.img", "/mail")
}

func TestRollbackIsRefusedAwayFromItsShare(t *testing.T) {
	s := equippedScene(t)
	for _, host := range []string{"ant", "bee"} {
		s.changeFacts(host, fields{"Shares": true, "AllowPaths": []string{"/srv"}})
	}
	s.runVM("web", specWithShares(&blixardv1.Share{Tag: "www", Source: "/srv/www"}))
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: imageSpec(), Restart: true})
	s.observe("web")
	s.fork().accept(&logv1.RollbackVMOp{Name: "web"})

	s.fence("ant", epochFenced, logv1.EpochState_EPOCH_STATE_FENCED_LONG)
	s.wantHost("web", "bee")
	s.refuse(&logv1.RollbackVMOp{Name: "web"}, codePrecondition, text.RollbackWithoutShare, "web", "/srv/www")
}

func TestNewVMIsTiedToTheHostOfItsUser(t *testing.T) {
	for _, host := range []string{"ant", "bee"} {
		// Both hosts have the files, but only one has the grant.
		s := containerScene(t)
		s.changeFacts("ant", fields{"SharedPaths": []string{"/srv"}})
		s.changeFacts("bee", fields{"SharedPaths": []string{"/srv"}})

		spec := referenceSpec("web")
		spec.Shares = []*blixardv1.Share{{Tag: "www", Source: "/srv/www", MountPoint: "/www", User: "1000"}}
		s.accept(&logv1.CreateVMOp{Name: "player", Spec: spec, ShareNodeId: s.node(host).Id})
		wantFields(t, s.VM("player"), fields{"Placement.Node": host, "UsesSharedPaths": false})
	}
}
