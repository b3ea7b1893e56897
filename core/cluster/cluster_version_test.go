package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestClusterVersionRisesToLowestOfMembers(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.ignore(&logv1.MaxClusterVersionOp{NodeId: 99, MaxClusterVersion: MaxClusterVersion + 1})
	base.ignore(&logv1.MaxClusterVersionOp{NodeId: FirstID, MaxClusterVersion: MaxClusterVersion})
	base.apply(&logv1.MaxClusterVersionOp{NodeId: FirstID, MaxClusterVersion: MaxClusterVersion + 3})
	wantFields(t, base.apply(&logv1.MaxClusterVersionOp{NodeId: base.id("bee"), MaxClusterVersion: MaxClusterVersion + 2}).GetNode(), fields{"MaxClusterVersion": MaxClusterVersion + 2})
	base.wantEvents()
	for _, last := range []func(*scene){
		func(s *scene) {
			s.apply(&logv1.MaxClusterVersionOp{NodeId: s.id("ant"), MaxClusterVersion: MaxClusterVersion + 4})
		},
		func(s *scene) { s.loseHost("ant") },
		func(s *scene) {
			s.accept(&logv1.DeleteVMOp{Name: "web"})
			s.observe("web", asRemoved)
			s.accept(&logv1.RemoveNodeOp{Name: "ant"})
		},
		func(s *scene) { // a lost server applies entries as long as it is in the configuration
			s.editNode("ant", fields{"Server": serverVoter})
			s.loseHost("ant")
			s.configure([]string{"server"})
			s.wantNode("ant-lost", fields{"Server": nil, "Host.Instances": 1})
		},
	} {
		s := base.fork()
		last(s)
		s.wantEvent("ClusterVersionRaised", "", "", text.ClusterVersionRaised.With(MaxClusterVersion+2))
		s.apply(&logv1.MaxClusterVersionOp{NodeId: FirstID, MaxClusterVersion: MaxClusterVersion})
		s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{KillMs: 6000}})
		wantEqual(t, s.Settings().ClusterVersion, MaxClusterVersion+2)
	}
}
