package cluster

import (
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const nextVersion = MaxClusterVersion + 1

func raiseOp() *logv1.SetSettingsOp { return settingsOp(fields{"ClusterVersion": nextVersion}) }

// supportVersion records that the program of a node supports a cluster version.
func (s *scene) supportVersion(node string, version uint32) {
	s.apply(&logv1.MaxClusterVersionOp{NodeId: s.id(node), MaxClusterVersion: version})
}

// upgradedExceptAnt returns a cluster in which only ant, the host of the VM web, lacks the next version.
func upgradedExceptAnt(t *testing.T) *scene {
	s := webScene(t, statefulSpec())
	s.supportVersion("server", nextVersion)
	s.supportVersion("bee", nextVersion)
	return s
}

func TestReportOfClusterVersionWithoutNewsIsIgnored(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.ignore(&logv1.MaxClusterVersionOp{NodeId: 99, MaxClusterVersion: nextVersion})
	s.ignore(&logv1.MaxClusterVersionOp{NodeId: FirstID, MaxClusterVersion: MaxClusterVersion})
}

func TestUpgradeOfAllMembersKeepsTheClusterVersion(t *testing.T) {
	s := upgradedExceptAnt(t)
	s.supportVersion("ant", nextVersion)
	wantEqual(t, s.Settings().ClusterVersion, MaxClusterVersion)
}

func TestOlderMemberPreventsANewClusterVersion(t *testing.T) {
	for name, prepare := range map[string]func(*scene){
		"a host that was never upgraded": func(*scene) {},
		"a host that has gone back": func(s *scene) {
			s.supportVersion("ant", nextVersion)
			s.supportVersion("ant", MaxClusterVersion)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := upgradedExceptAnt(t)
			prepare(s)
			s.refuse(raiseOp(), codePrecondition, text.ClusterVersionUnsupported, nextVersion, "ant", MaxClusterVersion)
		})
	}
}

// Such a server still installs entries.
func TestLostServerPreventsANewClusterVersionWhileItIsInTheConfiguration(t *testing.T) {
	s := upgradedExceptAnt(t)
	s.editNode("ant", fields{"Server": serverVoter})
	s.loseHost("ant")
	s.refuse(raiseOp(), codePrecondition, text.ClusterVersionUnsupported, nextVersion, "ant-lost", MaxClusterVersion)

	s.configure([]string{"server"})
	s.accept(raiseOp())
}

func TestClusterVersionRisesOnRequestOnceNoMemberIsOlder(t *testing.T) {
	for name, prepare := range map[string]func(*scene){
		"the last host is upgraded": func(s *scene) { s.supportVersion("ant", nextVersion) },
		"the last host is lost":     func(s *scene) { s.loseHost("ant") },
		"the last host is removed": func(s *scene) {
			s.accept(&logv1.DeleteVMOp{Name: "web"})
			s.observe("web", asRemoved)
			s.accept(&logv1.RemoveNodeOp{Name: "ant"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := upgradedExceptAnt(t)
			prepare(s)
			s.accept(raiseOp())
			s.wantEvent("ClusterVersionRaised", "", "", text.ClusterVersionRaised.With(nextVersion))
			wantEqual(t, s.Settings().ClusterVersion, nextVersion)
			wantEqual(t, s.tableSince(s.index-1).GetConfig().GetPublicSources(), true) // the hosts get a new table
		})
	}
}

func TestClusterVersionNeverFalls(t *testing.T) {
	s := upgradedExceptAnt(t)
	s.supportVersion("ant", nextVersion)
	s.accept(raiseOp())

	s.supportVersion("ant", MaxClusterVersion)
	s.accept(settingsOp(fields{"KillMs": 6000}))
	s.refuse(settingsOp(fields{"ClusterVersion": MaxClusterVersion}), codeInvalid, text.SettingsInvalid, text.ClusterVersionNeverFalls.With(nextVersion))
	wantEqual(t, s.Settings().ClusterVersion, nextVersion)
}

// withNewField adds a field that only a newer release has.
func withNewField[M proto.Message](m M) M {
	const unusedNumber = 9000
	m.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, unusedNumber, protowire.VarintType), 1))
	return m
}

func TestRequestOfNewerReleaseIsRefused(t *testing.T) {
	for name, request := range map[string]proto.Message{
		"a new operation":           withNewField(&logv1.Command{}),
		"a new field of a request":  withNewField(&logv1.DeleteVMOp{Name: "web"}),
		"a new field inside a spec": &logv1.CreateVMOp{Name: "db", Spec: withNewField(statelessSpec())},
	} {
		t.Run(name, func(t *testing.T) {
			webScene(t, statelessSpec()).refuse(request, codePrecondition, text.RequestOfNewerRelease)
		})
	}
}

// A server compares the cluster version only after it has loaded or installed the records.
func TestVMWithSourceOfNewerReleaseCanBeLoaded(t *testing.T) {
	s := webScene(t, statelessSpec())
	vm := clone(s.VM("web"))
	vm.Spec = withNewField(&blixardv1.VMSpec{})

	loaded, err := Load(func(yield func(key, value []byte) bool) {
		s.Records(func(key string, value []byte) {
			if key == vmKey("web") {
				value = logv1.Encode(vm)
			}
			yield([]byte(key), value)
		})
	})
	if err != nil || loaded.VM("web") == nil {
		t.Fatalf("got the error %v, want a state with the VM", err)
	}
}

// sceneAtFirstVersion returns a cluster from the first release whose members are all upgraded.
func sceneAtFirstVersion(t *testing.T) *scene {
	s := webScene(t, statelessSpec())
	s.meta.Settings = edited(s.meta.Settings, fields{"ClusterVersion": 1})
	return s
}

func TestNewerFieldWaitsForItsClusterVersion(t *testing.T) {
	s := sceneAtFirstVersion(t)
	oneOff := edited(statelessSpec(), fields{"OneOff": true, "RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER})
	create := &logv1.CreateVMOp{Name: "job", Spec: oneOff}

	s.refuse(create, codePrecondition, text.FieldNeedsClusterVersion, "one_off", 2, 1)
	s.refuse(edited(create, fields{"ValidateOnly": true}), codePrecondition, text.FieldNeedsClusterVersion, "one_off", 2, 1)
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: statelessSpec()})
	wantEqual(t, s.Settings().ClusterVersion, 1)

	s.accept(settingsOp(fields{"ClusterVersion": 2}))
	s.accept(create)
}

// Release 0.1.0 shows only the stored sentences of a template that it lacks.
func TestRefusalKeepsItsSentencesAtTheFirstVersion(t *testing.T) {
	s := sceneAtFirstVersion(t)
	cmd := commandOf(&logv1.DeleteVMOp{Name: "none"})
	answer := s.request(cmd)

	stored := getRecord[*logv1.DedupeRecord](s.State, dedupeKey(cmd))
	wantProto(t, stored.Response.Error, answer.Error)
}
