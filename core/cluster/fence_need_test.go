package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// wantFenceAwaited asks for a host that has been silent since the last entry, and checks that the state stays as it is.
func (s *scene) wantFenceAwaited(host string, after int64, want bool) {
	s.t.Helper()
	before := s.Hash()
	got := s.IsFenceAwaited(s.node(host), s.Meta().LoggedTime+uint64(after), after)
	if got != want {
		s.t.Fatalf("after %d ns, the fence of %s is awaited: %v, want %v", after, host, got, want)
	}
	if s.Hash() != before {
		s.t.Fatal("the trial has changed the state")
	}
}

func TestFenceIsAwaitedOnlyIfItGetsSomethingDone(t *testing.T) {
	stop := func(s *scene) { s.accept(&logv1.PowerOp{Name: "web"}) }
	finish := func(s *scene) { s.observe("web", fields{"Phase": logv1.Phase_PHASE_FAILED, "Finished": true}) }
	cases := map[string]struct {
		spec   *blixardv1.VMSpec
		before func(*scene) // the silence of the host
		want   bool
	}{
		"the VM can start elsewhere": {spec: statelessSpec(), want: true},
		"no other host fits":         {spec: statelessSpec(onlyOn("ant"))},
		"the other host is silent":   {spec: statelessSpec(), before: func(s *scene) { s.suspect("bee", true) }},
		"the VM waits for its host":  {spec: statefulSpec()},
		"a user waits for the stop":  {spec: statelessSpec(onlyOn("ant")), before: stop, want: true},
		"a one-off may continue":     {spec: asOneOff(statelessSpec())},
		"a user stops a one-off":     {spec: asOneOff(statelessSpec()), before: stop, want: true},
		"a drain waits for a one-off": {spec: asOneOff(statelessSpec()), want: true, before: func(s *scene) {
			s.suspect("ant", true)
			s.accept(&logv1.DrainOp{Name: "ant"})
		}},
		"the VM has stopped": {spec: statelessSpec(), before: func(s *scene) {
			stop(s)
			s.observe("web", fields{"Phase": logv1.Phase_PHASE_STOPPED})
		}},
		"the VM is stopped between two attempts": {spec: statelessSpec(), want: true, before: func(s *scene) {
			s.observe("web", fields{"Phase": logv1.Phase_PHASE_FAILED})
			stop(s)
		}},
		"the VM has finished, and still has its resources": {spec: statelessSpec(), want: true, before: finish},
		"the VM has finished, and its host has confirmed the stop": {spec: statelessSpec(), before: func(s *scene) {
			finish(s)
			s.observe("web", fields{"Phase": logv1.Phase_PHASE_STOPPED})
		}},
		"a user waits for the deletion": {spec: statelessSpec(onlyOn("ant")), want: true, before: func(s *scene) {
			s.accept(&logv1.DeleteVMOp{Name: "web"})
		}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			s := webScene(t, c.spec)
			if c.before != nil {
				c.before(s)
			}
			s.suspect("ant", true)
			s.wantFenceAwaited("ant", 0, c.want)
		})
	}
}

func TestDeletionWithLongLeaseAwaitsFenceOnlyAfterTheLongWindow(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.suspect("ant", true)
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	window := s.FenceWindowOf(s.node("ant"), true)
	s.wantFenceAwaited("ant", window-1, false)
	s.wantFenceAwaited("ant", window, true)
}

// The host has not acknowledged the short lease that the VM gets with its first mirror.
func TestVMWithCopiesAndLongLeaseAwaitsFenceAfterTheLongWindow(t *testing.T) {
	s := copiesScene(t)
	s.editVM("db", fields{"Placement.Lease": logv1.LeaseClass_LEASE_CLASS_LONG})
	s.suspect("ant", true)
	window := s.FenceWindowOf(s.node("ant"), true)
	s.wantFenceAwaited("ant", window-1, false)
	s.wantFenceAwaited("ant", window, true)
}

