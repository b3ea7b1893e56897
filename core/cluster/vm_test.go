package cluster

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestCreateFillsInDefaults(t *testing.T) {
	s := newScene(t, "ant")
	spec := statelessSpec(fields{"Interfaces": []*blixardv1.Interface{defaultInterface(8080)}, "Vcpus": 0, "MemoryBytes": 0})
	spec.GetBoot().Disks[0].SizeBytes = 0
	for i, send := range []func(proto.Message) *logv1.Response{s.ignore, s.accept} {
		vm := send(&logv1.CreateVMOp{NamePrefix: "web-", Spec: spec, ValidateOnly: i == 0}).GetVm()
		wantFields(t, vm, fields{
			"Uid": fmt.Sprint("7-", s.index), "RunGeneration": 1, "CreateTime": s.wallTime(), "Revision": s.index, "SpecRevision": s.index,
			"WrittenSpec.Vcpus": 0,
		})
		wantFields(t, vm.Spec, fields{
			"Vcpus": 1, "MemoryBytes": 512 << 20, "StopGrace.Seconds": 20, "OnHostLoss": open, "OnUpdate": blixardv1.OnUpdate_ON_UPDATE_NEXT_START,
			"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS, "Interfaces.0.Ports.0.Protocol": blixardv1.Protocol_PROTOCOL_TCP,
		})
		wantEqual(t, vm.Spec.GetBoot().Disks[0].SizeMiB(), 1)
		wantEqual(t, strings.HasPrefix(vm.Name, "web-"), true)
	}
	own := fields{"StopGrace": blixardv1.Milliseconds(7), "OnUpdate": blixardv1.OnUpdate_ON_UPDATE_RESTART, "RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER}
	s.accept(&logv1.CreateVMOp{Name: "db", NamePrefix: "web-", Spec: statelessSpec(own)})
	s.wantVM("db", fields{"Spec": statelessSpec(own, fields{"Interfaces": nil})})
}

func TestCreateNeedsFreeNameAndThreeRenewalsInLease(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"Lease": blixardv1.Milliseconds(9000)}))
	s.refuse(createCmd("db", statelessSpec(fields{"Lease": blixardv1.Milliseconds(8999)})), codeInvalid, text.LeaseTooShort, 8999, 3000, 9000)
	wantProto(t, s.ignore(createCmd("", statelessSpec())).Error, vmspec.ValidateVM("", statelessSpec()))
	again := &logv1.CreateVMOp{Name: "web", Spec: statelessSpec()}
	s.refuse(again, codeExists, text.VMExists, "web")
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.refuse(again, codeExists, text.VMStillDeleting, "web", text.HostIsStoppingIt.With("ant"))
	s.suspect("ant", true)
	s.refuse(again, codeExists, text.VMStillDeleting, "web", text.DeletionWaitsForHost.With("ant"))
}

func TestRestartIsRefusedDuringDeletion(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.refuse(&logv1.PowerOp{Name: "web", Run: true, Restart: true}, codePrecondition, text.VMDeleting, "web")
}

func TestRestartWithoutRunIsRefused(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.refuseInvalid(&logv1.PowerOp{Name: "web", Restart: true}, "restart")
}

func TestDeleteWaitsForHost(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.accept(updateCmd("web", statefulSpec(fields{"Priority": 2})))
	op := &logv1.DeleteVMOp{Name: "web", Uid: s.VM("web").Uid}
	s.refuse(&logv1.DeleteVMOp{Name: "db"}, codeNotFound, text.VMNotFound, "db")
	s.refuse(edited(op, fields{"Uid": "7-1"}), codeNotFound, text.VMNotFound, "web")
	wantFields(t, s.accept(op).GetVm(), fields{"Deleting": true, "Run": false, "DeleteVolumes": false, "DeletedBy": "alice"})
	s.wantStatus("web", vmDeleting, "Deleting", text.DeletedByUser.With())
	wantProto(t, s.ignore(op).GetVm(), s.VM("web"))
	s.accept(edited(op, fields{"Volumes": true}))
	s.ignore(edited(op, fields{"Volumes": true}))
	s.refuse(&logv1.PowerOp{Name: "web", Run: true}, codePrecondition, text.VMDeleting, "web")
	s.observe("web", fields{"Phase": vmDeleting, "Reason": "Removing"})
	s.wantStatus("web", vmDeleting, "Removing", "")
	s.observe("web")
	s.observe("web", asRemoved, fields{"AssignmentRevision": s.VM("web").AssignmentRevision - 1})
	s.wantVM("web", fields{"DeleteVolumes": true, "Status.Phase": vmDeleting})

	s.observe("web", asRemoved)
	s.wantEvents(event{"VMReleased", "web", "ant", text.HostRemovedVM.With()}, event{"VMDeleted", "web", "", text.VMDeleted.With()})
	delta, _ := s.Since(s.index-1, true)
	wantFields(t, delta.Events[1], fields{"Principal": "alice", "VmUid": op.Uid})
	wantFields(t, delta.Removed[0], fields{"Kind": logv1.Kind_KIND_VM, "Uid": op.Uid, "Name": "web"})
	wantEqual(t, len(s.History("web")), 0)
}

