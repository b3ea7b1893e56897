package executor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// A Balloon action waits until the guest has its size, or has made no progress for balloonStall, and at most
// for balloonWait. The next Balloon action sees later progress.
const (
	balloonStall = 2 * time.Second
	balloonWait  = 10 * time.Second
)

// resizeMemory executes a Balloon action.
func (v *vm) resizeMemory(ctx context.Context, action vmm.Action) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return err
	}
	if v.isMigrating() {
		return vmrecord.ErrNotOwner
	}

	balloon, ok := v.monitor.(driver.Ballooner)
	if !ok || v.rec.BootMiB == 0 {
		return errors.New("the VM has no balloon")
	}
	wantMiB := min(action.Assignment.GetSpec().MemoryMiB(), v.rec.BootMiB)
	if wantMiB == 0 {
		return errors.New("the VM's memory size is not known")
	}

	ctx, cancel := context.WithTimeout(ctx, balloonWait+driver.RequestTimeout)
	defer cancel()
	if err := balloon.SetGuestMemory(ctx, wantMiB, v.rec.BootMiB); err != nil {
		return fmt.Errorf("set the balloon target to %d MiB: %w", wantMiB, err)
	}

	begin := time.Now()
	actualMiB, err := awaitBalloon(ctx, balloon, wantMiB, v.rec.BootMiB)
	if err != nil {
		return err
	}
	if v.rec.MemoryMiB != actualMiB {
		v.rec.MemoryMiB = actualMiB
		v.saveRecord()
	}

	if actualMiB != wantMiB {
		return fmt.Errorf("the guest has %d MiB, and was asked %d s ago to change this to %d: "+
			"the guest uses the rest, or has no balloon driver; Blixard asks again",
			actualMiB, time.Since(begin)/time.Second, wantMiB)
	}
	return nil
}

// awaitBalloon waits until the guest has wantMiB or is too slow, and returns its size in MiB.
func awaitBalloon(ctx context.Context, balloon driver.Ballooner, wantMiB, bootMiB uint64) (uint64, error) {
	begin := time.Now()
	lastProgress := begin
	var previousMiB uint64
	for {
		actualMiB, err := balloon.GuestMemory(ctx, bootMiB)
		if err != nil {
			return 0, fmt.Errorf("read the size of the balloon: %w", err)
		}
		if actualMiB != previousMiB {
			previousMiB = actualMiB
			lastProgress = time.Now()
		}

		isTooSlow := time.Since(lastProgress) > balloonStall || time.Since(begin) > balloonWait
		if actualMiB == wantMiB || isTooSlow {
			return actualMiB, nil
		}
		time.Sleep(20 * time.Millisecond)
	}
}
