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

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

// This file has what both sides of a live migration share: see send.go and receive.go. The head of core/cluster/migrate.go
// describes the protocol. cloud-hypervisor's own migration would break its invariants, so the hosts take these steps instead:
//
//	step                                                           after a failure, or a restart of a daemon
//	1. The source sends passes of the running guest.               The guest continues.
//	2. The source host pauses the guest, and sends the last        The source host resumes the guest.
//	   pass and the state of the devices.
//	3. The target confirms that it has the paused guest.           The source host resumes the guest.
//	   The source syncs each disk on all in-sync copies.
//	4. The source host durably records the hand-over, and          The next daemon kills it.
//	   then kills the hypervisor.
//	5. When all its processes have ended, the source host          If the target is lost, the VM boots on the source.
//	   reports the hand-over, which allows the switch.
//
// The target waits. Its host ends each stream with the command that leaves a guest paused, whatever the source sends.
// Only the switch allows a resume, and by then the source's process has ended. A freeze would not do, because the next
// lease thaws it.
//
// The source does not resume by itself. cloud-hypervisor does that only after a pause of its own, which follows the
// confirmation of a pass. The host confirms no pass of a running guest, and ends the connection instead. The last pass begins
// with a paused guest, which stays paused after any error. Its final command states that the guest was paused, and the host
// checks that before it sends the state. This also covers a guest that resets just before the pause, and so boots again in
// the same process.
//
// The memory is the newest. Only the host resumes the guest, and only after it has given up the stream. It can't after step 4,
// and a hand-over is recorded only for the stream that the target has confirmed. A target loads one stream in its life.
// So if the guest continues on the source while the target has an older state, a second attempt fails.
//
// The disks are equal. Since version 53, a pause waits for the guest's disk requests. The hypervisor doesn't sync them, so the
// host does in step 3. If the target's copy falls out of sync instead, the log has that before the sync returns, and the same
// entry ends the move.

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
		if !ctxtime.Sleep(ctx, retryInterval) {
			return context.Cause(ctx)
		}
	}
}
