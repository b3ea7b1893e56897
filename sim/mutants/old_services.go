package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// A taken-over VM is deleted while its host is cut off, and its user at once unblocks and starts the old service.
func unblockWhileHostIsCutOff(s *sim.Story) {
	host := s.Another(s.Leader())
	requireAnswer(s, &logv1.CreateVMOp{Name: "mail", Spec: client.FlakeWithImports(0, nil), TakeOver: &logv1.TakeOver{Node: host.NodeName}}, "")
	s.AwaitRunning("mail")
	s.Inject(fault.OldServiceStarts{For: time.Minute})

	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	requireAnswer(s, &logv1.DeleteVMOp{Name: "mail"}, "")
	s.Inject(fault.Unblock{Delay: time.Millisecond, For: time.Minute})
	s.Until("the old service runs again", 2*time.Minute, func() bool { return s.OldServices[0].IsRunning })
	s.Checkers.AwaitConvergence(atRest, "the deletion")
}
