package alert

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestUnfinishedUpgradeNamesTheRepairsThatWait(t *testing.T) {
	state := cluster.New()
	apply := func(cmd *logv1.Command) *logv1.Response {
		t.Helper()
		resp := state.Apply(state.Revision()+1, 1, cmd)
		if resp.GetError() != nil {
			t.Fatal(resp.Error)
		}
		return resp
	}
	upgrade := func(name string) {
		op := &logv1.MaxClusterVersionOp{NodeId: state.NodeByName(name).Id, MaxClusterVersion: cluster.MaxClusterVersion}
		apply(&logv1.Command{Op: &logv1.Command_MaxClusterVersion{MaxClusterVersion: op}})
	}

	settings := record.DefaultSettings()
	settings.ClusterVersion = 1
	founder := &logv1.AddNodeOp{Name: "n1", Address: "n1:1", Key: "n1", Server: true, MaxClusterVersion: 1}
	apply(&logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{ClusterId: "c", Generation: 1, Settings: settings, Node: founder}}})
	apply(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "n2:1", Key: "n2", Host: true, MaxClusterVersion: 1}}})

	upgrade("n1")
	if alerts := ofUpgrade(state); len(alerts) != 0 {
		t.Errorf("while n2 has the old release: %v", alerts)
	}

	upgrade("n2")
	alerts := ofUpgrade(state)
	if len(alerts) != 1 || !strings.Contains(alerts[0].Message, "compose run") || !strings.Contains(alerts[0].Advice, "--cluster-version 2") {
		t.Errorf("after the upgrade of all nodes: %v", alerts)
	}

	raise := &logv1.SetSettingsOp{Settings: &logv1.Settings{ClusterVersion: cluster.MaxClusterVersion}}
	apply(&logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: raise}})
	if alerts := ofUpgrade(state); len(alerts) != 0 {
		t.Errorf("after the version has risen: %v", alerts)
	}
}
