package cloudhv

import (
	"context"
	"log/slog"
	"net/http"
	"path/filepath"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
)

// control speaks cloud-hypervisor's API, version 1.
type control struct{ httpvm.Client }

func (c control) put(ctx context.Context, endpoint string, body any) error {
	return c.Call(ctx, http.MethodPut, "/api/v1/"+endpoint, body, nil)
}

func (c control) QueryState(ctx context.Context) (driver.State, error) {
	var info struct {
		State string `json:"state"`
	}
	err := c.Call(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)
	return httpvm.ParseState(info.State), err
}

func (c control) Pause(ctx context.Context) error  { return c.put(ctx, "vm.pause", nil) }
func (c control) Resume(ctx context.Context) error { return c.put(ctx, "vm.resume", nil) }

// api is the control of an instance, with the files in its run directory.
type api struct {
	control
	dir    driver.Dir
	events *eventWatcher
}

var (
	_ httpvm.Poller      = api{}
	_ driver.DiskCounter = api{}
)

func newAPI(dir driver.Dir, log *slog.Logger) api {
	c := control{httpvm.Client{Socket: filepath.Join(dir.Run, driver.APISocket)}}
	events := &eventWatcher{path: filepath.Join(dir.Run, eventsFile), control: c, log: log}
	return api{control: c, dir: dir, events: events}
}

func (a api) Poll(ctx context.Context) {
	a.events.shutDownIfReset(ctx)
	a.finishPause(ctx)
}

// finishPause repeats a pause that has failed.
//
// cloud-hypervisor first stops the vCPUs, and then waits up to 30 s for the guest's disk requests. If a disk hangs for longer,
// it leaves the vCPUs stopped, reports a running guest, and refuses to resume it. Only a pause that succeeds ends that
// state. The monitor then reports a paused guest, which the host resumes unless a user wants the pause.
func (a api) finishPause(ctx context.Context) {
	if !a.events.isPausing() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, httpvm.Timeout)
	defer cancel()

	// While a pause waits, the hypervisor answers nothing else. So the requests don't pile up.
	if state, _ := a.QueryState(ctx); state == driver.Running && a.events.isPausing() {
		_ = a.Pause(ctx) // the next poll tries again
	}
}

func (a api) PressButton(ctx context.Context) error { return a.put(ctx, "vm.power-button", nil) }

func (a api) SaveSnapshot(ctx context.Context, dir string) error {
	return a.put(ctx, "vm.snapshot", map[string]string{"destination_url": "file://" + dir})
}

func (a api) LoadSnapshot(ctx context.Context) error {
	dir := filepath.Join(a.dir.Run, restoreDir)
	return a.put(ctx, "vm.restore", map[string]string{"source_url": "file://" + dir})
}

func (a api) ExplainExit(e shim.Exit, ready bool, console string) *vmm.Exit {
	return a.events.classifyExit(e, ready, console, a.dir)
}

func (a api) SetBalloon(ctx context.Context, mib uint64) error {
	return a.put(ctx, "vm.resize", map[string]uint64{"desired_balloon": mib << 20})
}

func (a api) BalloonSize(ctx context.Context, bootMiB uint64) (uint64, error) {
	var info struct {
		GuestBytes uint64 `json:"memory_actual_size"`
	}
	err := a.Call(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info)

	guestMiB := min(info.GuestBytes>>20, bootMiB)
	return bootMiB - guestMiB, err
}

// DiskCounters sums the bytes read and written over all devices. Only disks have these counters.
func (a api) DiskCounters(ctx context.Context) (read, written uint64, err error) {
	var devices map[string]struct {
		Read    uint64 `json:"read_bytes"`
		Written uint64 `json:"write_bytes"`
	}
	if err := a.Call(ctx, http.MethodGet, "/api/v1/vm.counters", nil, &devices); err != nil {
		return 0, 0, err
	}

	for _, device := range devices {
		read += device.Read
		written += device.Written
	}
	return read, written, nil
}
