package executor

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/guestconn"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/backup"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// vm is one VM of this host. Methods run in the VM's queue or before it starts, unless documented
// otherwise. Other goroutines may use the fields below mu.
type vm struct {
	h     *Host
	uid   string
	paths driver.Dir
	q     *queue

	// The newest instance.
	rec       *record // nil if the VM has no directory
	alive     bool    // the instance may have a process
	ready     bool    // the hypervisor has reported a guest that runs or is paused
	paused    bool
	diskFull  bool      // paused because the host's disk is full
	killed    bool      // the executor killed the instance, possibly bypassing its shim
	startedAt time.Time // start time for Config.Booted; zero once reported, or if adopted

	// The connections to the instance: see instance.go.
	shim        *shimclient.Shim   // nil if not connected
	monitor     driver.Monitor     // nil unless the instance is alive
	monitorID   uint64             // identifies the current monitor connection
	unwatch     context.CancelFunc // nil unless the instance is watched
	exited      context.Context    // ends with the processes of the watched instance
	bootWatcher *bootWatcher       // nil if the guest does not report its boot

	// Containers: see pod.go.
	pod      *vmm.Pod           // of the newest instance; nil unless that is a pod
	unfollow context.CancelFunc // nil unless its containers are watched

	// Suspensions: see suspension.go.
	suspension    suspensionTracker // any goroutine may use it
	storedGuest   guestState        // the content of guestStateFile
	postponedStop *vmm.Action       // waits for the thaw, or nil

	// Memory: see memory.go.
	reservation  reservation
	sustainedMiB uint64

	// Live migration.
	incoming  vmm.Incoming       // on a target: the progress
	receiving bool               // on a target: a memory stream was admitted
	sending   *outgoingMigration // on a source: the migration in progress, or nil
	outgoing  vmm.Outgoing       // on a source: the status to report

	// Snapshots and templates.
	resyncing bool   // a resync of the guest is in progress
	clockless string // the uid of a snapshot whose restore has failed with driver.ErrNoClock
	savePause pauseTracker
	template  *templates.Template // of the start in progress, or nil
	mustBoot  shim.Instance       // must not use a template

	secrets      *guestconn.SecretCache
	stopDelivery context.CancelFunc // nil unless deliverSecrets is in progress

	backups backup.Slot // any goroutine may use it

	activeBuild *activeBuild // the Build in progress, or nil

	spawning    sync.Mutex // held while a shim is spawned; guards the next two fields
	wasSpawned  bool       // this daemon has spawned or adopted an instance
	abandonedBy uint64     // the id of the newest Abandon, or 0

	mu         sync.Mutex         // guards the fields below
	diskStats  diskStatsFunc      // nil without a monitor that has disk counters
	buildEnded <-chan struct{}    // closed when the newest Build has ended; nil before the first
	stopBuild  context.CancelFunc // cancels the newest Build
	stopStart  context.CancelFunc // cancels the build, download or restore of a Start
	stopSave   context.CancelFunc // cancels a Snapshot, or the pause for a backup
}

func (h *Host) newVM(uid string) *vm {
	return &vm{
		h:       h,
		uid:     uid,
		q:       newQueue(),
		paths:   driver.Dir{Run: h.paths.runOf(uid), State: h.paths.stateOf(uid), Console: h.paths.consolePath(uid)},
		secrets: guestconn.NewSecretCache(uid, h.cfg.Secret, h.cfg.Log),
	}
}

// runAction executes an action and reports its result. A Build is only started here, and is answered
// when it ends.
func (v *vm) runAction(action vmm.Action) {
	ctx, cancel := context.WithCancel(v.h.ctx)
	defer cancel()

	v.cancelSuperseded(action.Verb)
	if action.Verb == vmm.Build {
		v.prefetchSecrets(action.Assignment.GetSpec().GetSecrets())
		v.startBuild(action)
		return
	}

	begin := time.Now()
	var image *logv1.SnapshotImage
	var err error
	if action.Verb == vmm.Snapshot {
		image, err = v.takeSnapshot(ctx, action)
	} else {
		err = v.dispatchAction(ctx, action)
	}
	if v.h.ctx.Err() != nil {
		return // the host is closing: the next daemon plans again
	}

	v.deliverSecrets()

	// Without a record, the report has only the uid.
	report := v.buildReport()
	if report.Liveness == vmm.Absent {
		report.Instance = action.Instance
	}
	v.reportDone(action, begin, vmm.Done{Image: image}, err, report)
}

