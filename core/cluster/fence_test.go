package cluster

import (
	"cmp"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestFenceNeedsTermEpochAndWindow(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"Lease": blixardv1.Milliseconds(40_000)}))
	s.ignore(s.fenceOf("ant", epochFencedLong))
	var since *timestamppb.Timestamp
	for _, to := range []logv1.EpochState{epochFenced, epochFencedLong} {
		op := s.fenceOf("ant", to)
		for _, wrong := range []fields{{"Term": 8}, {"Epoch": 1}, {"NodeId": FirstID}, {"WaitedNs": op.WaitedNs - 1}, {"Off": true}} {
			s.ignore(edited(op, wrong))
		}
		n := s.apply(op).GetNode()
		since = cmp.Or(since, timestamppb.New(time.Unix(0, s.wall-op.WaitedNs)))
		wantFields(t, n.Host, fields{"EpochState": to, "LivenessRevision": s.index, "SilentSince": since, "Off": false})
		s.wantEvent("HostFenced", "", "ant", text.HostFenced.With(2))
		s.ignore(op)
	}
	s.fence("ant", epochOff)
	s.wantEvents(event{"HostFenced", "", "ant", text.HostFencedOff.With(2)})
	s.wantNode("ant", fields{"Host.EpochState": epochOff, "Host.Off": false})
}

func TestWindowCoversLongestLeaseOfItsClass(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.addVM("slow", statelessSpec(onlyOn("ant"), fields{"Lease": blixardv1.Milliseconds(40_000)}))
	s.addVM("fast", statelessSpec(onlyOn("ant"), fields{"Lease": blixardv1.Milliseconds(10_000)}))
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LongLeaseMs: 90_000}})
	wantWindows := func(host string, short, long uint32) {
		t.Helper()
		wantEqual(t, s.FenceWindowOf(s.NodeByName(host), false), record.FenceWindow(s.Settings(), short))
		wantEqual(t, s.FenceWindowOf(s.NodeByName(host), true), record.FenceWindow(s.Settings(), long))
	}
	wantWindows("bee", 15_000, 90_000)
	wantWindows("ant", 40_000, 3_600_000)
	s.observe("web")
	wantWindows("ant", 40_000, 90_000)
	wantEqual(t, s.MinFenceWindow(false), record.FenceWindow(s.Settings(), 15_000))
}

func TestEachFenceReleasesOnlyWhatHasEnded(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("unleased", statelessSpec())
	s.addHost("bee")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.addVM("short", statelessSpec())
	for _, name := range []string{"long", "stopped", "deleted"} {
		s.addVM(name, statefulSpec())
	}
	s.accept(&logv1.PowerOp{Name: "stopped"})
	s.accept(&logv1.DeleteVMOp{Name: "deleted"})
	s.fence("ant", epochFenced)
	fenced := event{"HostFenced", "", "ant", text.HostFenced.With(2)}
	stays := text.HostLostVMStays.With(s.since("ant"))
	s.wantEvents(fenced, event{"VMHostLost", "unleased", "ant", stays}, event{"VMReleased", "short", "ant", text.HostLost.With("ant")}, event{"VMHostLost", "long", "ant", stays})
	s.wantStatus("long", vmUnreachable, "HostLost", text.HostLostMayRun.With("ant"))
	loss := &logv1.HostLoss{Node: "ant", Time: s.NodeByName("ant").Host.SilentSince}
	s.wantVM("long", fields{"HostLoss": loss})
	s.wantVM("short", fields{"HostLoss": loss, "Placement": nil})
	s.wantVM("deleted", fields{"Status.Phase": vmDeleting})

	s.accept(&logv1.ConfirmOffOp{Name: "ant"})
	s.fence("ant", epochFencedLong)
	s.wantEvents(fenced, event{"VMReleased", "deleted", "ant", text.HostLostDeleting.With("ant")}, event{"VMDeleted", "deleted", "", text.VMDeleted.With()})

	s.apply(s.fenceOf("ant", epochOff))
	s.wantHost("unleased", "")
	s.wantStatus("long", vmUnreachable, "HostLost", text.HostOffHasDisks.With("ant"))
}

func TestLostHostHasTheSnapshotOfItsVMs(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.addVM("db", statefulSpec(onlyOn("ant")))
	for _, name := range []string{"web", "db"} {
		s.editVM(name, fields{"Restore.Name": "monday", "Restore.NodeId": s.id("ant")})
	}
	s.addVM("twin", statelessSpec(onlyOn("ant")))
	s.editVM("twin", fields{"Restore.Name": "monday", "Restore.NodeId": s.id("ant"), "Restore.Clone": true, "Spec.Require": nil})
	s.fence("ant", epochFenced)
	s.wantVM("web", fields{"Restore": nil, "Placement.Node": "bee"})
	s.wantStatus("db", vmUnreachable, "HostLost", clauses(text.HostLostMayRun.With("ant"), text.SnapshotIsThereToo.With("monday")))
	s.wantStatus("twin", vmPending, "NoHostFits", text.SnapshotHostSilent.With("monday", "ant", s.since("ant")))
	s.loseHost("ant")
	s.fence("ant-lost", epochFencedLong)
	s.wantVM("db", fields{"Restore": nil})
}

func TestFinishedVMIsNotRepeatedAfterHostLoss(t *testing.T) {
	never := fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER}
	end := fields{"Phase": vmFailed, "Reason": "Exited", "Message": "code 3", "ExitCode": 3, "Finished": true}
	ended := fields{"Status.Phase": vmFailed, "Status.Reason": "Exited", "Status.Message": "code 3", "Status.ExitCode": 3, "Status.Attempt": 4}
	s := webScene(t, statelessSpec(never))
	s.observe("web", end)
	s.refuse(&logv1.MigrateVMOp{Name: "web", Offline: true}, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
		text.CannotMove, "web", "", text.IsStopped.With(), text.StartFirst.With("web"))
	s.fence("ant", epochFenced)
	s.wantVM("web", fields{"Placement": nil, "HostLoss": nil})
	s.wantVM("web", ended)
	for op, host := range map[proto.Message]string{
		&logv1.PowerOp{Name: "web", Run: true}:                "bee",
		&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec()}: "bee",
		&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE})}: "bee",
		&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(never, fields{"Priority": 7})}:                                               "",
	} {
		changed := s.fork()
		changed.accept(op)
		changed.wantHost("web", host)
	}

	s = webScene(t, statefulSpec(never))
	s.observe("web", end)
	s.fence("ant", epochFenced)
	s.bootHost("ant")
	s.wantVM("web", ended)
}
