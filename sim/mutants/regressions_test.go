package mutants

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/lan"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/vmm/testtier"
)

// These stories have no planted bug. Each one leads the cluster into a rare situation, in which all
// checks must hold.
func TestRegressionStories(t *testing.T) {
	testtier.SkipUnlessSlow(t)

	tests := []struct {
		name   string
		story  func(*sim.Story)
		config sim.Config
	}{
		{name: "failAtClose", story: failAtClose, config: twoHosts},
		{name: "shrinkBeforeOpening", story: shrinkBeforeOpening, config: twoHosts},
		{name: "shrinkBeforeDrop", story: shrinkBeforeDrop, config: twoHosts},
		{name: "loseAttachedVolume", story: loseAttachedVolume, config: twoHosts},
		{name: "loseAttachedVolumeOfTiedVM", story: loseAttachedVolumeOfTiedVM, config: twoHosts},
		{name: "isolateSuccessor", story: isolateSuccessor},
		{name: "handAddressOver", story: handAddressOver},
		{name: "addPrinter", story: addPrinter},
		{name: "restartAtOnceThenReboot", story: restartAtOnceThenReboot, config: deafVMs},
		{name: "rebootWithLongGrace", story: rebootWithLongGrace, config: deafVMs},
		{name: "cancelWhileIsolated", story: cancelWhileIsolated},
		{name: "cancelBeforeReportArrives", story: cancelBeforeReportArrives},
		{name: "distantLeader", story: distantLeader},
		{name: "oldLeaderReads", story: oldLeaderReads},
		{name: "singleServerRestarts", story: singleServerRestarts, config: sim.Config{Servers: 1}},
		{name: "unknownLeader", story: unknownLeader, config: aSpareServer},
		{name: "stalledHost", story: stalledHost},
		{name: "failingCommandCheck", story: failingCommandCheck},
		{name: "cordonedHosts", story: cordonedHosts},
		{name: "requiredLabels", story: requiredLabels},
		{name: "pausedCrashes", story: pausedCrashes, config: quickConvergence},
		{name: "stopDuringFallbackBuild", story: stopDuringFallbackBuild},
		{name: "loseHostOfFinishedVM", story: loseHostOfFinishedVM},
		{name: "nixMigration", story: nixMigration},
		{name: "rebootsOnce", story: rebootsOnce, config: sim.Config{ConvergenceTimeout: storyTimeout}},
		{name: "crashAfterTemplateStart", story: crashAfterTemplateStart, config: sim.Config{ConvergenceTimeout: storyTimeout}},
		{name: "resizeMemory", story: resizeMemory, config: quickConvergence},
		{name: "replacementJoinsFirst", story: replacementJoinsFirst, config: oneSpare},
		{name: "deleteUnstartedClone", story: deleteUnstartedClone, config: twoHosts},
		{name: "wipeUnderSuspendedGuest", story: wipeUnderSuspendedGuest, config: twoHosts},
		{name: "replaceKeysBeforeJoin", story: replaceKeysBeforeJoin, config: twoHosts},
		{name: "failOverAtFirstWrite", story: failOverAtFirstWrite, config: twoHosts},
		{name: "blockHolders", story: blockHolders},
		{name: "drainTwoReplicas", story: drainTwoReplicas},
		{name: "machinesShutDownInTurn", story: machinesShutDownInTurn, config: oneMoreHost},
		{name: "onlyServerRestarts", story: onlyServerRestarts, config: oneServer},
		{name: "secondServerRestarts", story: secondServerRestarts, config: oneMoreHost},
		{name: "rollsBack", story: rollsBack},
		{name: "programLosesHost", story: programLosesHost},
		{name: "diskReturns", story: diskReturns},
		{name: "addDiskThenLoseHost", story: addDiskThenLoseHost},
		{name: "grantAfterPause", story: grantAfterPause, config: oneServerLongLease},
		{name: "clonedWhileCutOff", story: clonedWhileCutOff, config: sim.Config{Servers: 3, Hosts: 1, Spares: 4}},
		{name: "lostReturns", story: lostReturns, config: oneMoreHost},
		{name: "emptiestIsFull", story: emptiestIsFull, config: sim.Config{Servers: 3}},
		{name: "shrinkDisk", story: shrinkDisk},
		{name: "listImageOfFlake", story: listImageOfFlake},
		{name: "loseHostDuringBuild", story: loseHostDuringBuild, config: twoNixHosts},
		{name: "loseStoreOfStandby", story: loseStoreOfStandby, config: twoNixHosts},
		{name: "revertWithVolume", story: revertWithVolume},
		{name: "takeOverCopies", story: takeOverCopies},
		{name: "offlineTargetLosesPower", story: offlineTargetLosesPower},
		{name: "cutSingleMachine", story: cutSingleMachine, config: cautious(sim.Config{Servers: 1})},
		{name: "rebootWithoutQuorum", story: rebootWithoutQuorum},
		{name: "deafGuestsShutDown", story: deafGuestsShutDown, config: oneMoreHost},
		{name: "replaceCopyDuringAdd", story: replaceCopyDuringAdd, config: twoHosts},
		{name: "missWholeSession", story: missWholeSession, config: twoHosts},
		{name: "catchUpBesideReader", story: catchUpBesideReader, config: twoHosts},
		{name: "moveVolumeOfStoppedReader", story: moveVolumeOfStoppedReader, config: twoHosts},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			result := sim.RunStory(test.config, test.story)
			if failure := result.Failure; failure != nil {
				t.Fatalf("%s: %s\n%s", failure.Promise, failure.Text, strings.Join(failure.Last, "\n"))
			}
		})
	}
}

