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
	if v.sending != nil || v.rec.Incoming || v.rec.HandedOver != 0 {
		return errNotOwner
	}
	s, ok := v.session.(driver.Ballooner)
	boot := v.rec.BootMiB
	if !ok || boot == 0 {
		return errors.New("the VM has no balloon")
	}
	want := min(a.Assignment.GetSpec().GetMemoryMib(), boot)
	if want == 0 {
		return errors.New("the VM's memory size is not known")
	}
	callCtx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	if err := s.SetGuestMemory(callCtx, want, boot); err != nil {
		return fmt.Errorf("set the balloon target to %d MiB: %w", want, err)
	}
	for end := time.Now().Add(balloonWait); ; time.Sleep(20 * time.Millisecond) {
		actual, err := s.GuestMemory(callCtx, boot)
		if err != nil {
			return fmt.Errorf("read the size of the balloon: %w", err)
		}
		if late := time.Now().After(end); actual == want || late {
			if v.rec.MemoryMiB != actual {
				v.rec.MemoryMiB = actual
				v.saveRecord()
			}
			if late && actual != want {
				return fmt.Errorf("the guest has %d MiB, and was asked %d s ago to change this to %d: "+
					"the guest uses the rest, or has no balloon driver; Blixard asks again", actual, balloonWait/time.Second, want)
			}
			return nil
		}
	}
}
