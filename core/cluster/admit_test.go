package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

var asStopped = fields{"Phase": vmStopped}

func startOp(vm string) *logv1.PowerOp { return &logv1.PowerOp{Name: vm, Run: true} }

func (s *scene) stopVM(name string) {
	s.t.Helper()
	s.accept(&logv1.PowerOp{Name: name})
	s.observe(name, asStopped)
}

// finishVM reports that a VM has exited with code 3, and then that its host has the request to stop.
func (s *scene) finishVM(name string) {
	s.observe(name, fields{"Phase": vmFailed, "Reason": "Exited", "ExitCode": 3, "Finished": true})
	s.observe(name, asStopped)
}

func (s *scene) wantReserved(host string, vcpus, memoryMiB int) {
	s.t.Helper()
	s.wantNode(host, fields{"Host.Allocated.Vcpus": vcpus, "Host.Allocated.MemoryMib": memoryMiB})
}

// fillHost runs a VM on ant that leaves 192 MiB of memory.
func (s *scene) fillHost() {
	s.runVM("big", statelessSpec(onlyOn("ant"), fields{"MemoryBytes": 8000 << 20}))
}

func (s *scene) refuseOnFullHost(op proto.Message) {
	s.t.Helper()
	why := text.HostMemory.With(192, 300, "") + ", " + text.UsedBy.With(text.UsesMiB.With("big", 8000))
	s.refuse(op, codePrecondition, text.StartDoesNotFit, "ant", "web", why)
}

var neverRestart = fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER}

func TestVMIsDeallocatedOnlyAfterItsHostConfirmsTheStop(t *testing.T) {
	s := webScene(t, forwardingSpec(8080))
	s.addVM("rival", edited(forwardingSpec(8080), onlyOn("ant"), fields{"Priority": 1}))
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", asStopped, fields{"AssignmentRevision": s.index - 1})
	s.observe("web", fields{"Phase": vmStopping})
	s.wantReserved("ant", 3, 300)
	s.wantHost("rival", "")

	s.observe("web", asStopped)
	s.wantHost("web", "ant")
	s.wantHost("rival", "ant")
	s.wantReserved("ant", 3, 300)
	s.refuse(startOp("web"), codePrecondition, text.StartDoesNotFit, "ant", "web", text.HostPortTaken.With("8080/tcp", "rival"))

	s.stopVM("rival")
	s.wantReserved("ant", 0, 0)
	s.accept(startOp("web"))
	s.wantReserved("ant", 3, 300)
	s.wantVM("web", fields{"Placement.Ports.0.Port": 8080})
}

func TestFinishedVMIsDeallocatedAndKeepsItsStatus(t *testing.T) {
	s := webScene(t, statelessSpec(neverRestart))
	s.observe("web", fields{"Phase": vmFailed, "Reason": "Exited", "ExitCode": 3, "Finished": true})
	wantEqual(t, s.assigned("ant", "web").Run, false)
	s.observe("web") // a restarted daemon has forgotten the exit, and lacks the request yet
	s.wantReserved("ant", 3, 300)
	s.observe("web", asStopped)
	s.wantReserved("ant", 0, 0)
	s.wantVM("web", fields{"Status.Phase": vmFailed, "Status.Reason": "Exited", "Status.ExitCode": 3})
}

func TestVMThatRestartsKeepsItsReservation(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.observe("web", fields{"Phase": vmFailed, "Reason": "Exited", "ExitCode": 3})
	s.wantReserved("ant", 3, 300)
	s.observe("web", fields{"Phase": vmStarting})
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.observe("web", asStopped)
	s.wantVM("web", fields{"Placement.Held": true})
	s.wantReserved("ant", 3, 300)
}

func TestEachStartIsAdmitted(t *testing.T) {
	s := webScene(t, statelessSpec(neverRestart))
	s.finishVM("web")
	s.fillHost()
	for _, op := range []proto.Message{startOp("web"), &logv1.PowerOp{Name: "web", Run: true, Restart: true}, updateCmd("web", statelessSpec())} {
		s.refuseOnFullHost(op)
		roomy := s.fork()
		roomy.stopVM("big")
		roomy.accept(op)
		roomy.wantReserved("ant", 3, 300)
		wantEqual(t, roomy.assigned("ant", "web").Run, true)
	}
	s.accept(updateCmd("web", statelessSpec(neverRestart, fields{"MemoryBytes": 100 << 20})))
	s.wantReserved("ant", 3, 8000)
	s.accept(startOp("web"))
	s.wantReserved("ant", 6, 8100)
}

func TestSnapshotRestoreIsAdmitted(t *testing.T) {
	s := equippedScene(t)
	s.keepsWrittenSpecs = false
	s.runVM("web", statelessSpec())
	s.takeSnapshot("snap", "web")
	s.stopVM("web")
	s.fillHost()
	s.refuseOnFullHost(&logv1.RestoreSnapshotOp{Name: "snap"})
	s.stopVM("big")
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})
	s.wantReserved("ant", 3, 300)
}

