package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/placement"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newKeyedCluster returns the server s and the hosts a, b and c, whose keys are their names. The VM web runs on a.
func newKeyedCluster(t *testing.T, spec *logv1.VMSpec) *driver {
	d := newDriver()
	d.qemu = true
	for _, digest := range []string{aKernel.Digest, lock1} {
		d.must(t, &logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest, Size: 1, NodeId: 1}}})
	}
	for _, name := range []string{"s", "a", "b", "c"} {
		d.must(t, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Key: name, Address: name + ":1", Server: name == "s", Host: name != "s", Level: 1}}})
		facts := d.hostFacts()
		facts.Nix = true
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: d.NodeByName(name).Id, BootId: "b", Facts: facts}}})
		if name == "a" {
			d.must(t, createCmd("web", spec))
			d.reportRunning("web")
		}
	}
	return d
}

func replaceableImageSpec() *logv1.VMSpec {
	spec := imageSpec()
	spec.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	return spec
}

// expectUses compares all allowed uses of an object between two hosts, each as "HOLDER PURPOSE TARGET".
func (d *driver) expectUses(t *testing.T, object string, want ...string) {
	t.Helper()
	var got []string
	for _, holder := range []string{"a", "b", "c"} {
		for _, target := range []string{"a", "b", "c"} {
			for p := range logv1.Purpose(len(logv1.Purpose_name) + 1) {
				if holder != target && d.AllowedUse(use(holder, target, p, object)) == nil {
					got = append(got, fmt.Sprint(holder, " ", strings.TrimPrefix(p.String(), "PURPOSE_"), " ", target))
				}
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q: %q, want %q", object, got, want)
	}
}

func evictCmd(name string, off bool) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: name, Lost: true, Evict: true, Off: off}}}
}

func TestHostMayReadOnlyTheImagesOfItsVMs(t *testing.T) {
	d := newKeyedCluster(t, replaceableImageSpec())
	d.expectUses(t, aKernel.Digest, "a IMAGE b", "a IMAGE c")
	for _, object := range []string{"", lock1, d.VM("web").Uid, access.MigrationObject(d.VM("web").Uid, 0)} {
		d.expectUses(t, object)
	}
	d.must(t, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}})
	d.expectUses(t, aKernel.Digest)
}

func TestOnlyTheSourceOfALiveMoveMaySend(t *testing.T) {
	d := newKeyedCluster(t, replaceableImageSpec())
	wantAccepted(t, d.requestMigration("web", "b"))
	vm := d.VM("web")
	move := fmt.Sprint(vm.Uid, "/", vm.Migration.Id)
	d.expectUses(t, move, "a MIGRATION b")
	d.expectUses(t, access.MigrationObject(vm.Uid, vm.Migration.Id+1))
	d.expectUses(t, access.MigrationObject("other", vm.Migration.Id))
	d.expectUses(t, aKernel.Digest, "a IMAGE b", "a IMAGE c", "b IMAGE a", "b IMAGE c")
	wantAccepted(t, d.requestCancel("web", false))
	d.expectUses(t, move)
	d.expectUses(t, aKernel.Digest, "a IMAGE b", "a IMAGE c")
}

func TestOnlyTheTargetOfAnOfflineMoveMayReadTheDisks(t *testing.T) {
	spec := inlineSpec("{ }", 100)
	spec.GetNixos().Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Root{Root: &logv1.RootVolume{SizeMib: 16}}}}
	d := newKeyedCluster(t, spec)
	d.reportBuilt(d.VM("web"), "/nix/store/a")
	d.reportDisks("web")
	vm := d.must(t, &logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "web", To: "b", Offline: true}}})
	d.expectUses(t, access.MigrationObject(vm.Uid, vm.Migration.Id), "b DIRECTORY a")
	d.expectUses(t, access.MigrationObject(vm.Uid, vm.Migration.Id-1))
	d.expectUses(t, "/nix/store/a", "b BUILD a")
	wantAccepted(t, d.requestCancel("web", false))
	d.expectUses(t, access.MigrationObject(vm.Uid, vm.Migration.Id))
}

func TestHostMayCopyOnlyTheBuildsThatItRunsOrPrebuilds(t *testing.T) {
	for _, why := range []string{"prebuild", "placed", "fallback"} {
		t.Run(why, func(t *testing.T) {
			spec := inlineSpec("{ }", 100)
			if why == "prebuild" {
				spec.Prebuild = 1
			}
			d := newKeyedCluster(t, spec)
			d.requestCordon("c", true)
			d.reportBuilt(d.VM("web"), "/nix/store/a")
			if why == "fallback" {
				d.must(t, updateCmd("web", inlineSpec("{ a = 1; }", 100)))
			}
			if why != "prebuild" {
				d.expectUses(t, "/nix/store/a")
				d.fenceHost(d.NodeByName("a").Id, false)
			}
			d.expectUses(t, "/nix/store/a", "b BUILD a")
			d.expectUses(t, "/nix/store/b")
			d.expectUses(t, "")
		})
	}
}

func use(holder, target string, purpose logv1.Purpose, object string) access.Use {
	return access.Use{Holder: holder, Target: target, Purpose: purpose, Object: object}
}

