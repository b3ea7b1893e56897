package storage

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSecondCopyIsAdvisedOnlyWithASecondHost(t *testing.T) {
	for name, c := range map[string]struct {
		other     *blixardv1.NodeStatus
		isAdvised bool
	}{
		"a second host": {&blixardv1.NodeStatus{Host: true}, true},
		"only a server": {&blixardv1.NodeStatus{Server: true}, false},
		"a lost host":   {&blixardv1.NodeStatus{Host: true, Phase: blixardv1.NodePhase_NODE_PHASE_LOST}, false},
	} {
		nodes := []*blixardv1.Node{{Status: &blixardv1.NodeStatus{Host: true}}, {Status: c.other}}
		if got := describeSingleCopy("pg", nodes); strings.Contains(got, "--copies 2") != c.isAdvised {
			t.Errorf("%s: %s", name, got)
		}
	}
}