func TestClusterRestoreStartsNoFinishedVM(t *testing.T) {
	s := webScene(t, statelessSpec(neverRestart))
	s.finishVM("web")
	s.fillHost()
	s.apply(&logv1.RestoreOp{Node: &logv1.AddNodeOp{Name: "new", Address: "new:1", Server: true, MaxClusterVersion: MaxClusterVersion}})
	s.rejoin("ant")
	s.rejoin("bee")
	s.confirmOld()
	s.wantHost("web", "")
}

func TestStoppedVMReleasesPublishedPortsAndKeepsItsAddress(t *testing.T) {
	s := webScene(t, publishedSpec(tcpPort(8080)))
	const field = "spec.interfaces[0].ports[0]"
	address := s.VM("web").Attachments[0].Address
	s.accept(&logv1.CreateVMOp{Name: "idle", Spec: publishedSpec(tcpPort(8080)), Stopped: true})
	s.refuseField(startOp("idle"), codePrecondition, field, text.PortIsPublished, "8080/tcp", "web")
	s.stopVM("web")
	wantList(t, s.tableSince(s.index - 1).Endpoints[0].Interfaces[0].Ports)
	s.accept(startOp("idle"))
	s.refuseField(startOp("web"), codePrecondition, field, text.PortIsPublished, "8080/tcp", "idle")
	s.stopVM("idle")
	s.accept(startOp("web"))
	s.wantVM("web", fields{"Attachments.0.Address": address})
}

func TestVolumeOfStoppedVMCanBeUsedButNotDeletedOrMoved(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(volumeOp("store", 30, "ant"))
	s.runVM("db", specWithVolumes("store"))
	s.stopVM("db")
	s.runVM("job", specWithVolumes("store"))
	s.refuse(startOp("db"), codePrecondition, text.VolumeWritten, text.TheVM.With("job"), "store")
	if e, _ := s.Explain("db", 0); !strings.HasSuffix(e.Summary, "a start would be refused now: the VM job uses the volume store") {
		t.Error(e.Summary)
	}
	s.refuse(&logv1.MigrateVMOp{Name: "job"}, codePrecondition, text.CannotMove,
		"job", " live", text.VolumeShared.With(text.TheVM.With("db"), "store"), text.DetachFirst.With("db", "store"))

	s.accept(&logv1.DeleteVMOp{Name: "job", Volumes: true})
	s.observe("job", asRemoved)
	s.refuse(&logv1.DeleteVolumeOp{Name: "store"}, codePrecondition, text.VolumeInUse, text.TheVM.With("db"), "store")
	s.accept(startOp("db"))
}

func TestVolumeReservesAFractionOfItsSize(t *testing.T) {
	s := newScene(t, "ant")
	s.accept(settingsOp(fields{"DiskOvercommitMilli": 10_000}))
	s.request(volumeOp("store", 200_000, "ant"))
	s.wantNode("ant", fields{"Host.Allocated.DiskMib": 20_000})
	s.accept(settingsOp(fields{"DiskOvercommitMilli": 1000})) // only for later volumes
	s.accept(&logv1.GrowVolumeOp{Name: "store", SizeMib: 300_001})
	s.wantNode("ant", fields{"Host.Allocated.DiskMib": 30_001})
	s.refuse(&logv1.GrowVolumeOp{Name: "store", SizeMib: 600_000}, codePrecondition, text.NotEnoughDisk, "ant", 19_999, 29_999)
}

func TestStoppedContainerReservesNoDiskSpace(t *testing.T) {
	s := containerScene(t)
	s.keepsWrittenSpecs = false
	spec := containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 2000 << 20})
	s.runVM("app", spec)
	s.stopVM("app")
	s.wantNode("ant", fields{"Host.Allocated.DiskMib": 0})
	s.setFreeDisk("ant", 202)
	s.refuse(startOp("app"), codePrecondition, text.StartDoesNotFit, "ant", "app", text.HostDisk.With(202, 203, ""))
	s.accept(updateCmd("app", edited(spec, fields{"MemoryBytes": 400 << 20})))
	s.setFreeDisk("ant", 203)
	s.accept(startOp("app"))
	s.wantNode("ant", fields{"Host.Allocated.DiskMib": 203})
}

func TestUpdateStartsFinishedVMOnlyWithANewPolicy(t *testing.T) {
	onFailure := fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE, "MaxRestarts": 2}
	s := webScene(t, statelessSpec(onFailure))
	s.finishVM("web")
	s.fillHost()
	s.accept(updateCmd("web", statelessSpec(onFailure, fields{"Vcpus": 1})))
	s.refuseOnFullHost(updateCmd("web", statelessSpec(onFailure, fields{"MaxRestarts": 3})))
}

func TestExplainNamesWhatKeepsAVMFromStarting(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.stopVM("web")
	s.fillHost()
	s.addVM("new", statelessSpec(onlyOn("ant")))
	for _, vm := range []string{"web", "new"} {
		e, _ := s.Explain(vm, 0)
		wantValues(t, e.Verdicts[0].Reasons, "has 192 MiB of free memory, and 300 MiB are needed", "its reservations include big (8000 MiB)")
	}
}
