package firecracker

import (
	"context"
	"net/http"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
)

func (f Control) SetBalloon(ctx context.Context, mib uint64) error {
	return f.CallAPI(ctx, http.MethodPatch, "/balloon", map[string]uint64{"amount_mib": mib}, nil)
}

func (f Control) BalloonSize(ctx context.Context, _ uint64) (uint64, error) {
	var s struct {
		Actual uint64 `json:"actual_mib"`
	}
	err := f.CallAPI(ctx, http.MethodGet, "/balloon/statistics", nil, &s)
	return s.Actual, err
}

// Control speaks Firecracker's API.
type Control struct{ httpvm.Client }

func (f Control) QueryState(ctx context.Context) (driver.State, error) {
	var info struct {
		State string `json:"state"`
	}
	err := f.CallAPI(ctx, http.MethodGet, "/", nil, &info)
	return map[string]driver.State{"Running": driver.Running, "Paused": driver.Paused}[info.State], err
}

func (f Control) setState(ctx context.Context, state string) error {
	return f.CallAPI(ctx, http.MethodPatch, "/vm", map[string]string{"state": state}, nil)
}

func (f Control) Pause(ctx context.Context) error  { return f.setState(ctx, "Paused") }
func (f Control) Resume(ctx context.Context) error { return f.setState(ctx, "Resumed") }
func (Control) Close()                             {}