func TestDeleteIsImmediateIfNothingCanRun(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"OnHostLoss": wait}))
	s.accept(updateCmd("web", statelessSpec(fields{"OnHostLoss": replace}))) // the host has not tightened the lease yet
	s.addVM("db", statelessSpec(onlyOn("cat")))
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.fence("ant", epochFenced)
	early := s.fork()
	early.accept(&logv1.DeleteVMOp{Name: "web"})
	early.wantSummary("web", "the VM is being deleted: "+text.DeletionWaitsForHost.With("ant"))
	s.fence("ant", epochFencedLong)
	wantFields(t, s.accept(&logv1.DeleteVMOp{Name: "web"}).GetVm(), fields{"Deleting": true, "Revision": s.index})
	s.wantEvent("VMReleased", "web", "ant", text.DeletedHostGone.With())
	wantEqual(t, cmp.Or(s.VM("web"), s.VM("db")), nil)
}

func TestPowerRequestsStopStartAndRestart(t *testing.T) {
	s := webScene(t, statelessSpec())
	stop := &logv1.PowerOp{Name: "web"}
	start := &logv1.PowerOp{Name: "web", Run: true}
	s.refuse(&logv1.PowerOp{Name: "db"}, codeNotFound, text.VMNotFound, "db")
	wantProto(t, s.ignore(start).GetVm(), s.VM("web"))
	s.accept(edited(start, fields{"Restart": true}))
	s.wantEvents(event{"VMRestartRequested", "web", "ant", text.VMRestartRequested.With()})
	mark := &logv1.RestartMark{Incarnation: s.VM("web").Placement.Incarnation.Index, Attempt: 4, Revision: s.index}
	s.accept(stop)
	s.wantEvents(event{"VMStopRequested", "web", "ant", text.VMStopRequested.With()})
	s.wantVM("web", fields{"RunGeneration": 2, "Status.Phase": vmRunning})
	s.observe("web", fields{"Phase": vmStopped})
	s.ignore(stop)
	s.accept(start)
	s.wantEvents(event{"VMStartRequested", "web", "ant", text.VMStartRequested.With()})
	s.wantStatus("web", vmPending, "StartAsked", text.StartRequested.With())
	s.wantVM("web", fields{"RunGeneration": 3, "RestartMark": mark, "Status.Attempt": 4})
}

func TestPowerClearsWhatItSupersedes(t *testing.T) {
	base := webScene(t, statelessSpec())
	base.editVM("web", fields{"Status.Phase": vmFailed, "Paused": true, "Restore.Name": "monday", "HostLoss.Node": "bee", "StartFailures": []*logv1.StartFailure{{Node: "bee"}}})
	for _, c := range []struct{ op, vm, want fields }{
		{nil, nil, fields{"Paused": false, "Restore": nil, "HostLoss.Node": "bee"}},
		{nil, fields{"Restore.Clone": true}, fields{"Restore.Name": "monday"}},
		{fields{"Run": true}, nil, fields{"Paused": true, "Restore.Name": "monday", "HostLoss": nil, "StartFailures": nil}},
		{fields{"Run": true}, fields{"Placement.Held": true}, fields{"Status.Phase": vmFailed}},
		{fields{"Run": true, "Restart": true}, nil, fields{"Paused": false, "Restore": nil, "HostLoss": nil}},
	} {
		s := base.fork()
		s.editVM("web", c.vm)
		s.accept(edited(&logv1.PowerOp{Name: "web"}, c.op))
		s.wantVM("web", c.want)
	}
}

func TestStoppedVMIsNotPlaced(t *testing.T) {
	s := newScene(t)
	s.addVM("web", statelessSpec())
	s.accept(&logv1.PowerOp{Name: "web"})
	s.wantStatus("web", vmStopped, "Stopped", text.StoppedBeforePlaced.With())
	s.addHost("ant")
	s.wantSummary("web", "the VM is stopped and has no host")
	s.accept(&logv1.PowerOp{Name: "web", Run: true})
	s.wantHost("web", "ant")
}
