package runner

import (
	"context"
	"net/http"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/runner/qmp"
)

// guestState is the state of a guest, as its hypervisor reports it.
type guestState uint8

const (
	notYet guestState = iota // starting, exiting, or without a guest
	running
	paused
	waiting     // waiting for an incoming migration or a snapshot
	outOfSpace  // paused by its hypervisor, because the host's disk is full
	migratedOut // the guest was migrated, or saved to a file
)

// control is the set of requests that every hypervisor supports on its socket. A hypervisor may
// hang, so callers need a deadline.
type control interface {
	queryState(context.Context) (guestState, error)
	pause(context.Context) error
	resume(context.Context) error
	// close ends the connection, if there is one.
	close()
}

// dialControl connects to a hypervisor's socket. The result is nil for an unsupported hypervisor.
func dialControl(ctx context.Context, kind logv1.Hypervisor, socket string) (control, error) {
	switch kind {
	case logv1.Hypervisor_HYPERVISOR_QEMU:
		c, err := qmp.Dial(ctx, socket, nil)
		if err != nil {
			return nil, err
		}
		return qemuControl{c}, nil
	case logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return cloudControl{rest{socket}}, nil
	case logv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecrackerControl{rest{socket}}, nil
	}
	return nil, nil
}

type qemuControl struct{ c *qmp.Client }

func (q qemuControl) queryState(ctx context.Context) (guestState, error) {
	status, err := q.c.Status(ctx)
	return guestStates[status], err
}

// guestStates maps QEMU's run states. The state io-error means that the disk is full, because QEMU
// passes all other errors to the guest.
var guestStates = map[string]guestState{"running": running, "paused": paused, "postmigrate": paused, "io-error": outOfSpace}

func (q qemuControl) pause(ctx context.Context) error  { return q.c.Execute(ctx, "stop", nil, nil) }
func (q qemuControl) resume(ctx context.Context) error { return q.c.Execute(ctx, "cont", nil, nil) }
func (q qemuControl) close()                           { q.c.Close() }

// cloudControl speaks cloud-hypervisor's API, version 1.
type cloudControl struct{ rest }

func (c cloudControl) putAPI(ctx context.Context, what string, body any) error {
	return c.callAPI(ctx, http.MethodPut, "/api/v1/"+what, body, nil)
}

func (c cloudControl) queryState(ctx context.Context) (guestState, error) {
	var info struct {
		State string `json:"state"`
	}
	err := c.callAPI(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)
	return map[string]guestState{"Running": running, "Paused": paused}[info.State], err
}

// diskCounters sums the bytes read and written over all devices. Only disks have these counters.
func (c cloudControl) diskCounters(ctx context.Context) (read, written uint64, err error) {
	var devices map[string]struct {
		Read    uint64 `json:"read_bytes"`
		Written uint64 `json:"write_bytes"`
	}
	if err := c.callAPI(ctx, http.MethodGet, "/api/v1/vm.counters", nil, &devices); err != nil {
		return 0, 0, err
	}
	for _, d := range devices {
		read, written = read+d.Read, written+d.Written
	}
	return read, written, nil
}

func (c cloudControl) pause(ctx context.Context) error  { return c.putAPI(ctx, "vm.pause", nil) }
func (c cloudControl) resume(ctx context.Context) error { return c.putAPI(ctx, "vm.resume", nil) }
func (cloudControl) close()                             {}

// firecrackerControl speaks Firecracker's API.
type firecrackerControl struct{ rest }

func (f firecrackerControl) queryState(ctx context.Context) (guestState, error) {
	var info struct {
		State string `json:"state"`
	}
	err := f.callAPI(ctx, http.MethodGet, "/", nil, &info)
	return map[string]guestState{"Running": running, "Paused": paused}[info.State], err
}

func (f firecrackerControl) setState(ctx context.Context, state string) error {
	return f.callAPI(ctx, http.MethodPatch, "/vm", map[string]string{"state": state}, nil)
}

func (f firecrackerControl) pause(ctx context.Context) error  { return f.setState(ctx, "Paused") }
func (f firecrackerControl) resume(ctx context.Context) error { return f.setState(ctx, "Resumed") }
func (firecrackerControl) close()                             {}
