package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
)

// balloonWait is how long a Balloon action waits for the guest to reach the size. The next Balloon
// action sees later progress.
const balloonWait = 2 * time.Second

func (v *vm) resizeMemory(ctx context.Context, a vmm.Action) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(a.Instance); err != nil {
		return err
	}
	if v.leaving != nil || v.rec.Incoming || v.rec.HandedOver != 0 {
		return errElsewhere
	}
	s, can := v.session.(driver.Ballooner)
	boot := v.rec.BootMiB
	if !can || boot == 0 {
		return errors.New("it has no balloon")
	}
	want := min(a.Assignment.GetSpec().GetMemoryMib(), boot)
	if want == 0 {
		return errors.New("its memory size is not known")
	}
	ask, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	if err := s.SetGuestMemory(ask, want, boot); err != nil {
		return fmt.Errorf("set the balloon target to %d MiB: %w", want, err)
	}
	for end := time.Now().Add(balloonWait); ; time.Sleep(20 * time.Millisecond) {
		has, err := s.GuestMemory(ask, boot)
		if err != nil {
			return fmt.Errorf("read the size of the balloon: %w", err)
		}
		if late := time.Now().After(end); has == want || late {
			if v.rec.MemoryMiB != has {
				v.rec.MemoryMiB = has
				v.saveRecord()
			}
			if late && has != want {
				return fmt.Errorf("the guest has %d MiB, and was asked %d s ago to change this to %d: it uses the rest, or has no balloon driver; Blixard asks again", has, balloonWait/time.Second, want)
			}
			return nil
		}
	}
}
