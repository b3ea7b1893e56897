package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestStatusCopiesObservation(t *testing.T) {
	s := webScene(t, statelessSpec())
	all := fields{
		"Phase": vmPaused, "Reason": "Odd", "Message": "message", "Attempt": 5, "ExitCode": 6, "Failures": 2, "SpecGeneration": 8, "BuiltGeneration": 9,
		"BuildMessage": "build", "Health": logv1.HealthState_HEALTH_STATE_UNKNOWN, "HealthMessage": "health",
		"BootedMemoryMib": 310, "MemoryMib": 290, "MemoryMessage": "memory", "FromTemplate": true, "AssignmentRevision": 50,
	}
	revision := s.VM("web").AssignmentRevision
	s.observe("web", all)
	s.wantVM("web", fields{"AssignmentRevision": revision, "Status": edited(&logv1.VMStatus{Sequence: 22, ChangeTime: s.wallTime()}, all)})
	s.wantEvents()
}

func TestOutdatedReportsAreIgnored(t *testing.T) {
	s := webScene(t, statefulSpec())
	vm := s.VM("web")
	op := s.reportOf("ant", observationOf(vm, vmFailed))
	for _, wrong := range []fields{
		{"NodeId": FirstID}, {"Epoch": 1}, {"BootId": "twin"}, {"NodeId": s.id("bee"), "Epoch": 3, "BootId": "boot-bee"},
		{"Observations.0.Sequence": vm.Status.Sequence}, {"Observations.0.Uid": "7-1"}, {"Observations.0.Removed": true},
		{"Observations.0.Incarnation.Index": 5}, {"Observations.0.Incarnation.Generation": 6},
	} {
		s := s.fork()
		s.apply(edited(op, wrong))
		wantProto(t, s.VM("web"), vm)
	}
	s.apply(edited(s.reportOf("ant", observationOf(vm, vmFailed), observationOf(vm, vmPaused)), fields{"Observations.0.Sequence": 1}))
	s.wantVM("web", fields{"Status.Phase": vmPaused})
	s.fence("ant", epochFenced)
	s.ignore(s.reportOf("ant", observationOf(vm, vmFailed)))
}

func TestOldSizeIsFreedWhenNewSpecRuns(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", statelessSpec(fields{"MemoryBytes": 8000 << 20}))
	s.addVM("db", statelessSpec())
	s.accept(updateCmd("web", statelessSpec()))
	s.observe("web", fields{"SpecGeneration": 1})
	s.wantHost("db", "")
	s.observe("web")
	s.wantHost("db", "ant")
}

func TestOldVolumeIsHeldWhileOldSpecMayRun(t *testing.T) {
	s := newScene(t, "ant")
	s.request(volumeOp("store", 30, "ant"))
	s.runVM("web", specWithVolumes("store"))
	s.accept(restartWith("web", imageSpec()))
	down := fields{"SpecGeneration": 1, "Phase": vmStopped}
	s.observe("web", down)
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", down, fields{"AssignmentRevision": s.index - 1})
	s.observe("web", down, fields{"Phase": vmStopping})
	s.wantVM("web", fields{"Volumes.0.Volume": "store"})
	lost := s.fork()
	lost.fence("ant", epochOff)
	lost.wantVM("web", fields{"Volumes": nil})
	s.observe("web", down)
	s.wantVM("web", fields{"Volumes": nil})
}

func TestDeleteAfterEndCancelsMigration(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"DeleteAfterEnd": true, "RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER}))
	stopping := s.fork()
	stopping.accept(&logv1.PowerOp{Name: "web"})
	stopping.observe("web", fields{"Phase": vmStopping})
	stopping.wantVM("web", fields{"Deleting": false})

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.observe("web", fields{"Phase": vmStopped, "Message": "exited", "Finished": true})
	s.wantStatus("web", vmDeleting, "Deleting", text.DeletedAfterEnd.With("exited"))
	s.observe("web", fields{"Phase": vmStopped})
	s.wantVM("web", fields{"Run": false, "Migration.Message": text.WasStopped.With(), "AssignmentRevision": s.index - 1})
}