// A guest that ignores its power button has a grace period that is longer than its lease.
func rebootWithLongGrace(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.StopGrace = blixardv1.Milliseconds(60_000)
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Reboot{Node: host.Number(), For: time.Second})
	s.Wait(50 * time.Second)
	if len(host.Guests) == 0 {
		s.Fail(grace, "the guest has ended within 50 s")
	}
	s.Until("it is off", time.Minute, func() bool { return !host.On })
}

// A complete shutdown is cancelled while its host has a lease, but can't reach the cluster.
func cancelWhileIsolated(s *sim.Story) {
	host := s.Another(s.Leader())
	createOn(s, host, "a", sim.WaitVM())
	host.BeginShutdown()
	s.Until("it has shut down", time.Minute, host.HasShutDown)
	s.Inject(fault.Isolate{Node: host.Number(), For: 5 * time.Second})
	host.CancelShutdown()
	s.Wait(time.Second)
	s.AwaitRunning("a")
}

// The heartbeats of a shutdown arrive after it was cancelled and the VM has started again.
func cancelBeforeReportArrives(s *sim.Story) {
	host := s.Another(s.Leader())
	createOn(s, host, "a", sim.WaitVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: 5 * time.Second})
	host.BeginShutdown()
	s.Wait(5 * time.Second)
	delayOutgoing(s, host, 5*time.Second)
	s.Wait(2 * time.Second)
	host.CancelShutdown()
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// A guest that ignores its power button is restarted without a grace period. Later its host is rebooted.
func restartAtOnceThenReboot(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.WaitVM())
	s.AwaitRunning("a")
	s.Do(client.NewOperation(&logv1.PowerOp{Name: "a", Run: true, Restart: true, StopGraceMs: new(uint32(0))}))
	s.Wait(10 * time.Second)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Reboot{Node: host.Number(), For: time.Second})
	s.Until("it is off", 2*time.Minute, func() bool { return !host.On })
}

// Each round trip to the leader takes longer than the leader waits before it repeats a round (scripts/torture, seed 910105).
func distantLeader(s *sim.Story) {
	host := s.Another(s.Leader())
	createOn(s, host, "a", sim.ReplaceVM())
	s.Wait(10 * time.Second)
	guest := host.Guests[0]

	s.Inject(fault.Lag{Node: s.Leader().Number(), By: 700 * time.Millisecond, For: time.Minute})
	s.Wait(30 * time.Second)
	if guest.Suspended || guest.Suspensions > 0 {
		s.Fail(storyContinues, "%s was suspended, although all messages arrive", guest.Instance)
	}
	s.MustDo(client.Get, "a", nil)
	s.Heal()
	s.CheckEnd()
}

