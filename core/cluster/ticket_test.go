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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// keyedScene returns the server s and the hosts a, b and c, whose keys are their names. The VM web runs on a.
func keyedScene(t *testing.T, spec *blixardv1.VMSpec) *scene {
	s := singleNodeScene(t)
	for _, digest := range []string{aKernel.Digest, lock1} {
		s.accept(&logv1.AnnounceArtifactOp{Digest: digest, Size: 1, NodeId: 1})
	}
	for _, name := range []string{"s", "a", "b", "c"} {
		s.accept(&logv1.AddNodeOp{Name: name, Key: name, Address: name + ":1", Server: name == "s", Host: name != "s", MaxClusterVersion: MaxClusterVersion})
		facts := defaultFacts()
		facts.Nix = true
		s.apply(&logv1.HostBootOp{NodeId: s.NodeByName(name).Id, BootId: "b", Facts: facts})
		if name == "a" {
			s.accept(createCmd("web", spec))
			s.observe("web", withoutBuild)
		}
	}
	return s
}

func replaceableImageSpec() *blixardv1.VMSpec {
	spec := imageSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	return spec
}

// wantUses compares all allowed uses of an object between two hosts, each as "HOLDER PURPOSE TARGET".
func (s *scene) wantUses(object string, want ...string) {
	s.t.Helper()
	var got []string
	for _, holder := range []string{"a", "b", "c"} {
		for _, target := range []string{"a", "b", "c"} {
			for p := range logv1.Purpose(len(logv1.Purpose_name) + 1) {
				if holder != target && s.AllowedUse(use(holder, target, p, object)) == nil {
					got = append(got, fmt.Sprint(holder, " ", strings.TrimPrefix(p.String(), "PURPOSE_"), " ", target))
				}
			}
		}
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("%q: %q, want %q", object, got, want)
	}
}

func evictCmd(name string, off bool) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: name, Lost: true, Evict: true, Off: off}}}
}

func TestHostMayReadOnlyTheImagesOfItsVMs(t *testing.T) {
	s := keyedScene(t, replaceableImageSpec())
	s.wantUses(aKernel.Digest, "a IMAGE b", "a IMAGE c")
	for _, object := range []string{"", lock1, s.VM("web").Uid, access.MigrationObject(s.VM("web").Uid, 0)} {
		s.wantUses(object)
	}
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.wantUses(aKernel.Digest)
}

func TestOnlyTheSourceOfALiveMoveMaySend(t *testing.T) {
	s := keyedScene(t, replaceableImageSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "b"})
	vm := s.VM("web")
	move := fmt.Sprint(vm.Uid, "/", vm.Migration.Id)
	s.wantUses(move, "a MIGRATION b")
	s.wantUses(access.MigrationObject(vm.Uid, vm.Migration.Id+1))
	s.wantUses(access.MigrationObject("other", vm.Migration.Id))
	s.wantUses(aKernel.Digest, "a IMAGE b", "a IMAGE c", "b IMAGE a", "b IMAGE c")
	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.wantUses(move)
	s.wantUses(aKernel.Digest, "a IMAGE b", "a IMAGE c")
}

func TestOnlyTheTargetOfAnOfflineMoveMayReadTheDisks(t *testing.T) {
	spec := inlineSpec("{ }", 100)
	spec.GetNixos().Disks = []*blixardv1.NixosDisk{{MountPoint: "/", SizeBytes: 16 << 20}}
	s := keyedScene(t, spec)
	s.reportBuilt(s.VM("web"), "/nix/store/a")
	s.observe("web", withoutBuild)
	vm := s.accept(&logv1.MigrateVMOp{Name: "web", To: "b", Offline: true}).GetVm()
	s.wantUses(access.MigrationObject(vm.Uid, vm.Migration.Id), "b DIRECTORY a")
	s.wantUses(access.MigrationObject(vm.Uid, vm.Migration.Id-1))
	s.wantUses("/nix/store/a", "b BUILD a")
	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.wantUses(access.MigrationObject(vm.Uid, vm.Migration.Id))
}

func TestHostMayCopyOnlyTheBuildsThatItKeeps(t *testing.T) {
	s := keyedScene(t, inlineSpec("{ }", 100))
	s.reportBuilt(s.VM("web"), "/nix/store/a")
	s.wantUses("/nix/store/a", "b BUILD a")

	// An earlier generation counts too, until the standby has it.
	s.accept(updateCmd("web", inlineSpec("{ a = 1; }", 100)))
	s.wantUses("/nix/store/a", "b BUILD a")
	s.reportRoots("b")
	s.wantUses("/nix/store/a")
	s.wantUses("/nix/store/b")
	s.wantUses("")
}

func use(holder, target string, purpose logv1.Purpose, object string) access.TicketUse {
	return access.TicketUse{Holder: holder, Target: target, Purpose: purpose, Object: object}
}

func TestTicketsAreIssuedOnlyBetweenMembers(t *testing.T) {
	s := keyedScene(t, replaceableImageSpec())
	now := access.LeaderTime{Term: 3, Logged: 5e9}
	const (
		exec  = logv1.Purpose_PURPOSE_EXEC
		image = logv1.Purpose_PURPOSE_IMAGE
	)
	want := &logv1.Ticket{
		Holder:    &logv1.Node{Id: s.NodeByName("s").Id, Name: "s", Address: "s:1", Server: logv1.ServerState_SERVER_STATE_JOINING, Key: "s"},
		TargetKey: "a", Purpose: exec, Object: "x", Term: 3, Deadline: 65e9,
	}
	if got, err := s.IssueTicket(use("s", "a", exec, "x"), now); err != nil || !proto.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	s.accept(evictCmd("a", false))
	for u, why := range map[access.TicketUse]string{
		use("b", "c", image, "x"):            "no VM of b needs the image x at c",
		use("a", "s", image, aKernel.Digest): "not a member",
		use("s", "a", exec, "x"):             "not a member",
		use("s", "", exec, "x"):              "not a member",
		use("stranger", "b", exec, "x"):      "not a member",
	} {
		if got, err := s.IssueTicket(u, now); got != nil || err.GetCode() != denied || !strings.Contains(err.GetMessage(), why) {
			t.Errorf("%v: %v, %v", u, got, err)
		}
	}
}

