package qemu

import (
	"context"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

func (s *Session) SetGuestMemory(ctx context.Context, leave, _ uint64) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Execute(ctx, "balloon", map[string]any{"value": leave << 20}, nil)
	})
}

func (s *Session) GuestMemory(ctx context.Context, _ uint64) (uint64, error) {
	var b struct {
		Actual uint64 `json:"actual"`
	}
	err := s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Execute(ctx, "query-balloon", nil, &b) })
	return b.Actual >> 20, err
}

type Control struct{ C *qmp.Client }

func (q Control) QueryState(ctx context.Context) (driver.State, error) {
	status, err := q.C.Status(ctx)
	return guestStates[status], err
}

// guestStates maps QEMU's run states. The state io-error means that the disk is full, because QEMU
// passes all other errors to the guest.
var guestStates = map[string]driver.State{"running": driver.Running, "paused": driver.Paused, "postmigrate": driver.Paused, "io-error": driver.OutOfSpace}

func (q Control) Pause(ctx context.Context) error  { return q.C.Execute(ctx, "stop", nil, nil) }
func (q Control) Resume(ctx context.Context) error { return q.C.Execute(ctx, "cont", nil, nil) }
func (q Control) Close()                           { q.C.Close() }
