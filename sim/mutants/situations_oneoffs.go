package mutants

import (
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

const (
	hostEndsOneOff    = "one-offs: a host does not repeat an interrupted run"
	clusterEndsOneOff = "one-offs: the cluster does not repeat an interrupted run"
)

// atFirstVersion is a cluster that was upgraded from the first release.
var atFirstVersion = sim.Config{Settings: &logv1.Settings{ClusterVersion: 1}}

var oneOffSituations = []Situation{
	reaches(cutPowerOfOneOff, sim.Config{}, hostEndsOneOff),
	reaches(rebootHostOfOneOff, outlastsReboot, hostEndsOneOff),
	reaches(drainHostOfOneOff, sim.Config{}, hostEndsOneOff),
	reaches(cancelMoveOfOneOff, deafVMs, hostEndsOneOff),
	reaches(cancelDrainOfOneOff, deafVMs, hostEndsOneOff),
	reaches(loseHostOfOneOff, sim.Config{}, clusterEndsOneOff),
	reaches(moveOneOffOffline, sim.Config{}, clusterEndsOneOff),
	reaches(restoreClusterWithOneOff, sim.Config{}, clusterEndsOneOff),
	reaches(restoreClusterWithTemporaryOneOff, sim.Config{}, clusterEndsOneOff),
	reaches(createOneOffBeforeRaise, atFirstVersion, "upgrades: a request needs a newer cluster version"),
}

func asOneOff(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	spec.OneOff = true
	return spec
}

// interruptOneOff runs a one-off, and requires that it stays down after an interruption until its user starts it.
func interruptOneOff(s *sim.Story, spec *blixardv1.VMSpec, interrupt func(host *world.Machine)) {
	host := s.Another(s.Leader())
	s.UploadImage()
	createOn(s, host, "job", asOneOff(spec))
	s.Wait(3 * time.Second)

	interrupt(host)
	s.Wait(time.Minute)
	job := s.Newest.VMs["job"]
	require(s, "the one-off has ended as interrupted", record.HasFinished(job) && vocab.ReasonOf(job.Status) == vocab.Interrupted)
	require(s, "the one-off has failed", job.Status.Phase == logv1.Phase_PHASE_FAILED && job.Status.ExitCode != 0)

	s.MustDo(client.Start, "job", nil)
	s.AwaitRunning("job")
}

func cutPowerOfOneOff(s *sim.Story) {
	interruptOneOff(s, sim.WaitVM(), func(host *world.Machine) { s.Inject(fault.PowerLoss{Node: host.Number(), For: 20 * time.Second}) })
}

func rebootHostOfOneOff(s *sim.Story) {
	interruptOneOff(s, sim.WaitVM(), func(host *world.Machine) { s.Inject(fault.Reboot{Node: host.Number(), For: 3 * time.Second}) })
}

func drainHostOfOneOff(s *sim.Story) {
	interruptOneOff(s, sim.SharingVM(), func(host *world.Machine) {
		s.Do(&client.Operation{Verb: client.Drain, Name: host.Name, Drain: &logv1.DrainOp{Name: host.Name, StopLocal: true}})
		s.Wait(30 * time.Second)
		s.MustDo(client.Uncordon, host.Name, nil)
	})
}

// cancelStopOfOneOff cancels the stop of a one-off during the grace period. The guest ignores its power button, so its host kills it.
func cancelStopOfOneOff(s *sim.Story, spec *blixardv1.VMSpec, stop, cancel func(host *world.Machine)) {
	spec.StopGrace = blixardv1.Milliseconds(10_000)
	interruptOneOff(s, spec, func(host *world.Machine) {
		stop(host)
		s.Until("the one-off is stopping", time.Minute, func() bool { return s.Newest.VMs["job"].Status.Phase == logv1.Phase_PHASE_STOPPING })
		cancel(host)
	})
}

func cancelMoveOfOneOff(s *sim.Story) {
	cancelStopOfOneOff(s, sim.ImageVM(),
		func(*world.Machine) { s.MustDo(client.MigrateOffline, "job", nil) },
		func(*world.Machine) { s.MustDo(client.CancelMigration, "job", nil) })
}

func cancelDrainOfOneOff(s *sim.Story) {
	drain := func(host *world.Machine) {
		s.Do(&client.Operation{Verb: client.Drain, Name: host.Name, Drain: &logv1.DrainOp{Name: host.Name, StopLocal: true}})
	}
	cancelStopOfOneOff(s, sim.SharingVM(), drain, func(host *world.Machine) { s.MustDo(client.Uncordon, host.Name, nil) })
}

func loseHostOfOneOff(s *sim.Story) {
	interruptOneOff(s, sim.OpenVM(), func(host *world.Machine) { s.Inject(fault.PowerLoss{Node: host.Number(), For: 40 * time.Second}) })
}

func moveOneOffOffline(s *sim.Story) {
	interruptOneOff(s, sim.ImageVM(), func(*world.Machine) { s.MustDo(client.MigrateOffline, "job", nil) })
}

func restoreClusterWithOneOff(s *sim.Story) {
	interruptOneOff(s, sim.OpenVM(), func(*world.Machine) { s.RestoreAfter(func() {}) })
}

func restoreClusterWithTemporaryOneOff(s *sim.Story) {
	spec := asOneOff(sim.ImageVM())
	spec.DeleteAfterEnd = true
	s.UploadImage()
	s.MustDo(client.Create, "job", spec)
	s.AwaitRunning("job")
	s.RestoreAfter(func() {})
	s.Wait(time.Minute)
	require(s, "the one-off is deleted", s.Newest.VMs["job"] == nil)
}

func crashOneOff(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "job", asOneOff(sim.WaitVM()))
	_, host := s.AwaitRunning("job")

	s.Inject(fault.GuestCrash{Node: host.Number()})
	s.Wait(10 * time.Second)
	job := s.Newest.VMs["job"]
	require(s, "the one-off shows its own end", record.HasFinished(job) && vocab.ReasonOf(job.Status) == vocab.Crashed)
}

func createOneOffBeforeRaise(s *sim.Story) {
	s.UploadImage()
	create := func() *logv1.Error {
		return s.Do(&client.Operation{Verb: client.Create, Name: "job", Spec: asOneOff(sim.OpenVM())}).Error
	}
	require(s, "the one-off is refused", create().GetReason() == text.FieldNeedsClusterVersion.Name)
	require(s, "the version has stayed", s.Newest.ClusterVersion() == 1)

	s.Do(&client.Operation{Verb: client.SetSettings, Settings: &logv1.Settings{ClusterVersion: vmspec.OneOffClusterVersion}})
	require(s, "the one-off is accepted", create() == nil)
	s.AwaitRunning("job")
}