// reportDone reports the result of an action that started at begin, and drops a VM that has nothing
// left.
func (v *vm) reportDone(action vmm.Action, begin time.Time, done vmm.Done, err error, reports ...vmm.Report) {
	done.Action = action.ID
	done.UID = v.uid

	if err != nil {
		done.Err = err.Error()
		done.Remedy = advice.RemedyOf(err)
		var missing *missingDisks
		if errors.As(err, &missing) {
			done.Missing = missing.uids
			done.AwaitsMount = errors.Is(err, errNotMounted)
		}
		v.h.cfg.Log.Warn("an operation failed", "operation", action.Verb, "vm", action.Instance, "err", err)
	}

	v.h.reportAnswered(action.Verb, begin, err)
	v.sendWithReports(vmm.Observed{Done: []vmm.Done{done}, Reports: reports})

	hasNothingLeft := v.rec == nil && !v.alive && v.activeBuild == nil
	if hasNothingLeft {
		v.h.forgetVM(v)
	}
}

// reportAnswered calls Config.Answered for an action that started at begin and has ended with err.
func (h *Host) reportAnswered(verb vmm.Verb, begin time.Time, err error) {
	if h.cfg.Answered == nil {
		return
	}

	result := "ok"
	if errors.Is(err, vmm.ErrSuperseded) {
		result = "overtaken"
	} else if err != nil {
		result = "failed"
	}
	h.cfg.Answered(verb, result, time.Since(begin))
}

// cancelSuperseded cancels slow work that a new action makes pointless. Any goroutine may call it.
//   - Kill and Remove cancel a Build, the preparation of a Start, and a Snapshot.
//   - Build cancels the previous Build.
//   - Stop cancels a Snapshot.
func (v *vm) cancelSuperseded(verb vmm.Verb) {
	var superseded []context.CancelFunc

	v.mu.Lock()
	defer v.mu.Unlock()
	switch verb {
	case vmm.Kill, vmm.Remove:
		superseded = append(superseded, v.stopBuild, v.stopStart, v.stopSave)
	case vmm.Build:
		superseded = append(superseded, v.stopBuild)
	case vmm.Stop:
		superseded = append(superseded, v.stopSave)
	}

	for _, cancel := range superseded {
		if cancel != nil {
			cancel()
		}
	}
}

// withCancel derives a context, and stores its cancel function in stop for cancelSuperseded. The
// pointer must refer to a field that mu guards.
func (v *vm) withCancel(ctx context.Context, stop *context.CancelFunc) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	v.mu.Lock()
	defer v.mu.Unlock()
	*stop = cancel
	return ctx, cancel
}

// withRequestTimeout calls do with the time limit of one request to a hypervisor.
func withRequestTimeout(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	return do(ctx)
}

// dispatchAction executes an action whose only result is an error.
func (v *vm) dispatchAction(ctx context.Context, action vmm.Action) error {
	switch action.Verb {
	case vmm.Start, vmm.Receive:
		return v.startInstance(ctx, action)
	case vmm.TakeOver:
		return v.takeOver(ctx, action.Instance, action.Assignment)
	case vmm.Send:
		return v.startSend(action)
	case vmm.CancelMigration:
		return v.cancelSend(action.Instance)
	case vmm.Stop:
		v.recordCause(action)
		return v.stopGuest(ctx, action)
	case vmm.Pause:
		return v.pauseGuest(ctx, action.Instance)
	case vmm.Resume:
		return v.resumeGuest(ctx, action.Instance)
	case vmm.Balloon:
		return v.resizeMemory(ctx, action)
	case vmm.Switch:
		return v.beginSwitch(action)
	case vmm.Kill:
		v.recordCause(action)
		return v.killInstance(ctx, action.Instance)
	case vmm.Rebind:
		return v.rebindLease(ctx, action)
	case vmm.Remove:
		return v.removeFiles(action)
	case vmm.StartContainer, vmm.StopContainer:
		v.sendContainerAction(action)
		return nil
	}
	return fmt.Errorf("unknown operation %v", action.Verb)
}

// checkInstance rejects an action for another instance, such as a stale action for an earlier
// attempt.
func (v *vm) checkInstance(i shim.Instance) error {
	if v.rec.Instance != i {
		return fmt.Errorf("%v is not running on this host, but %v is", i, v.rec.Instance)
	}
	return nil
}

// isMigrating reports whether the guest is being sent, or belongs to another host.
func (v *vm) isMigrating() bool { return v.sending != nil || v.rec.BelongsElsewhere() }

// isGuestRunning reports whether the guest is ready, and neither paused nor suspended.
func (v *vm) isGuestRunning() bool { return v.ready && !v.paused && !v.suspension.isSuspended() }

// markIfSuperseded wraps an error with vmm.ErrSuperseded if ctx, a context of withCancel, has ended.
func markIfSuperseded(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %w", vmm.ErrSuperseded, err)
	}
	return err
}
