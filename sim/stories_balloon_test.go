package sim

import (
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

func vmWithMemory(mib uint64) *blixardv1.VMSpec {
	vm := ImageVM()
	vm.MemoryBytes = mib * blixardv1.MiB
	vm.OnUpdate = blixardv1.OnUpdate_ON_UPDATE_NEXT_START
	return vm
}

// awaitMemory waits until a guest and its status have the given current and boot memory.
func (s *story) awaitMemory(name string, mib, boot uint64) {
	s.t.Helper()
	uid, host := s.AwaitRunning(name)
	s.Until(name+" has its memory", time.Minute, func() bool {
		d, ok := host.Dirs.Get(uid)
		st := s.View().VM(name).GetStatus()
		return ok && d.Guest != nil && d.Guest.MemoryMiB == mib && d.Guest.BootMiB == boot && st.MemoryMib == mib && st.BootedMemoryMib == boot
	})
}

// A running guest shrinks and grows up to its boot memory, also across a daemon crash. More takes
// effect at the next start. Until then, the host reserves the largest size.
func TestBalloonResizesRunningGuest(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.MustDo(client.Create, "a", vmWithMemory(1024))
	s.awaitMemory("a", 1024, 1024)
	uid, host := s.AwaitRunning("a")
	d, _ := host.Dirs.Get(uid)
	before := d.Guest
	accounts := func(mib uint64) {
		t.Helper()
		if got := s.View().VM("a").Placement.MemoryMib; got != mib {
			t.Errorf("accounted are %d MiB, want %d", got, mib)
		}
	}
	s.MustDo(client.Update, "a", vmWithMemory(256))
	s.awaitMemory("a", 256, 1024)
	accounts(1024)
	s.Inject(fault.Crash{Node: world.Number(host.Index), After: time.Second})
	s.MustDo(client.Update, "a", vmWithMemory(512))
	s.awaitMemory("a", 512, 1024)
	s.MustDo(client.Update, "a", vmWithMemory(2048))
	s.awaitMemory("a", 1024, 1024)
	accounts(2048)
	if d.Guest != before {
		t.Error("the VM was restarted")
	}
	s.MustDo(client.Update, "a", vmWithMemory(128))
	s.awaitMemory("a", 128, 1024)
	accounts(2048)
	s.MustDo(client.Restart, "a", nil)
	s.awaitMemory("a", 128, 128)
	accounts(128)
	s.Heal()
	s.CheckEnd()
}

// The status reports a guest that ignores its balloon, until the spec matches again.
func TestStatusReportsIgnoredBalloon(t *testing.T) {
	s := newStory(t, Config{Mix: &Mix{Rates: world.Rates{Latency: time.Millisecond, Greedy: 1}}})
	s.UploadImage()
	s.MustDo(client.Create, "a", vmWithMemory(1024))
	s.AwaitRunning("a")
	s.MustDo(client.Update, "a", vmWithMemory(256))
	s.Until("it says so", time.Minute, func() bool {
		return s.View().VM("a").GetStatus().GetMemoryMessage() != ""
	})
	s.MustDo(client.Update, "a", vmWithMemory(1024))
	s.Until("nothing is left to say", time.Minute, func() bool {
		return s.View().VM("a").GetStatus().GetMemoryMessage() == ""
	})
	s.Heal()
	s.CheckEnd()
}
