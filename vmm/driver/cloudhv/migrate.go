package cloudhv

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

// This file has what both sides of a live migration share: see send.go and receive.go. docs/spec/migration.md
// has the argument that no second instance can run.

// monitor adds live migration to the monitor of a cloud-hypervisor.
type monitor struct {
	*httpvm.Monitor
	api *migratingAPI
}

var (
	_ migrate.Sender      = monitor{}
	_ migrate.Target      = monitor{}
	_ migrate.Loader      = monitor{}
	_ migrate.DriveLister = monitor{}
)

// migratingAPI is the API as the monitor sees it. cloud-hypervisor has no states for a migration, so this type adds them.
type migratingAPI struct {
	api
	isLoading    atomic.Bool // the hypervisor answers no request until the guest has arrived
	isSending    atomic.Bool // a pause is that of the last pass
	hasLeft      atomic.Bool // the paused guest was handed over
	mustNotStart atomic.Bool // see ForbidResume
}

var errMigrating = errors.New("the VM is migrating to another host, and must not run here")

func (a *migratingAPI) QueryState(ctx context.Context) (driver.State, error) {
	if a.isLoading.Load() {
		return driver.Waiting, nil
	}

	// The end of a migration resumes the guest before it clears the flag, so the flag is read first too.
	wasSending := a.isSending.Load()
	state, err := a.api.QueryState(ctx)
	if refusal, ok := errors.AsType[*httpvm.Error](err); ok && refusal.Status == http.StatusNotFound {
		return driver.Waiting, nil // the hypervisor has no machine
	}

	isSending := wasSending || a.isSending.Load()
	switch {
	case state == driver.Paused && a.hasLeft.Load():
		return driver.MigratedOut, err
	case state == driver.Paused && isSending:
		return driver.Running, err
	}
	return state, err
}

func (a *migratingAPI) Resume(ctx context.Context) error {
	if a.isSending.Load() || a.mustNotStart.Load() {
		return errMigrating
	}
	return a.api.Resume(ctx)
}

// ForbidResume makes the monitor refuse to resume the guest, because the guest may have moved to another host.
func (mon monitor) ForbidResume() { mon.api.mustNotStart.Store(true) }

// EndSend lets the monitor resume the guest again, if stays is set.
func (mon monitor) EndSend(stays bool) {
	if stays {
		mon.api.mustNotStart.Store(false)
	}
}

// QueryVersion returns the version of the running cloud-hypervisor, which may differ from the installed one.
func (mon monitor) QueryVersion(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()

	var pong struct {
		Version string `json:"version"`
	}
	err := mon.api.Call(ctx, http.MethodGet, "/api/v1/vmm.ping", nil, &pong)
	return pong.Version, err
}

// ListDrives returns the disks in the configuration of the running machine.
func (mon monitor) ListDrives(ctx context.Context) ([]driver.Drive, error) {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()

	var info struct {
		Config struct {
			Disks []struct {
				ID       string `json:"id"`
				Path     string `json:"path"`
				ReadOnly bool   `json:"readonly"`
			} `json:"disks"`
		} `json:"config"`
	}
	if err := mon.api.Call(ctx, http.MethodGet, "/api/v1/vm.info", nil, &info); err != nil {
		return nil, err
	}

	var drives []driver.Drive
	for _, disk := range info.Config.Disks {
		drives = append(drives, driver.Drive{Name: disk.ID, Path: disk.Path, ReadOnly: disk.ReadOnly})
	}
	return drives, nil
}

// shapeOf returns the properties of a machine that both hosts of a live migration must share.
func shapeOf(b driver.Boot) string {
	if len(b.Devices) > 0 {
		return ""
	}

	entries := []string{
		fmt.Sprintf("vcpus=%d", b.VCPUs),
		fmt.Sprintf("memory=%d", b.MemoryMiB),
		"cpu=" + strconv.Quote(driver.CPUModel()),
	}
	for _, disk := range b.Disks {
		entries = append(entries, fmt.Sprintf("disk=%s,ro=%t,bytes=%d", disk.Name, disk.ReadOnly, disk.Bytes))
	}
	for _, nic := range b.NICs {
		entries = append(entries, "nic="+nic.MAC)
	}
	return strings.Join(entries, "\n")
}

// disksWithoutCopies returns the writable disks that another host can't have.
func disksWithoutCopies(b driver.Boot) (names []string) {
	for _, disk := range b.Disks {
		if !disk.ReadOnly && disk.Server == "" {
			names = append(names, disk.Name)
		}
	}
	return names
}

// retryInterval is the time between two attempts of a step that waits for the hypervisor.
const retryInterval = 5 * time.Millisecond

// retry calls try until that reports that it is done, or ctx ends.
func retry(ctx context.Context, try func() (isDone bool, _ error)) error {
	for {
		if isDone, err := try(); isDone {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(retryInterval):
		}
	}
}
