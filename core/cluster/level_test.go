package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLevelRisesToLowestOfMembers(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.ignore(&logv1.LevelOp{NodeId: 99, Level: Level + 1})
	base.ignore(&logv1.LevelOp{NodeId: FirstID, Level: Level})
	base.apply(&logv1.LevelOp{NodeId: FirstID, Level: Level + 3})
	wantFields(t, base.apply(&logv1.LevelOp{NodeId: base.id("bee"), Level: Level + 2}).GetNode(), fields{"Level": Level + 2})
	base.wantEvents()
	for _, last := range []func(*scene){
		func(s *scene) { s.apply(&logv1.LevelOp{NodeId: s.id("ant"), Level: Level + 4}) },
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
		s.wantEvent("LevelRaised", "", "", text.LevelRaised.With(Level+2))
		s.apply(&logv1.LevelOp{NodeId: FirstID, Level: Level})
		s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{KillMs: 6000}})
		wantEqual(t, s.Settings().Level, Level+2)
	}
}
