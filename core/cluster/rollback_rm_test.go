package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestRollbackDoesNotDeleteAStoppedVM(t *testing.T) {
	once := fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER}
	s := webScene(t, statelessSpec(once, fields{"DeleteAfterEnd": true}))
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(once)})
	s.fork().accept(&logv1.RollbackVMOp{Name: "web"})
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", fields{"Phase": vmStopped})

	s.request(commandOf(&logv1.RollbackVMOp{Name: "web"}))
	s.observe("web", fields{"Phase": vmStopped})
	s.wantVM("web", fields{"Deleting": false})
}
