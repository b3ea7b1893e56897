package firecracker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// control speaks Firecracker's API.
type control struct{ httpvm.Client }

// instanceInfo is the answer to GET /.
type instanceInfo struct {
	State   string `json:"state"`
	Version string `json:"vmm_version"`
}

func (c control) QueryState(ctx context.Context) (driver.State, error) {
	var info instanceInfo
	err := c.Call(ctx, http.MethodGet, "/", nil, &info)
	return httpvm.ParseState(info.State), err
}

// The states that PATCH /vm accepts.
const (
	statePaused  = "Paused"
	stateResumed = "Resumed"
)

func (c control) setState(ctx context.Context, state string) error {
	return c.Call(ctx, http.MethodPatch, "/vm", map[string]string{"state": state}, nil)
}

func (c control) Pause(ctx context.Context) error { return c.setState(ctx, statePaused) }

func (c control) Resume(ctx context.Context) error {
	if err := c.resetVsock(ctx); err != nil {
		return err
	}
	return c.setState(ctx, stateResumed)
}

// resetVsock works around a bug of Firecracker 1.16.0 and 1.16.1 (fixed by its pull request 6100). After
// each resume, they deliver nothing by vsock until the guest has acknowledged a reset. Only a snapshot
// sends that reset, and it does so before it opens a file. So a snapshot to an impossible path is enough.
func (c control) resetVsock(ctx context.Context) error {
	var info instanceInfo
	if err := c.Call(ctx, http.MethodGet, "/", nil, &info); err != nil {
		return err
	}
	hasBug := info.Version == "1.16.0" || info.Version == "1.16.1"
	if !hasBug {
		return nil
	}

	err := c.SaveSnapshot(ctx, os.DevNull)
	if _, refused := errors.AsType[*httpvm.Error](err); refused {
		return nil // as expected, because /dev/null is not a directory
	}
	return err
}

func (c control) SaveSnapshot(ctx context.Context, dir string) error {
	return c.Call(ctx, http.MethodPut, "/snapshot/create", map[string]string{
		"snapshot_type": "Full",
		"snapshot_path": filepath.Join(dir, stateFile),
		"mem_file_path": filepath.Join(dir, memoryFile),
	}, nil)
}

// api is the control of an instance, with the files in its run directory.
type api struct {
	control
	dir driver.Dir
}

func (a api) PressButton(ctx context.Context) error {
	return a.Call(ctx, http.MethodPut, "/actions", map[string]string{"action_type": "SendCtrlAltDel"}, nil)
}

func (a api) SetBalloon(ctx context.Context, mib uint64) error {
	return a.Call(ctx, http.MethodPatch, "/balloon", map[string]uint64{"amount_mib": mib}, nil)
}

func (a api) BalloonSize(ctx context.Context, _ uint64) (uint64, error) {
	var statistics struct {
		Actual uint64 `json:"actual_mib"`
	}
	err := a.Call(ctx, http.MethodGet, "/balloon/statistics", nil, &statistics)
	return statistics.Actual, err
}

// LoadSnapshot sends the request that PrepareRestore has stored.
func (a api) LoadSnapshot(ctx context.Context) error {
	const maxRequestBytes = 64 << 10
	request, err := vmdir.ReadFile(filepath.Join(a.dir.Run, loadFile), maxRequestBytes)
	if err != nil {
		return err
	}

	err = a.Call(ctx, http.MethodPut, "/snapshot/load", json.RawMessage(request), nil)
	refusal, refused := errors.AsType[*httpvm.Error](err)
	if refused && strings.Contains(refusal.Message, "clock_realtime") {
		return fmt.Errorf("%w: %w", driver.ErrNoClock, err)
	}
	return err
}