// A leader is paused and partitioned while a new one accepts writes. The old leader then resumes,
// with queued reads.
func oldLeaderReads(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	old := s.Leader()
	s.Inject(fault.Isolate{Node: old.Number(), For: 42 * time.Second})
	s.Inject(fault.Pause{Node: old.Number(), For: 30 * time.Second}) // a request may first try the old leader
	goesOn := s.Elapsed() + 30*time.Second
	s.Until("another leader", 6*time.Second, func() bool { l := s.Leader(); return l != nil && l != old })
	s.MustDo(client.Delete, "a", nil)
	s.MustDo(client.Create, "b", sim.ReplaceVM())
	s.Wait(goesOn - s.Elapsed() - 2*time.Second) // earlier reads would time out before the resume
	for range 8 {
		s.Submit(client.Get, "a", nil)
		s.Submit(client.Get, "b", nil)
	}
	s.Wait(30 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A single server acknowledges a write, crashes, and gets a read right after its restart.
func singleServerRestarts(s *sim.Story) {
	alone := s.Machines[0]
	for i := range 10 {
		s.MustDo(client.Create, fmt.Sprintf("vm%d", i), sim.ReplaceVM())
		s.Inject(fault.Crash{Node: 1, After: 100 * time.Millisecond})
		s.Inject(fault.DiskSlow{Node: 1, Times: 50, For: time.Second})
		s.Until("it is back", 10*time.Second, func() bool { return alone.Applied() != 0 })
		s.Submit(client.Get, fmt.Sprintf("vm%d", i), nil)
		s.Wait(5 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

var aSpareServer = sim.Config{Spares: 2, Settings: &logv1.Settings{LongLeaseMs: 20_000}}

// While a server is off, a new one joins and becomes leader. On its return, the server reaches only
// that unknown leader.
func unknownLeader(s *sim.Story) {
	s.Inject(fault.PowerLoss{Node: 1, For: 40 * time.Second})
	s.Inject(fault.Join{Node: 5})
	stranger := s.Machines[4]
	leads := func() bool { l := s.Leader(); return l != nil && l.Number() != 1 }
	s.Until("it votes", 2*time.Minute, func() bool {
		return leads() && s.View().NodeByName("n5").GetServer() == logv1.ServerState_SERVER_STATE_VOTER
	})
	for range 30 {
		if s.Leader() == stranger {
			break
		}
		s.Inject(fault.Crash{Node: s.Leader().Number(), After: 500 * time.Millisecond})
		s.Wait(time.Second)
		s.Until("another leader", time.Minute, leads)
	}
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	back := s.Machines[0]
	cutLink(s, back, s.Machines[1], time.Minute)
	cutLink(s, back, s.Machines[2], time.Minute)
	s.Until("it is back", time.Minute, func() bool { return back.Applied() != 0 })
	s.Wait(10 * time.Second)
	if back.Applied() < s.View().NodeByName("n5").Id {
		s.Fail(atRest, "n1 has not caught up with the leader %s", s.Leader().Name)
	}
	s.Heal()
	s.CheckEnd()
}

var oneSpare = sim.Config{Spares: 1, Settings: &logv1.Settings{LongLeaseMs: 20_000}}

// A replacement joins while a voter is lost, and votes only after the removal of that voter.
func replacementJoinsFirst(s *sim.Story) {
	spare := s.Machines[3]
	s.Inject(fault.Substitute{Node: 3, Remove: 1, For: time.Minute})
	s.Wait(50 * time.Second)
	if !spare.Server || !spare.IsMember || hasVote(s, spare) {
		s.Fail(atRest, "%s has not joined as a server without a vote", spare.Name)
	}
	s.Wait(time.Minute)
	if !hasVote(s, spare) {
		s.Fail(atRest, "%s has not replaced the removed voter", spare.Name)
	}
	s.Heal()
	s.CheckEnd()
}

// The mirror fails to store its label when the VM stops. No later write shows that it works.
func failAtClose(s *sim.Story) {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.Wait(10 * time.Second)
	s.ArmFailpoint(c.mirror, "CopyFails")
	s.MustDo(client.Stop, "a", nil)
	s.Wait(time.Minute)
	c.finish()
}

// The writer's file shrinks while its replication session waits for a slow mirror (seed 1712134).
func shrinkBeforeOpening(s *sim.Story) {
	shrinkDuringStart(s, func(c copiedVM) { c.fileOn(c.mirror).Delay = 1500 * time.Millisecond })
}

// The same happens while the mirror is silent. A Drop would give up the only good copy.
func shrinkBeforeDrop(s *sim.Story) { shrinkDuringStart(s, copiedVM.cutStreams) }

func shrinkDuringStart(s *sim.Story, delayMirror func(copiedVM)) {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.MustDo(client.Stop, "a", nil)
	s.Wait(10 * time.Second)

	delayMirror(c)
	writer := c.fileOn(c.writer)
	lastSession := writer.Label.Session
	s.MustDo(client.Start, "a", nil)
	s.Until("the next session", time.Minute, func() bool { return !proto.Equal(writer.Label.Session, lastSession) })
	s.Wait(time.Second)
	for _, disk := range mirrors.Disks(s.World) {
		if disk.Machine() == c.writer {
			disk.Shrink(0)
		}
	}

	s.Until("the mirror is the writer", time.Minute, func() bool { return c.volume().NodeId == c.mirror.ID })
	c.fileOn(c.mirror).Delay = 0
	c.finish()
}

// An update adds a volume with two copies to a running VM. The writer's file disappears before the next start, when
// the VM's own disk has no second copy yet. The VM ends, and starts again with both disks on one host.
func loseAttachedVolume(s *sim.Story) {
	attachAndLoseVolume(s, sim.VolumeVM())
	copiedVM{Story: s}.finish()
}

// The same happens to a VM that a share ties to its host, so the volume must be copied back.
func loseAttachedVolumeOfTiedVM(s *sim.Story) {
	spec := sim.VolumeVM()
	spec.Shares = []*blixardv1.Share{{Tag: "data", Source: "/srv/2"}}

	before, after := attachAndLoseVolume(s, spec)
	if after != before {
		s.Fail(storyContinues, "a has left its share on %s, and runs on %s", before.Name, after.Name)
	}
	copiedVM{Story: s}.finish()
}

// attachAndLoseVolume returns the hosts of the VM before the loss, and after all its disks have two copies again.
func attachAndLoseVolume(s *sim.Story, spec *blixardv1.VMSpec) (before, after *world.Machine) {
	withoutVolume := proto.CloneOf(spec)
	withoutVolume.Volumes = nil
	s.UploadImage()
	s.MustDo(client.Create, "a", withoutVolume)
	_, before = s.AwaitRunning("a")

	s.Do(client.NewOperation(&logv1.CreateVolumeOp{Name: client.VolumeNames[0], Spec: &logv1.VolumeSpec{SizeMib: 1024, CopyCount: 2}}))
	s.MustDo(client.Update, "a", spec)
	attached := func() *logv1.ClusterVolume { return s.Newest.Volumes[client.VolumeNames[0]] }
	s.Until("the mirror is in sync", time.Minute, func() bool { return len(copies.InSyncHosts(attached())) == 2 })
	s.Wait(10 * time.Second)

	before.DestroyVolume(attached().Uid)
	before.Daemon.RetryReconcile()
	s.Until("the mirror is the writer", time.Minute, func() bool { return attached().NodeId != before.ID })
	s.Until("the VM runs with the volume", time.Minute, func() bool {
		status := s.Newest.VMs["a"].Status
		return status.Phase == logv1.Phase_PHASE_RUNNING && status.SpecGeneration == 2
	})
	_, after = s.AwaitRunning("a")

	for _, hold := range s.Newest.VMs["a"].Volumes {
		s.Until(hold.Volume+" has its writer beside the VM, and a mirror", time.Minute, func() bool {
			volume := s.Newest.Volumes[hold.Volume]
			return volume.NodeId == after.ID && len(copies.InSyncHosts(volume)) == 2
		})
	}
	return before, after
}

// The first holder has yielded, and can't reach its successor for a while. So it takes the address again without a
// lease, and announces it.
func isolateSuccessor(s *sim.Story) {
	first := addAddress(s)
	s.Inject(fault.Pause{Node: first.Number(), For: time.Hour})
	s.Until("the holder yields", time.Minute, func() bool { return !first.Floating.Holds(floatingAddress) })
	second := holderOtherThan(s, first)
	for _, link := range []world.Link{{From: first.Index, To: second.Index}, {From: second.Index, To: first.Index}} {
		s.Net.Cut[link]++
	}
	s.Until("the first holder takes the address again", time.Minute, func() bool { return first.Floating.Holds(floatingAddress) })
	clear(s.Net.Cut)
	s.Heal()
	s.CheckEnd()
}

// The holder is drained. Later the leader has the address, and shuts down.
func handAddressOver(s *sim.Story) {
	handsOver := func(from *world.Machine) *world.Machine {
		if !s.RunUntil(time.Second, func() bool { return holderOtherThan(s, from) != nil && !from.Floating.Holds(floatingAddress) }) {
			s.Wait(0)
			s.Fail(addressHandedOver, "%s has not passed the address on", from.Name)
		}
		return holderOtherThan(s, from)
	}
	drain := func(m *world.Machine) {
		s.Do(&client.Operation{Verb: client.Drain, Name: m.Name, Drain: &logv1.DrainOp{Name: m.Name}})
	}
	first := addAddress(s)
	drain(first)
	handsOver(first)
	s.MustDo(client.Uncordon, first.Name, nil)

	leader := s.Leader()
	others := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m == leader || !m.IsMember })
	for _, m := range others {
		drain(m)
	}
	for _, m := range others {
		s.MustDo(client.Uncordon, m.Name, nil)
	}
	next := others[0] // of equal hosts, the first gets the address
	lease := next.Floating.LeaseDeadline
	s.Until("the next holder has just had a Grant", time.Minute, func() bool { return next.Floating.LeaseDeadline != lease })
	leader.BeginShutdown()
	handsOver(leader)
}

// The address of a printer is added.
func addPrinter(s *sim.Story) {
	mustAdd(s, lan.PrinterAddress)
	s.Wait(time.Minute)
	s.CheckEnd()
}

// The command of a health check fails. The VM must be shown as unhealthy, and continue.
func failingCommandCheck(s *sim.Story) {
	s.UploadImage()
	spec := sim.ImageVM()
	spec.Health = probedVM().Health
	spec.Health.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"/check"}}}
	s.MustDo(client.Create, "a", spec)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestSick{Node: host.Number()})
	s.Until("a is unhealthy", 20*time.Second, func() bool { return healthOf(s, "a") == logv1.HealthState_HEALTH_STATE_UNHEALTHY })
	s.Wait(time.Minute)
}

