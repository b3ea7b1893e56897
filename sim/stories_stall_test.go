package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// runWithCopy returns a story in which the VM ha-0 runs, and another host has an in-sync copy of its disk.
func runWithCopy(t *testing.T) (s *story, writer, mirror *world.Machine) {
	s = newStory(t, Config{})
	s.UploadImage()
	spec := ImageVM()
	spec.Copies = 2
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	s.Do(client.NewOperation(&logv1.CreateVMOp{Name: "ha-0", Spec: spec}))

	_, writer = s.AwaitRunning("ha-0")
	s.Until("the copy is in sync", time.Minute, func() bool { return len(s.View().VM("ha-0").CopyNodes) > 0 })
	return s, writer, s.ByID(s.View().VM("ha-0").CopyNodes[0])
}

func (s *story) awaitPlacedOn(m *world.Machine) {
	s.Until("ha-0 is placed on "+m.Name, time.Minute, func() bool { return s.View().VM("ha-0").Placement.GetNodeId() == m.ID })
	s.AwaitRunning("ha-0")
}

func TestVMLeavesHungDiskWithoutAFence(t *testing.T) {
	s, writer, mirror := runWithCopy(t)
	epoch := s.View().Node(writer.ID).Host.Epoch

	s.Inject(fault.HostHung{Node: writer.Number(), For: time.Hour})
	s.awaitPlacedOn(mirror)
	if host := s.View().Node(writer.ID).Host; host.Epoch != epoch || host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		t.Errorf("the host was fenced: %v", host)
	}

	s.Heal()
	s.CheckEnd()
}

func TestVMStaysWhileBothDisksHang(t *testing.T) {
	s, writer, mirror := runWithCopy(t)
	memory := s.Memory("ha-0")

	s.Inject(fault.HostHung{Node: writer.Number(), For: 3 * time.Minute})
	s.Wait(5 * time.Second) // as with a probe that has just ended there
	s.Inject(fault.HostHung{Node: mirror.Number(), For: 4 * time.Minute})
	s.Wait(5 * time.Minute)
	if _, host := s.AwaitRunning("ha-0"); host != writer || s.Memory("ha-0") != memory {
		t.Errorf("the VM was restarted on %s", host.Name)
	}

	s.Heal()
	s.CheckEnd()
}

func TestPausedVMMovesOnlyToAHostWithSpace(t *testing.T) {
	s, writer, mirror := runWithCopy(t)
	s.Inject(fault.HostFull{Node: mirror.Number(), For: 3 * time.Minute})
	s.Wait(10 * time.Second)

	s.Inject(fault.GuestDiskFull{Node: writer.Number(), For: time.Hour})
	s.Wait(2 * time.Minute)
	if vm := s.View().VM("ha-0"); vm.Placement.GetNodeId() != writer.ID || vm.Status.Reason != "DiskFull" {
		t.Fatalf("the VM is not paused on its host: %v", vm.Status)
	}

	s.Wait(time.Minute)
	s.awaitPlacedOn(mirror)
	s.Heal()
	s.CheckEnd()
}

// Each round draws again which host notices the change first.
func TestVMStaysWhenItsWritesFillAllCopies(t *testing.T) {
	s, writer, _ := runWithCopy(t)
	memory := s.Memory("ha-0")

	for range 8 {
		s.Inject(fault.GuestDiskFull{Node: writer.Number(), For: 30 * time.Second, WithMirrors: true})
		s.Wait(time.Minute)
		if _, host := s.AwaitRunning("ha-0"); host != writer || s.Memory("ha-0") != memory {
			t.Fatalf("the VM was restarted on %s", host.Name)
		}
	}

	s.Heal()
	s.CheckEnd()
}

func TestPausedVMDoesNotMoveToADiskThatHasJustBegunToHang(t *testing.T) {
	s, writer, mirror := runWithCopy(t)
	s.Inject(fault.HostHung{Node: mirror.Number(), For: 2 * time.Minute})
	s.Inject(fault.GuestDiskFull{Node: writer.Number(), For: time.Minute})
	s.wantUndisturbed(t, writer, 3*time.Minute)
}

func TestVMStaysWhenTheDiskOfItsMirrorRespondsFirst(t *testing.T) {
	s, writer, mirror := runWithCopy(t)
	s.Inject(fault.HostHung{Node: writer.Number(), For: time.Minute + 3*time.Second})
	s.Inject(fault.HostHung{Node: mirror.Number(), For: time.Minute})
	s.wantUndisturbed(t, writer, 2*time.Minute)
}

// wantUndisturbed checks that ha-0 has the same guest after some time, and ends the story.
func (s *story) wantUndisturbed(t *testing.T, writer *world.Machine, after time.Duration) {
	memory := s.Memory("ha-0")
	s.Wait(after)
	if _, host := s.AwaitRunning("ha-0"); host != writer || s.Memory("ha-0") != memory {
		t.Errorf("the VM was restarted on %s", host.Name)
	}

	s.Heal()
	s.CheckEnd()
}
