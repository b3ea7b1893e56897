package runner

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/runner/qmp"
)

// The balloon driver in a guest allocates unused pages and returns them to the host. A guest that is
// short of memory takes the pages back. See Virtio 1.2, section 5.5.

// ballooner is a session whose guest has a balloon. Sizes are in MiB.
type ballooner interface {
	// setGuestMemory sizes the balloon so that the guest keeps leave of its boot memory.
	setGuestMemory(ctx context.Context, leave, boot uint64) error
	// guestMemory returns the memory that the guest currently has.
	guestMemory(ctx context.Context, boot uint64) (uint64, error)
}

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
	s, can := v.session.(ballooner)
	boot := v.rec.BootMiB
	if !can || boot == 0 {
		return errors.New("it has no balloon")
	}
	want := min(a.Assignment.GetSpec().GetMemoryMib(), boot)
	if want == 0 {
		return errors.New("its memory size is not known")
	}
	ask, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := s.setGuestMemory(ask, want, boot); err != nil {
		return fmt.Errorf("set the balloon target to %d MiB: %w", want, err)
	}
	for end := time.Now().Add(balloonWait); ; time.Sleep(20 * time.Millisecond) {
		has, err := s.guestMemory(ask, boot)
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

func (s *qemuSession) setGuestMemory(ctx context.Context, leave, _ uint64) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Execute(ctx, "balloon", map[string]any{"value": leave << 20}, nil)
	})
}

func (s *qemuSession) guestMemory(ctx context.Context, _ uint64) (uint64, error) {
	var b struct {
		Actual uint64 `json:"actual"`
	}
	err := s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Execute(ctx, "query-balloon", nil, &b) })
	return b.Actual >> 20, err
}

func (s *restSession) setGuestMemory(ctx context.Context, leave, boot uint64) error {
	b, can := s.control.(balloonSizer)
	if !can {
		return errors.New(s.name + " has no balloon")
	}
	return b.setBalloon(ctx, boot-leave)
}

func (s *restSession) guestMemory(ctx context.Context, boot uint64) (uint64, error) {
	b, can := s.control.(balloonSizer)
	if !can {
		return 0, errors.New(s.name + " has no balloon")
	}
	taken, err := b.balloonSize(ctx, boot)
	return boot - min(taken, boot), err
}

// balloonSizer is a control whose API uses the size of the balloon, not the size of the guest's memory.
type balloonSizer interface {
	setBalloon(ctx context.Context, mib uint64) error
	balloonSize(ctx context.Context, boot uint64) (mib uint64, err error)
}

func (c cloudControl) setBalloon(ctx context.Context, mib uint64) error {
	return c.putAPI(ctx, "vm.resize", map[string]uint64{"desired_balloon": mib << 20})
}

func (c cloudControl) balloonSize(ctx context.Context, boot uint64) (uint64, error) {
	var info struct {
		Actual uint64 `json:"memory_actual_size"`
	}
	err := c.callAPI(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)
	return boot - min(info.Actual>>20, boot), err
}

func (f firecrackerControl) setBalloon(ctx context.Context, mib uint64) error {
	return f.callAPI(ctx, http.MethodPatch, "/balloon", map[string]uint64{"amount_mib": mib}, nil)
}

func (f firecrackerControl) balloonSize(ctx context.Context, _ uint64) (uint64, error) {
	var s struct {
		Actual uint64 `json:"actual_mib"`
	}
	err := f.callAPI(ctx, http.MethodGet, "/balloon/statistics", nil, &s)
	return s.Actual, err
}