// A daemon is paused repeatedly, for less than its lease. The VM must not be restarted.
func stalledHost(s *sim.Story) {
	s.MustDo(client.Create, "a", probedVM())
	_, host := s.AwaitRunning("a")
	s.Until("a is well", 20*time.Second, func() bool { return healthOf(s, "a") == logv1.HealthState_HEALTH_STATE_HEALTHY })
	attempt := s.View().VM("a").Status.Attempt
	for i := range 60 { // some pauses coincide with a probe
		s.Inject(fault.Pause{Node: host.Number(), For: 3 * time.Second})
		s.Wait(6*time.Second + time.Duration(i)*70*time.Millisecond)
	}
	if vm := s.View().VM("a"); vm.Status.Attempt != attempt {
		s.Fail(unwell, "it was restarted: %s", vm.Status)
	}
}

// VMs are created while the emptiest hosts are cordoned.
func cordonedHosts(s *sim.Story) {
	s.MustDo(client.Cordon, s.Machines[1].Name, nil)
	s.MustDo(client.Cordon, s.Machines[2].Name, nil)
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.MustDo(client.Uncordon, s.Machines[2].Name, nil)
	for _, name := range []string{"d", "e", "f"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
		s.AwaitRunning(name)
	}
}

// VMs require the label of one host, although the others are emptier.
func requiredLabels(s *sim.Story) {
	for _, name := range []string{"a", "b", "c"} {
		vm := sim.ReplaceVM()
		vm.Require = map[string]string{"name": s.Machines[1].Name}
		s.MustDo(client.Create, name, vm)
		s.AwaitRunning(name)
	}
}

