package cloudhv

import (
	"context"
	"net/http"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
)

func (c Control) SetBalloon(ctx context.Context, mib uint64) error {
	return c.putAPI(ctx, "vm.resize", map[string]uint64{"desired_balloon": mib << 20})
}

func (c Control) BalloonSize(ctx context.Context, boot uint64) (uint64, error) {
	var info struct {
		Actual uint64 `json:"memory_actual_size"`
	}
	err := c.CallAPI(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)
	return boot - min(info.Actual>>20, boot), err
}

// Control speaks cloud-hypervisor's API, version 1.
type Control struct{ httpvm.Client }

func (c Control) putAPI(ctx context.Context, what string, body any) error {
	return c.CallAPI(ctx, http.MethodPut, "/api/v1/"+what, body, nil)
}

func (c Control) QueryState(ctx context.Context) (driver.State, error) {
	var info struct {
		State string `json:"state"`
	}
	err := c.CallAPI(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)
	return map[string]driver.State{"Running": driver.Running, "Paused": driver.Paused}[info.State], err
}

// DiskCounters sums the bytes read and written over all devices. Only disks have these counters.
func (c Control) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	var devices map[string]struct {
		Read    uint64 `json:"read_bytes"`
		Written uint64 `json:"write_bytes"`
	}
	if err := c.CallAPI(ctx, http.MethodGet, "/api/v1/vm.counters", nil, &devices); err != nil {
		return 0, 0, err
	}
	for _, d := range devices {
		read, written = read+d.Read, written+d.Written
	}
	return read, written, nil
}

func (c Control) Pause(ctx context.Context) error  { return c.putAPI(ctx, "vm.pause", nil) }
func (c Control) Resume(ctx context.Context) error { return c.putAPI(ctx, "vm.resume", nil) }
func (Control) Close()                             {}
