package qemu

import (
	"context"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

type control struct{ client *qmp.Client }

func (q control) QueryState(ctx context.Context) (driver.State, error) {
	status, err := q.client.Status(ctx)
	return guestStates[status], err
}

// guestStates maps QEMU's run states. The state io-error means that the disk is full, because QEMU
// passes all other errors to the guest.
var guestStates = map[string]driver.State{
	qmp.StatusRunning:     driver.Running,
	qmp.StatusPaused:      driver.Paused,
	qmp.StatusPostMigrate: driver.Paused,
	qmp.StatusIOError:     driver.OutOfSpace,
}

func (q control) Pause(ctx context.Context) error  { return q.client.Execute(ctx, "stop", nil, nil) }
func (q control) Resume(ctx context.Context) error { return q.client.Execute(ctx, "cont", nil, nil) }
