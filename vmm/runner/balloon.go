package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
)

// A Balloon action waits until the guest has its size, or has made no progress for balloonStall, and at most
// for balloonWait. The next Balloon action sees later progress.
const (
	balloonStall = 2 * time.Second
	balloonWait  = 10 * time.Second
)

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
	want := min(a.Assignment.GetSpec().MemoryMiB(), boot)
	if want == 0 {
		return errors.New("the VM's memory size is not known")
	}
	callCtx, cancel := context.WithTimeout(ctx, balloonWait+driver.RequestTimeout)
	defer cancel()
	if err := s.SetGuestMemory(callCtx, want, boot); err != nil {
		return fmt.Errorf("set the balloon target to %d MiB: %w", want, err)
	}
	begin := time.Now()
	for previous, changed := uint64(0), begin; ; time.Sleep(20 * time.Millisecond) {
		actual, err := s.GuestMemory(callCtx, boot)
		if err != nil {
			return fmt.Errorf("read the size of the balloon: %w", err)
		}
		if actual != previous {
			previous = actual
			changed = time.Now()
		}
		if late := time.Since(changed) > balloonStall || time.Since(begin) > balloonWait; actual == want || late {
			if v.rec.MemoryMiB != actual {
				v.rec.MemoryMiB = actual
				v.saveRecord()
			}
			if late && actual != want {
				return fmt.Errorf("the guest has %d MiB, and was asked %d s ago to change this to %d: "+
					"the guest uses the rest, or has no balloon driver; Blixard asks again", actual, time.Since(begin)/time.Second, want)
			}
			return nil
		}
	}
}
