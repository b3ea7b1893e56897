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

// wwwSpec returns a spec that shares the directory /srv/www of its host.
func wwwSpec() *blixardv1.VMSpec {
	return specWithShares(&blixardv1.Share{Tag: "www", Source: "/srv/www"})
}

func TestHostThatCannotServeAShareIsNamedWithItsReason(t *testing.T) {
	for _, c := range []struct {
		name         string
		facts        fields
		wantObstacle string
	}{
		{"the host must support shares", nil, "can't share directories"},
		{"the host's own reason is shown", fields{"SharesWhy": "there is no virtiofsd"}, "can't share directories with VMs: there is no virtiofsd"},
		{
			"the host must allow a path", fields{"Shares": true},
			"shares none of its directories with VMs, not /srv/www ('blixard serve --allow-path /srv/www' allows it)",
		},
		{
			"an allowed path must be a whole parent directory", fields{"Shares": true, "AllowPaths": []string{"/srv/w", "/data"}},
			"shares only /srv/w, /data of its directories with VMs, not /srv/www",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "ant")
			s.addVM("web", wwwSpec())
			s.changeFacts("ant", c.facts)

			s.wantVM("web", fields{"Placement": nil, "Status.Reason": vocab.NoHostCan})
			obstacle := s.explanation("web").Verdicts[0].Reasons[0]
			wantWords(t, obstacle, c.wantObstacle)
			wantWords(t, s.VM("web").Status.Message, "no host can run it: ant "+obstacle)
		})
	}
}

func TestVMIsPlacedOnceAHostAllowsItsShare(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web", wwwSpec())
	s.wantHost("web", "")

	s.changeFacts("ant", fields{"Shares": true, "AllowPaths": []string{"/srv/"}})
	s.wantHost("web", "ant")
}

func TestVMWithAShareWaitsForItsHostByDefault(t *testing.T) {
	s := equippedScene(t)
	writer := s.addVM("writer", wwwSpec())
	wantRule(t, "a VM with a writable share waits for its host", record.WaitsForHost(writer), true)

	reader := s.addVM("reader", edited(wwwSpec(), fields{"Shares.0.ReadOnly": true}))
	wantRule(t, "a VM with a read-only share waits for its host", record.WaitsForHost(reader), true)
}

func TestWritableSharePreventsALiveMigration(t *testing.T) {
	s := equippedScene(t)
	why, _ := s.whyNotLive(s.runVM("web", wwwSpec()), "")
	wantWords(t, why, "the VM uses shared directories of")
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
