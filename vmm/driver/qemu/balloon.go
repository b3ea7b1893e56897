package qemu

import (
	"context"

	"github.com/blixard/blixard/vmm/driver/qmp"
)

// SetGuestMemory asks QEMU's balloon to leave keep MiB to the guest.
func (mon *Monitor) SetGuestMemory(ctx context.Context, keep, _ uint64) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Execute(ctx, "balloon", map[string]any{"value": keep << 20}, nil)
	})
}

// GuestMemory returns the MiB that QEMU's balloon leaves to the guest.
func (mon *Monitor) GuestMemory(ctx context.Context, _ uint64) (uint64, error) {
	var balloon struct {
		GuestBytes uint64 `json:"actual"`
	}
	err := mon.Execute(ctx, "query-balloon", &balloon)
	return balloon.GuestBytes >> 20, err
}
