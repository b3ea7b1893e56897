package firecracker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// NewControl returns the control for the API socket of a Firecracker.
func NewControl(socket string) driver.Control { return control{httpvm.Client{Socket: socket}} }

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
	return map[string]driver.State{"Running": driver.Running, "Paused": driver.Paused}[info.State], err
}

func (c control) setState(ctx context.Context, state string) error {
	return c.Call(ctx, http.MethodPatch, "/vm", map[string]string{"state": state}, nil)
}

func (c control) Pause(ctx context.Context) error { return c.setState(ctx, "Paused") }
func (control) Close()                            {}

func (c control) Resume(ctx context.Context) error {
	if err := c.resetVsock(ctx); err != nil {
		return err
	}
	return c.setState(ctx, "Resumed")
}

// resetVsock works around a bug of Firecracker 1.16.0 and 1.16.1 (fixed by its pull request 6100). After
// each resume, they deliver nothing by vsock until the guest has acknowledged a reset. Only a snapshot
// sends that reset, and it does so before it opens a file. So a snapshot to an impossible path is enough.
func (c control) resetVsock(ctx context.Context) error {
	var info instanceInfo
	if err := c.Call(ctx, http.MethodGet, "/", nil, &info); err != nil || info.Version != "1.16.0" && info.Version != "1.16.1" {
		return err
	}
	if err := c.SaveSnapshot(ctx, os.DevNull); !errors.As(err, new(*httpvm.Error)) {
		return err
	}
	return nil
}

func (c control) SaveSnapshot(ctx context.Context, dir string) error {
	return c.Call(ctx, http.MethodPut, "/snapshot/create", map[string]string{
		"snapshot_type": "Full",
		"snapshot_path": filepath.Join(dir, stateFile), "mem_file_path": filepath.Join(dir, memoryFile),
	}, nil)
}

// api is the control of an instance that this driver has started.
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
	var s struct {
		Actual uint64 `json:"actual_mib"`
	}
	err := a.Call(ctx, http.MethodGet, "/balloon/statistics", nil, &s)
	return s.Actual, err
}

// LoadSnapshot sends the request that PrepareRestore has stored.
func (a api) LoadSnapshot(ctx context.Context) error {
	request, err := vmdir.ReadFile(filepath.Join(a.dir.Run, loadFile), 64<<10)
	if err != nil {
		return err
	}
	err = a.Call(ctx, http.MethodPut, "/snapshot/load", json.RawMessage(request), nil)
	if refusal := new(httpvm.Error); errors.As(err, &refusal) && strings.Contains(refusal.Message, "clock_realtime") {
		return fmt.Errorf("%w: %w", driver.ErrNoClock, err)
	}
	return err
}

func (a api) ExplainExit(e shim.Exit, ready bool, console string) *vmm.Exit {
	log := driver.TailFile(filepath.Join(a.dir.Run, httpvm.LogFile), 3, 600)
	if what := jailerFailure(a.dir, e, log); what != "" && !ready {
		message := fmt.Sprintf("Firecracker was not started: exit code %d, %s: %s", e.Code, what, driver.LastLines(console, 3, 600))
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: message}
	}
	end := ExplainExit(e, ready, console, log)
	if end.Reason != vocab.Exited || !hostfs.Exists(filepath.Join(a.dir.Run, driver.ExitLog)) {
		return end
	}
	// Each guest ends with a reset. A guest with a program reports its exit before, unless it reboots.
	return cmp.Or(a.dir.ProgramExit(), &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"})
}