var quickConvergence = sim.Config{Settings: &logv1.Settings{LongLeaseMs: 20_000}}

// A paused VM crashes, and must be paused again after its restart.
func pausedCrashes(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.MustDo(client.PauseVM, "a", nil)
	s.Until("a is paused", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetStatus().GetPhase() == logv1.Phase_PHASE_PAUSED
	})
	s.Inject(fault.GuestCrash{Node: host.Number()})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A guest with the restart policy never reboots.
func rebootsOnce(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestReboot{Node: host.Number()})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A VM with the restart policy never has ended, and then its host is lost.
func loseHostOfFinishedVM(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestCrash{Node: host.Number()})
	s.Wait(5 * time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(time.Minute)
}

func nixMigration(s *sim.Story) {
	beginMigrationOf(s, sim.MigratableNixVM())
	s.Until("it has moved", time.Minute, func() bool { return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_DONE })
	s.AwaitRunning("a")
}

// The memory of a running VM is reduced, and then raised again.
func resizeMemory(s *sim.Story) {
	s.UploadImage()
	with := func(mib uint64) *blixardv1.VMSpec {
		vm := sim.ImageVM()
		vm.OnUpdate = blixardv1.OnUpdate_ON_UPDATE_NEXT_START
		vm.MemoryBytes = mib * blixardv1.MiB
		return vm
	}
	s.MustDo(client.Create, "a", with(1024))
	s.AwaitRunning("a")
	for _, mib := range []uint64{256, 512} {
		s.MustDo(client.Update, "a", with(mib))
		s.Wait(10 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

// A daemon crashes just after a start from a template. The next daemon must send the guest its identity.
func crashAfterTemplateStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.TemplateVM())
	_, host := s.AwaitRunning("a")
	s.Until("the template is saved", time.Minute, func() bool { return s.HasTemplate(host) })
	s.MustDo(client.Restart, "a", nil)
	s.Until("it has gone on from that", time.Minute, func() bool { return s.NeedsIdentity("a") })
	s.Inject(fault.Crash{Node: host.Number(), After: time.Second})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// The only host of a Nix VM's runner fails during an update. The next host builds both specs.
func stopDuringFallbackBuild(s *sim.Story) {
	s.UploadImage()
	spec := sim.NixVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	first := s.Another(s.Leader())
	others := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m == first })
	for _, m := range others {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	s.Inject(fault.PowerLoss{Node: first.Number(), For: time.Hour})
	spec = proto.CloneOf(spec)
	spec.Vcpus++
	s.MustDo(client.Update, "a", spec)
	for _, m := range others {
		s.ArmFailpoint(m, "NixHangs")
		s.ArmFailpoint(m, "NixHangs")
		s.MustDo(client.Uncordon, m.Name, nil)
	}
	s.Until("the older spec is started", time.Minute, func() bool { return s.View().VM("a").Status.GetPhase() == logv1.Phase_PHASE_STARTING })
	s.MustDo(client.Stop, "a", nil)
	s.Wait(15 * time.Second)
	if st := s.View().VM("a").Status; st.Phase != logv1.Phase_PHASE_STOPPED {
		s.Fail(stopped, "15 s after its stop, the VM is %v", st)
	}
}

// A clone is deleted after its volume has got a mirror, and before its first start. No host may keep that mirror.
func deleteUnstartedClone(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	spec := sim.VolumeVM()
	requireAnswer(s, &logv1.CreateVolumeOp{Name: spec.Volumes[0].Volume, Spec: &logv1.VolumeSpec{SizeMib: 1024, CopyCount: 2}}, "")
	s.MustDo(client.Create, "db", spec)
	_, host := s.AwaitRunning("db")
	s.MustDo(client.CreateSnapshot, "db", nil)
	s.Wait(10 * time.Second)

	s.Inject(fault.Pause{Node: host.Number(), For: 4 * time.Second})
	requireAnswer(s, &logv1.CloneSnapshotOp{Name: client.SnapshotName("db"), Vm: "twin"}, "")
	volume := s.Newest.VMs["twin"].Volumes[0].Volume
	s.Until("the mirror has a file", 3*time.Second, func() bool { return s.Newest.Volumes[volume].Copies[0].GetMirror().IsCreated() })

	requireAnswer(s, &logv1.DeleteVMOp{Name: "twin"}, "")
	s.Wait(time.Minute)
	s.CheckEnd()
}

// A fenced host still has a suspended guest when its data directory is deleted, and the machine joins as a new node.
// The shim is too slow to notice the deletion before that.
func wipeUnderSuspendedGuest(s *sim.Story) {
	host := s.Another(s.Leader())
	oldID := host.ID
	s.UploadImage()
	createOn(s, host, "a", sim.OpenVM())
	s.Wait(10 * time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(59 * time.Second)
	if len(host.Guests) == 0 {
		s.Fail(storyContinues, "the guest was not suspended")
	}

	s.ArmFailpointFor(host, "ShimSlow", time.Minute)
	s.Inject(fault.Corrupt{Node: host.Number()})
	s.Until("the machine has joined again", 5*time.Minute, func() bool { return host.IsMember && host.ID != oldID })
	if len(host.Guests) > 0 {
		s.Fail(storyContinues, "the new node has a guest of the old one")
	}
	s.Heal()
	s.CheckEnd()
}

// A host loses its database, and new keys revoke its invitation before it joins again. The machine keeps the files
// of its VM until it has joined with another invitation.
func replaceKeysBeforeJoin(s *sim.Story) {
	host := s.Another(s.Leader())
	createOn(s, host, "a", sim.ReplaceVM())

	s.Clients.Workload.Intruders = true // machines join with invitations
	s.Inject(fault.DatabaseLost{Node: host.Number(), After: time.Second})
	s.Until("the machine is invited", 5*time.Minute, func() bool { return len(s.View().Tokens()) > 0 })
	keys := &logv1.Authority{Revision: s.View().Authority().GetRevision()}
	mustSend(s, &logv1.SetAuthorityOp{Authority: keys})

	s.Until("the machine is invited again", time.Minute, func() bool { return len(s.View().Tokens()) > 0 })
	s.Heal()
	s.CheckEnd()
}

// A volume loses its mirror, while a VM reads the writer's file.
func catchUpBesideReader(s *sim.Story) {
	name := client.VolumeNames[0]
	s.UploadImage()
	mustSend(s, &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 64, CopyCount: 2}})
	reader := sim.VolumeVM()
	reader.Volumes[0].ReadOnly = true
	s.MustDo(client.Create, "a", reader)
	s.AwaitRunning("a")

	volume := func() *logv1.ClusterVolume { return s.Newest.Volumes[name] }
	isInSync := func() bool { return len(copies.InSyncHosts(volume())) == 2 }
	s.Until("the mirror is in sync", time.Minute, isInSync)

	mirror := s.ByID(volume().Copies[0].NodeId)
	mirror.DestroyVolume(volume().Uid)
	mirror.Daemon.RetryReconcile()
	s.Until("the mirror is dropped", time.Minute, func() bool { return !isInSync() })
	s.Until("a new mirror is in sync", 5*time.Minute, isInSync)
	s.CheckEnd()
}

// Two stopped VMs read a volume with copies, and one takes it to another host. The other one still starts with its own disk.
func moveVolumeOfStoppedReader(s *sim.Story) {
	s.UploadImage()
	mustSend(s, &logv1.CreateVolumeOp{Name: client.VolumeNames[0], Spec: &logv1.VolumeSpec{SizeMib: 64, CopyCount: 2}})
	reader := sim.VolumeVM()
	reader.Volumes[0].ReadOnly = true
	for _, name := range []string{"stays", "moves"} {
		s.MustDo(client.Create, name, reader)
		s.AwaitRunning(name)
		s.MustDo(client.Stop, name, nil)
		s.Wait(time.Minute)
	}

	s.MustDo(client.MigrateOffline, "moves", nil)
	s.Until("the move is done", time.Minute, func() bool { return s.Migration("moves").State == logv1.MigrationState_MIGRATION_STATE_DONE })
	s.Wait(10 * time.Second)

	s.MustDo(client.Start, "stays", nil)
	s.AwaitRunning("stays")
	s.CheckEnd()
}
