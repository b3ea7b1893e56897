package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

func TestPauseIsRequestedOnce(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.addVM("db", statelessSpec(onlyOn("cat")))
	s.refuse(pauseCmd("none", true), codeNotFound, text.VMNotFound, "none")
	for _, c := range []struct{ vm, host string }{{"db", ""}, {"web", "ant"}} {
		s.accept(pauseCmd(c.vm, true))
		s.wantEvents(event{"VMPauseRequested", c.vm, c.host, text.VMPauseRequested.With()})
		s.wantVM(c.vm, fields{"Paused": true})
		wantProto(t, s.ignore(pauseCmd(c.vm, true)).GetVm(), s.VM(c.vm))
		wantFields(t, s.accept(pauseCmd(c.vm, false)).GetVm(), fields{"Paused": false})
		s.wantEvents(event{"VMResumeRequested", c.vm, c.host, text.VMResumeRequested.With()})
	}
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.refuse(pauseCmd("web", true), codePrecondition, text.VMMoving, "web")
	s.accept(&logv1.PowerOp{Name: "web"})
	s.refuse(pauseCmd("web", true), codePrecondition, text.VMStopped, "web", "pause")
	s.refuse(pauseCmd("web", false), codePrecondition, text.VMStopped, "web", "resume")
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.refuse(pauseCmd("web", true), codePrecondition, text.VMDeleting, "web")
}

// bootOnly is a change of facts after which QEMU has no capability except booting an image.
var bootOnly = fields{"Hypervisors.1.Capabilities": []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE}}

func TestPauseNeedsCapableHypervisor(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.runVM("system", edited(systemSpec(), onlyOn("ant")))
	s.accept(pauseCmd("web", true))
	s.changeFacts("ant", bootOnly)
	s.accept(pauseCmd("web", false))
	s.refuse(pauseCmd("web", true), codePrecondition, text.CannotPause, "web", text.HostHypervisorLacks.With("QEMU", "ant", hypervisor.Name(logv1.Capability_CAPABILITY_PAUSE)))
	s.accept(pauseCmd("system", true))

	const (
		balloon = logv1.Capability_CAPABILITY_BALLOON
		process = blixardv1.Hypervisor_HYPERVISOR_PROCESS
	)
	for _, c := range []fields{{"Runner.Hypervisor": process}, {"Runner": nil, "Placement.Hypervisor": process}, {"Runner": nil, "Placement": nil, "Spec.Hypervisor": process}} {
		wantEqual(t, s.whyUnsupported(edited(s.VM("system"), c), balloon), hypervisor.Get(process).Why(balloon))
	}
}

func TestPauseIsSentToTheHost(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(pauseCmd("web", true))
	wantFields(t, s.wantAssigned("web"), fields{"Paused": true})
}

func TestPauseLastsUntilResumeStopOrRestart(t *testing.T) {
	for _, c := range []struct {
		name      string
		op        proto.Message
		wantEvent string
	}{
		{"a resume ends the pause", pauseCmd("web", false), "VMResumeRequested"},
		{"a stop ends the pause", &logv1.PowerOp{Name: "web"}, "VMStopRequested"},
		{"a restart ends the pause", &logv1.PowerOp{Name: "web", Run: true, Restart: true}, "VMRestartRequested"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := webScene(t, statelessSpec())
			s.accept(pauseCmd("web", true))
			paused := s.index

			s.accept(c.op)
			s.wantVM("web", fields{"Paused": false})
			wantFields(t, s.wantAssigned("web"), fields{"Paused": false})

			events := s.eventsAfter(paused)
			if len(events) != 1 {
				t.Fatalf("got the events %v, want one %s", events, c.wantEvent)
			}
			wantFields(t, events[0], fields{"Type": c.wantEvent, "Vm": "web", "Node": "ant"})
		})
	}
}

func TestRepeatedStopAddsNoEvent(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(&logv1.PowerOp{Name: "web"})
	s.accept(&logv1.PowerOp{Name: "web"})
	s.wantEventCount("VMStopRequested", 1)
}

func TestExplainNamesTheCommandThatEndsAPause(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(pauseCmd("web", true))
	wantWords(t, s.explanation("web").Summary, "the VM is paused until 'blixard vm resume web'")
}

func TestResumeOfAStoppedVMAdvisesAStart(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(&logv1.PowerOp{Name: "web"})
	wantFields(t, s.ignore(pauseCmd("web", false)), fields{
		"Error.Message": "the VM web is stopped, so there is nothing to resume", "Error.Advice": "'blixard vm start web' starts it",
	})
}

func TestProcessVMIsPausedOnlyIfItsHostSupportsIt(t *testing.T) {
	s := webScene(t, processSpec())
	s.fork().accept(pauseCmd("web", true))

	s.changeFacts("ant", fields{"Hypervisors.0.Capabilities": []logv1.Capability{logv1.Capability_CAPABILITY_PROGRAM}})
	s.refuseWith(pauseCmd("web", true), "the VM web can't be paused: the process on its host ant does not support pause")
}
