package mutants

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

var vmSituations = []Situation{
	reaches(loseHostAfterBuild, twoNixHosts, "nix: a build that has never run is lost with its host"),
	reaches(loseStoreOfStandby, twoNixHosts, "nix: a host reports that it has lost a store path"),
	reaches(moveFinishedVM, cautious(twoHosts), "migrations: the run of a VM ends while it moves"),
	reaches(moveRestartedVM, cautious(twoHosts), "migrations: the source has restarted since the move began"),
	reaches(moveAgainBeforeReport, cautious(twoHosts), "migrations: the source reports on an earlier migration"),
	reaches(targetRestartsAtSwitch, cautious(twoHosts), "migrations: a restarted daemon may take over, and has not checked whether the guest has arrived"),
	reaches(returnToOldInstance, twoHosts,
		"vms: an earlier instance is alive when its VM returns to the host", "vms: a host reports an earlier instance of a VM that has returned to it"),
	reaches(stopBeforeSwitch, cautious(twoHosts), "migrations: a switch is applied after its migration has ended or switched"),
	reaches(suspendWithdrawnReplica, twoHosts, "services: a withdrawn replica is suspended"),
	reaches(withdrawTwice, oneServer, "services: the confirmation of an earlier withdrawal arrives during a later one"),
	reaches(revertBesideReader, sim.Config{},
		"snapshots: a revert would replace a volume that another VM uses",
		"volumes: a VM starts after another one has taken its volume"),
	reaches(releaseVersions, earlyFence, "vms: a VM is deleted on a fenced host"),
	reaches(rollBackToDisk, sim.Config{}, "volumes: a rollback needs a disk that is gone"),
	reaches(startsBeforeItLeaves, cautious(sim.Config{Servers: 3}), "placement: a VM starts after the request to try another host"),
	reaches(failoverWithoutStart, sim.Config{Servers: 1, Hosts: 1},
		"volumes: a VM returns to its replaced disk before it has run elsewhere"),
	reaches(sourceDiesHandedOver, cautious(sim.Config{}), "migrations: the process of the source ends after the hand-over"),
	reaches(cancelAfterHandover, sim.Config{}, "migrations: a user cancels after the hand-over"),
}

// A VM that never restarts crashes while the target of its offline move still prepares.
func moveFinishedVM(s *sim.Story) {
	spec := sim.ImageVM()
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	source := s.Machines[1]
	s.UploadImage()
	runOnHost(s, source, "a", spec)
	s.MustDo(client.Cordon, "n1", nil)
	s.Wait(5 * time.Second)

	delayIncoming(s, s.Machines[2], 5*time.Second)
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Wait(time.Second)
	s.Inject(fault.GuestCrash{Node: source.Number()})
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_FAILED)

	s.Wait(10 * time.Second)
	require(s, "the VM does not run again", record.HasFinished(s.Newest.VMs["a"]) && s.Memory("a") == 0)
}

// A user moves a VM whose crash and restart the cluster has not recorded yet.
func moveRestartedVM(s *sim.Story) {
	source := s.Machines[1]
	s.UploadImage()
	runOnHost(s, source, "a", sim.ImageVM())
	s.Wait(5 * time.Second)

	delayOutgoing(s, source, 7*time.Second)
	s.Inject(fault.GuestCrash{Node: source.Number()})
	s.Wait(4 * time.Second)
	s.MustDo(client.MigrateVM, "a", nil)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_FAILED)
	awaitRunningOn(s, source)
}

// A user stops a VM while its hand-over is being committed, so the switch follows the stop in the log.
func stopBeforeSwitch(s *sim.Story) {
	from, _ := beginMigration(s)
	s.Until("the hand-over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	s.Inject(fault.SlowCommit{Kind: "host_report", For: time.Second})
	s.Inject(fault.SlowCommit{Kind: "power", For: time.Second})
	s.Wait(500 * time.Millisecond)
	stopVM(s)
	require(s, "the VM stays on its host", s.Newest.VMs["a"].Placement.NodeId == from.ID)
}

// The stream of a move breaks, and the report of the source arrives during the next move, which must succeed.
func moveAgainBeforeReport(s *sim.Story) {
	from, _ := beginMigration(s)
	awaitSending(s)
	delayOutgoing(s, from, 6*time.Second)
	s.ArmFailpoint(from, "StreamBreaks")
	s.Wait(time.Second)

	delayIncoming(s, from, 7*time.Second) // so that its newest heartbeat still has that report
	s.Submit(client.CancelMigration, "a", nil)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_FAILED)
	s.MustDo(client.MigrateVM, "a", nil)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_DONE)
}