// buildTicket lets a copy the build x from b. The leader of term 3 has issued it, valid until 100 s.
func buildTicket() *logv1.Ticket {
	return &logv1.Ticket{Holder: &logv1.Node{Key: "a"}, TargetKey: "b", Purpose: logv1.Purpose_PURPOSE_BUILD, Object: "x", Term: 3, Deadline: 100e9}
}

func TestTicketPermitsOnlyWhatItNames(t *testing.T) {
	const build = logv1.Purpose_PURPOSE_BUILD
	for _, c := range []struct {
		name string
		use  access.TicketUse
	}{
		{"another holder is denied", use("c", "b", build, "x")},
		{"another target is denied", use("a", "c", build, "x")},
		{"the opposite direction is denied", use("b", "a", build, "x")},
		{"another purpose is denied", use("a", "b", build+1, "x")},
		{"another object is denied", use("a", "b", build, "y")},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := access.CheckTicket(buildTicket(), c.use, access.LeaderTime{Term: 3})
			wantErrorReason(t, err, "TicketForOtherUse")
			wantThat(t, "the code", err.GetCode(), denied)
		})
	}
}

// The target judges a ticket by its last reading of a leader's time, and by the age of that reading.
func TestTicketExpiresByTheTimeOfItsLeader(t *testing.T) {
	type reading = access.LeaderTime
	for _, c := range []struct {
		name      string
		now       reading
		wantValid bool
	}{
		{"a ticket is valid at its deadline", reading{Term: 3, Logged: 100e9}, true},
		{"a ticket expires after its deadline", reading{Term: 3, Logged: 100e9 + 1}, false},
		{"a ticket is valid while the reading and its age reach the deadline", reading{Term: 3, Logged: 30e9, Age: 70e9}, true},
		{"a ticket expires when the reading and its age pass the deadline", reading{Term: 3, Logged: 30e9, Age: 70e9 + 1}, false},
		{"a ticket expires with a reading from a later leader", reading{Term: 4}, false},
		{"a ticket is invalid without any reading", reading{}, false},
		{"a ticket is valid with a fresh reading from an earlier leader", reading{Term: 1}, true},
		{"a reading from an earlier leader serves for a minute whatever its time", reading{Term: 2, Logged: 500e9, Age: 60e9}, true},
		{"a reading from an earlier leader is useless after a minute", reading{Term: 2, Age: 60e9 + 1}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := access.CheckTicket(buildTicket(), use("a", "b", logv1.Purpose_PURPOSE_BUILD, "x"), c.now)
			if c.wantValid {
				wantErrorReason(t, err, "")
				return
			}
			wantErrorReason(t, err, "TicketExpired")
			wantThat(t, "the code", err.GetCode(), denied)
		})
	}
}

func TestEvictedHostKeepsItsVMsUntilTheFence(t *testing.T) {
	s := keyedScene(t, replaceableImageSpec())
	id := s.NodeByName("a").Id
	s.refuseWith(&logv1.RemoveNodeOp{Name: "a", Lost: true}, "responds")
	s.refuseWith(evictCmd("a", true), "responds")
	s.accept(evictCmd("a", false))
	if s.Member("a") != nil || s.VM("web").Placement.NodeId != id {
		t.Fatalf("%v, %v", s.Member("a"), s.VM("web").Placement)
	}
	s.request(&logv1.CordonOp{Name: "a-lost", Cordoned: false})
	if placement.IsSchedulable(s.Node(id)) {
		t.Error("the evicted host gets new VMs")
	}
	s.fence("a", epochFenced)
	if s.Node(id) != nil || s.VM("web").Placement.NodeId == id {
		t.Errorf("%v, %v", s.Node(id), s.VM("web").Placement)
	}
}

func TestLostNodeLosesItsLocalUsersAndTheirTokens(t *testing.T) {
	s := keyedScene(t, replaceableImageSpec())
	create := func(by *logv1.Credential, name string) *logv1.Credential {
		return s.newToken(by, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: name, Role: logv1.Role_ROLE_ADMIN})
	}
	for _, name := range []string{"a", "b", s.invitedNode("aa", logv1.NodeRole_NODE_ROLE_HOST).Name} {
		s.accept(&logv1.SetRoleOp{Name: "local/" + name, Role: logv1.Role_ROLE_ADMIN})
		create(create(&logv1.Credential{Key: s.NodeByName(name).Key, LocalUser: "0"}, name), name+"-child")
	}
	create(&logv1.Credential{Key: "s"}, "s")
	s.newToken(&logv1.Credential{Key: "a", LocalUser: "7"}, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE})
	s.accept(evictCmd("a", false))
	s.accept(&logv1.RemoveNodeOp{Name: "s", Lost: true}) // an eviction would revoke all tokens
	s.accept(&logv1.RemoveNodeOp{Name: "b"})
	var left []string
	for _, token := range s.Tokens() {
		left = append(left, token.Name)
	}
	for _, u := range s.Users() {
		left = append(left, u.Name)
	}
	slices.Sort(left)
	if !slices.Equal(left, []string{"aa", "aa-child", "b", "b-child", "local/aa", "local/n1"}) {
		t.Errorf("left: %q", left)
	}
}
