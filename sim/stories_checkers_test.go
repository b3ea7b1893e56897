package sim

import (
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

func TestTemplateIsNotUsedWithAnotherCommandLine(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.MustDo(client.Create, "a", TemplateVM())
	_, host := s.AwaitRunning("a")
	s.Until("the template is saved", time.Minute, func() bool { return s.HasTemplate(host) })
	spec := TemplateVM()
	spec.GetBoot().Cmdline = "quiet"
	s.MustDo(client.Update, "a", spec)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(time.Minute)
	s.AwaitRunning("a")
	if s.View().VM("a").Status.FromTemplate {
		t.Error("the VM has started from the template with the old command line")
	}
}

func TestVMStartsDespiteStaleOrDeletedTemplate(t *testing.T) {
	for _, failpoint := range []string{"TemplateStale", "TemplateDeleted"} {
		t.Run(failpoint, func(t *testing.T) {
			s := newStory(t, Config{})
			s.UploadImage()
			s.MustDo(client.Create, "a", TemplateVM())
			_, host := s.AwaitRunning("a")
			s.Until("the template is saved", time.Minute, func() bool { return s.HasTemplate(host) })
			s.ArmFailpointFor(host, failpoint, time.Millisecond)
			s.MustDo(client.Restart, "a", nil)
			s.Until("the template is gone", time.Minute, func() bool { return !s.HasTemplate(host) })
			s.Wait(time.Minute)
			s.AwaitRunning("a")
			if st := s.View().VM("a").Status; st.FromTemplate != (failpoint == "TemplateDeleted") || st.Failures != 0 {
				t.Error(st)
			}
		})
	}
}

// No seed lasts an hour, so only this story shows the checker of artifacts a collection.
func TestUnusedFileIsCollectedAfterAnHour(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	s.UploadImage()
	s.MustDo(client.Announce, client.FileName(1), nil)
	s.MustDo(client.Create, "a", ImageVM())
	exists := func(i int) bool { return s.View().Artifact(client.File(client.FileName(i)).Digest) != nil }
	s.Wait(50 * time.Minute)
	if !exists(1) {
		t.Error("the unused file is gone after 50 minutes")
	}
	s.Wait(25 * time.Minute)
	if exists(1) || !exists(0) {
		t.Errorf("after 75 minutes, the unused file exists: %t; the used file: %t", exists(1), exists(0))
	}
}

// Seed 900381: the checker expected a new host for the VM.
func TestVMWithoutRestartsLeftStaysEndedAfterHostLoss(t *testing.T) {
	s := newStory(t, Config{})
	vm := ReplaceVM()
	vm.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	vm.MaxRestarts = 1
	s.MustDo(client.Create, "a", vm)
	for range 2 {
		_, host := s.AwaitRunning("a")
		s.Inject(fault.GuestCrash{Node: host.Number()})
		s.Wait(5 * time.Second)
	}
	s.Inject(fault.PowerLoss{Node: s.ByID(s.View().VM("a").Placement.NodeId).Number(), For: time.Minute})
	s.Wait(time.Minute)
	s.Heal()
	s.CheckEnd()
	if s.Failure != nil || s.View().VM("a").Placement != nil {
		t.Errorf("got the failure %v and the placement %v, want neither", s.Failure, s.View().VM("a").Placement)
	}
}

// Seed 910889: the simulated timeout ran on real time, so a host with a fast clock took each failure for its own stall.
func TestLongProbeTimeoutCountsOnFastClock(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	for host := s.Machines[0]; host.Rate() < 1.05; s.Wait(10 * time.Second) {
		s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	}
	vm := ReplaceVM()
	probe := &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "10.0.0.1", Port: 80}}
	vm.Health = &blixardv1.Health{Probe: probe, Interval: blixardv1.Milliseconds(50_000), Timeout: blixardv1.Milliseconds(40_000), UnhealthyThreshold: 1}
	s.MustDo(client.Create, "a", vm)
	uid, _ := s.AwaitRunning("a")
	guest := s.RunningGuests[uid][0]
	guest.Unhealthy = true
	s.Until("the guest is stopped", 3*time.Minute, func() bool { return guest.Dir.Guest != guest })
}