// The daemon of the target crashes at the switch, and the hypervisor answers the next daemon late.
func targetRestartsAtSwitch(s *sim.Story) {
	_, to := beginMigration(s)
	memory := s.Memory("a")
	s.Until("the switch", time.Minute, func() bool { return s.Newest.VMs["a"].Placement.NodeId == to.ID })
	s.Inject(fault.Crash{Node: to.Number(), After: 100 * time.Millisecond})
	s.ArmFailpointFor(to, "ApiHangs", 5*time.Second)

	awaitRunningOn(s, to)
	require(s, "the guest keeps its memory", s.Memory("a") == memory)
}

// A VM fails over, and returns before its first host has managed to kill the suspended instance. Later that host, which
// is faulty, reports the removal of the old instance.
func returnToOldInstance(s *sim.Story) {
	host := s.Machines[1]
	s.UploadImage()
	old := runOnHost(s, host, "a", sim.OpenVM())
	incarnation := s.Newest.VMs["a"].Placement.Incarnation
	s.MustDo(client.Cordon, "n1", nil)
	for range 2 {
		s.ArmFailpoint(host, "KillFails")
	}

	s.Inject(fault.Isolate{Node: host.Number(), For: 15 * time.Second})
	s.Wait(18 * time.Second)
	s.MustDo(client.MigrateOffline, "a", nil)
	awaitRunningOn(s, host)
	require(s, "the old guest is never thawed", old.ThawedAt == 0)

	s.Wait(5 * time.Second)
	vm := s.Newest.VMs["a"]
	state := s.Newest.Nodes[host.ID].Host
	removal := &logv1.Observation{Uid: vm.Uid, Incarnation: incarnation, Removed: true, AssignmentRevision: vm.AssignmentRevision, Sequence: state.Sequence + 1}
	report := &logv1.HostReportOp{NodeId: host.ID, BootId: state.BootId, Epoch: state.Epoch, Observations: []*logv1.Observation{removal}}
	s.Clients.Forge(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
	s.Wait(time.Second)
	require(s, "the report has no effect", logv1.Equal(s.Newest.VMs["a"], vm))
}

// An update interrupts the restart of a replica, which serves again until the new spec is built. The confirmation of
// its first withdrawal arrives after that.
func withdrawTwice(s *sim.Story) {
	host := s.Machines[1]
	spec := restartedReplica()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	spec.StopGrace = blixardv1.Milliseconds(60_000)
	s.UploadImage()
	guest := runOnHost(s, host, "a", spec)
	s.Wait(time.Minute)

	s.MustDo(client.Restart, "a", nil)
	delayNextGrant(s, host, 22*time.Second, confirmsWithdrawal) // longer than a build
	delayOutgoing(s, host, 30*time.Second)
	updated := proto.CloneOf(spec)
	updated.Source = sim.NixVM().Source
	s.MustDo(client.Update, "a", updated)

	s.Wait(29 * time.Second)
	require(s, "the replica waits for a new confirmation", guest.Dir.AskedToStop != guest.Instance)
	s.Until("the replica restarts", time.Minute, func() bool { return guest.Dir.Guest != guest })
}

func confirmsWithdrawal(grant *logv1.Grant) bool { return len(grant.GetWithdrawn()) > 0 }

// The confirmation of a withdrawal arrives when its lease has ended. The frozen guest can't finish its connections yet.
func suspendWithdrawnReplica(s *sim.Story) {
	host := s.Machines[1]
	guest := runOnHost(s, host, "a", restartedReplica())
	s.Wait(time.Minute)

	s.MustDo(client.Stop, "a", nil)
	delayNextGrant(s, host, 4500*time.Millisecond, confirmsWithdrawal)
	dropOutgoing(s, host, 6*time.Second)
	s.Wait(5500 * time.Millisecond)
	require(s, "the stop waits for the suspended replica", guest.Suspended && guest.Dir.AskedToStop != guest.Instance)
	stopVM(s)
}