func TestVolumeOfStoppedVMAwaitsFenceWhenAnotherVMNeedsIt(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	s.suspect("ant", true)
	s.wantFenceAwaited("ant", 0, false)

	spec := specWithDisks()
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
	spec.Copies = 2
	spec.OnHostLoss = 0
	s.addVM("next", spec)
	s.wantHost("next", "")
	s.wantFenceAwaited("ant", 0, true)
}

// Seed 6064032: the host of a stopped VM fell silent while the disks were moving.
func TestConfirmedStopAwaitsNoFenceWhateverThePhase(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_PENDING, "Reason": "Moving"})
	s.suspect("ant", true)
	s.wantFenceAwaited("ant", 0, false)
}

func TestReturnedHostCountsAfterTheGrace(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.suspect("ant", true)
	s.suspect("bee", true)
	s.suspect("bee", false)
	s.wantFenceAwaited("ant", ReturnGrace-1, false)
	s.wantFenceAwaited("ant", ReturnGrace, true)
}

func TestHostIsSparedAfterEachOutage(t *testing.T) {
	s := webScene(t, statelessSpec())
	for range 2 {
		s.apply(&logv1.SuspectOp{NodeId: s.id("ant"), Epoch: s.node("ant").Host.Epoch, Suspect: true, AfterOutage: true})
		s.wantFenceAwaited("ant", ReturnGrace-1, false)
		s.wantFenceAwaited("ant", ReturnGrace, true)
	}
}

func TestVMWithCopiesAwaitsFenceOnlyWithMirrorThatResponds(t *testing.T) {
	s := copiesScene(t)
	s.suspect("ant", true)
	s.wantFenceAwaited("ant", 0, true)
	s.suspect("bee", true)
	s.wantFenceAwaited("ant", 0, false)
}

func TestAbsentMirrorAwaitsFenceWhenItIsToBeReplaced(t *testing.T) {
	s := copiesScene(t)
	absence := int64(s.Settings().CopyAbsenceMs) * record.Millisecond
	s.suspect("bee", true)
	s.runHosts()
	s.wantFenceAwaited("bee", absence/2, false)
	s.wantFenceAwaited("bee", absence, true)

	s.suspect("cat", true)
	s.suspect("dog", true)
	s.wantFenceAwaited("bee", absence, false)
}

// A lost volume can't get a new copy, and its mirror on the silent host makes that host the choice for the other disks of the VM.
func TestMirrorOfLostVolumeAwaitsFenceWhenAnotherDiskLacksItsCopy(t *testing.T) {
	s := copiesScene(t)
	absence := int64(s.Settings().CopyAbsenceMs) * record.Millisecond
	s.suspect("bee", true)
	s.runHosts()
	s.loseWriter("data")

	root := proto.CloneOf(s.diskOf("db", "root"))
	root.Copies = nil
	s.known.tampered = true
	s.lastTx().putRecord(volumeKey(root.Name), root)

	s.wantFenceAwaited("bee", absence/2, false)
	s.wantFenceAwaited("bee", absence, true)
}

// Seed 2010098: the fence would send the other disk to a new host, and the mirror with it.
func TestMirrorKeepsItsTimeToReturnWhenAnotherDiskLacksItsCopy(t *testing.T) {
	s := copiesScene(t)
	absence := int64(s.Settings().CopyAbsenceMs) * record.Millisecond
	s.suspect("dog", true)
	s.runHosts()

	data := proto.CloneOf(s.Volume("data"))
	data.Copies[0].NodeId = s.node("dog").Id
	data.Copies[0].GetMirror().State = logv1.MirrorState_MIRROR_STATE_OUT_OF_SYNC
	root := proto.CloneOf(s.diskOf("db", "root"))
	root.Copies = nil
	s.known.tampered = true
	s.lastTx().putRecord(volumeKey(data.Name), data)
	s.lastTx().putRecord(volumeKey(root.Name), root)

	s.wantFenceAwaited("dog", absence/2, false)
	s.wantFenceAwaited("dog", absence, true)
}

