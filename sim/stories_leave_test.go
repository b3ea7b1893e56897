package sim

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

const deafGuestGrace = 2 * time.Minute

// restoreBesideDeafGuest restores the cluster while n2 runs the VM "a", whose guest ignores the power button. It returns n2.
func restoreBesideDeafGuest(s *Story) *world.Machine {
	host := s.Machines[1]
	spec := WaitVM()
	spec.StopGrace = durationpb.New(deafGuestGrace)

	s.Inject(fault.Settle{Long: 10 * time.Minute})
	s.MustDo(client.Cordon, "n1", nil)
	s.ArmFailpoint(host, "Deaf")
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	s.TakeBackup()
	s.Restore()
	return host
}

func TestNextDaemonContinuesToLeaveTheOldCluster(t *testing.T) {
	s := newStory(t, RestoreConfig()).Story
	host := restoreBesideDeafGuest(s)

	hasLeft := false
	host.LeaveOldCluster(func() { hasLeft = true })
	s.Wait(10 * time.Second)
	host.StopDaemon(true)
	host.RestartDaemon(int64(time.Second))

	s.Wait(deafGuestGrace / 2)
	if hasLeft || len(host.Guests) == 0 {
		t.Fatal("the guest has not got its grace period")
	}
	s.Until("the host has left", deafGuestGrace, func() bool { return hasLeft })
}

// The admin confirms that n2 is off, although its guest still uses the grace period.
func TestGuestInItsGracePeriodCountsAsAnInstance(t *testing.T) {
	result := RunStory(RestoreConfig(), func(s *Story) {
		host := restoreBesideDeafGuest(s)
		host.LeaveOldCluster(func() {})

		s.MustDo(client.RemoveLostNode, host.NodeName, nil)
		s.MustDo(client.Uncordon, "n1", nil)
		s.ConfirmOldOff()
		s.Clients.FinishRestore(client.RestoreHabits{AcceptsEarly: true})
		s.Wait(deafGuestGrace / 2)
	})

	if result.Failure == nil || result.Failure.Promise != "never two instances" {
		t.Errorf("the failure is %v, want two instances", result.Failure)
	}
}