func TestTicketsAreIssuedOnlyBetweenMembers(t *testing.T) {
	d, now := newKeyedCluster(t, replaceableImageSpec()), access.LeaderTime{Term: 3, Logged: 5e9}
	const exec, image = logv1.Purpose_PURPOSE_EXEC, logv1.Purpose_PURPOSE_IMAGE
	want := &logv1.Ticket{
		Holder:    &logv1.Node{Id: d.NodeByName("s").Id, Name: "s", Address: "s:1", Server: logv1.ServerState_SERVER_STATE_JOINING, Key: "s"},
		TargetKey: "a", Purpose: exec, Object: "x", Term: 3, Deadline: 65e9,
	}
	if got, err := d.IssueTicket(use("s", "a", exec, "x"), now); err != nil || !proto.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	d.must(t, evictCmd("a", false))
	for u, why := range map[access.Use]string{
		use("b", "c", image, "x"):            "no VM of b needs the image x at c",
		use("a", "s", image, aKernel.Digest): "not a member",
		use("s", "a", exec, "x"):             "not a member",
		use("s", "", exec, "x"):              "not a member",
		use("stranger", "b", exec, "x"):      "not a member",
	} {
		if got, err := d.IssueTicket(u, now); got != nil || err.GetCode() != denied || !strings.Contains(err.GetMessage(), why) {
			t.Errorf("%v: %v, %v", u, got, err)
		}
	}
}

func TestTicketIsValidForOneUseAndOneMinute(t *testing.T) {
	const build = logv1.Purpose_PURPOSE_BUILD
	ticket := &logv1.Ticket{Holder: &logv1.Node{Key: "a"}, TargetKey: "b", Purpose: build, Object: "x", Term: 3, Deadline: 100e9}
	for _, u := range []access.Use{
		use("c", "b", build, "x"), use("a", "c", build, "x"), use("b", "a", build, "x"), use("a", "b", build+1, "x"), use("a", "b", build, "y"),
	} {
		if err := access.CheckTicket(ticket, u, access.LeaderTime{Term: 3}); err.GetCode() != denied || err.Reason != "TicketForOtherUse" {
			t.Errorf("%v: %v", u, err)
		}
	}
	for now, valid := range map[access.LeaderTime]bool{
		{Term: 3, Logged: 100e9}: true, {Term: 3, Logged: 100e9 + 1}: false,
		{Term: 3, Logged: 30e9, Age: 70e9}: true, {Term: 3, Logged: 30e9, Age: 70e9 + 1}: false,
		{Term: 4}: false, {}: false, {Term: 1}: true, {Term: 2, Logged: 500e9, Age: 60e9}: true, {Term: 2, Age: 60e9 + 1}: false,
	} {
		err := access.CheckTicket(ticket, use("a", "b", build, "x"), now)
		if (err == nil) != valid || err != nil && (err.Code != denied || err.Reason != "TicketExpired") {
			t.Errorf("%+v: %v", now, err)
		}
	}
}

func TestEvictedHostKeepsItsVMsUntilTheFence(t *testing.T) {
	d := newKeyedCluster(t, replaceableImageSpec())
	id := d.NodeByName("a").Id
	wantRefused(t, d.removeAsLost("a", false), "responds")
	d.mustRefuse(t, evictCmd("a", true), "responds")
	d.must(t, evictCmd("a", false))
	if d.Member("a") != nil || d.VM("web").Placement.NodeId != id {
		t.Fatalf("%v, %v", d.Member("a"), d.VM("web").Placement)
	}
	if d.requestCordon("a-lost", false); placement.IsSchedulable(d.Node(id)) {
		t.Error("the evicted host gets new VMs")
	}
	if d.fenceHost(id, false); d.Node(id) != nil || d.VM("web").Placement.NodeId == id {
		t.Errorf("%v, %v", d.Node(id), d.VM("web").Placement)
	}
}

func TestLostNodeLosesItsLocalUsersAndTheirTokens(t *testing.T) {
	d := newKeyedCluster(t, replaceableImageSpec())
	create := func(by *logv1.Credential, name string) *logv1.Credential {
		return d.newToken(by, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: name, Role: logv1.Role_ROLE_ADMIN})
	}
	for _, name := range []string{"a", "b", d.invitedNode("aa", logv1.NodeRole_NODE_ROLE_HOST).Name} {
		d.must(t, &logv1.Command{Op: &logv1.Command_SetRole{SetRole: &logv1.SetRoleOp{Name: "local/" + name, Role: logv1.Role_ROLE_ADMIN}}})
		create(create(&logv1.Credential{Key: d.NodeByName(name).Key, LocalUser: "0"}, name), name+"-child")
	}
	create(&logv1.Credential{Key: "s"}, "s")
	d.newToken(&logv1.Credential{Key: "a", LocalUser: "7"}, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE})
	d.must(t, evictCmd("a", false))
	d.must(t, commandOf(&logv1.RemoveNodeOp{Name: "s", Lost: true})) // an eviction would revoke all tokens
	d.must(t, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "b"}}})
	var left []string
	for _, token := range d.Tokens() {
		left = append(left, token.Name)
	}
	for _, u := range d.Users() {
		left = append(left, u.Name)
	}
	if slices.Sort(left); !slices.Equal(left, []string{"aa", "aa-child", "b", "b-child", "local/aa", "local/n1"}) {
		t.Errorf("left: %q", left)
	}
}