// Seed 6117518: the fence would promote one disk on another host, and plan a copy of the other disk there.
func TestCopyWithoutSourceDoesNotAwaitFence(t *testing.T) {
	s := copiesScene(t)
	data := proto.CloneOf(s.Volume("data"))
	data.Copies[0].NodeId = s.node("dog").Id
	s.suspect("ant", true)
	s.suspect("bee", true)

	s.known.tampered = true
	s.lastTx().putRecord(volumeKey(data.Name), data)
	s.wantFenceAwaited("ant", 20*record.Second, false)
}

func TestAbsentWriterOfStoppedVMAwaitsFenceWhenItIsToBeReplaced(t *testing.T) {
	s := copiesScene(t)
	absence := int64(s.Settings().CopyAbsenceMs) * record.Millisecond
	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	s.suspect("ant", true)
	s.wantFenceAwaited("ant", absence/2, false)
	s.wantFenceAwaited("ant", absence, true)
}

// Seed 6024888: another host could just take a copy, and the leader tried the fence before its next RepairCopiesOp.
func TestCopyThatIsDueAnywayDoesNotAwaitFence(t *testing.T) {
	s := copiesScene(t)
	absence := int64(s.Settings().CopyAbsenceMs) * record.Millisecond
	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	s.suspect("ant", true)

	s.known.tampered = true
	for _, volume := range []*logv1.ClusterVolume{s.Volume("data"), s.diskOf("db", "root")} {
		volume = proto.CloneOf(volume)
		volume.Spec.CopyCount = 3
		s.lastTx().putRecord(volumeKey(volume.Name), volume)
	}
	s.wantFenceAwaited("ant", 0, false)

	// The third copy needs no fence, but the replacement of the writer still does.
	s.apply(s.DueRepairs(s.Meta().LoggedTime))
	wantEqual(t, len(s.Volume("data").Copies), 2)
	s.wantFenceAwaited("ant", 0, false)
	s.wantFenceAwaited("ant", absence, true)
}

// The silent host has only a mirror of the VM's volume, and the leader tries the fence before its next PlaceOp.
func TestVMThatGetsHostAnywayDoesNotAwaitFence(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.observe("db", fields{"Removed": true})
	s.suspect("bee", true)
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})

	spec := specWithDisks()
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
	spec.Copies = 2
	spec.OnHostLoss = 0
	s.addVM("next", spec)
	s.wantHost("next", "")

	s.editNode("ant", fields{"Cordoned": false})
	s.wantFenceAwaited("bee", 0, false)

	s.apply(&logv1.PlaceOp{})
	s.wantHost("next", "ant")
}

func TestWindowOfCompleteShutdownIgnoresLeasesOfVMs(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.changeFacts("ant", fields{"Restarting": true})
	wantEqual(t, s.FenceWindowOf(s.node("ant"), false), record.FenceWindow(s.Settings(), record.RestartLeaseMs))

	s.editNode("ant", fields{"Host.Shutdown": &logv1.Shutdown{Index: 1, Complete: true}})
	wantEqual(t, s.FenceWindowOf(s.node("ant"), false), s.MinFenceWindow(false))
}

func TestLargeClusterGetsTheCautiousLease(t *testing.T) {
	s := newScene(t, "ant")
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: record.DefaultLeaseMs, RenewMs: 800}})
	s.hostCount = record.MaxHostsOfDefaultLease
	s.lastTx().slowRenewalsIfLarge()
	wantEqual(t, s.Settings().LeaseMs, record.DefaultLeaseMs)

	s.Apply(s.index+1, s.Meta().AppliedTerm, commandOf(&logv1.AddNodeOp{Name: "last", Address: "last:1", Host: true, MaxClusterVersion: MaxClusterVersion}))
	wantEqual(t, s.Settings().LeaseMs, record.CautiousLeaseMs)
	wantEqual(t, s.Settings().RenewMs, 3_000)
}
