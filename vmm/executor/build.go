package executor

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// A Build may take an hour, so it runs in its own goroutine while the VM's queue handles other
// actions. Only startBuild and finishBuild run in the queue. A new Build cancels the VM's previous
// Build, and waits for it.

// activeBuild is a Build in progress.
type activeBuild struct{ done chan struct{} }

// waitDone reports whether the Build ends within the timeout. If so, its result is in the VM's
// queue.
func (b *activeBuild) waitDone(timeout time.Duration) bool {
	if b == nil {
		return true
	}
	select {
	case <-b.done:
		return true
	case <-time.After(timeout):
		return false
	}
}

// startBuild starts a Build in the background. A Nix VM first gets a directory and a record, so that
// a Remove also cleans up after a failed build.
func (v *vm) startBuild(action vmm.Action) {
	begin := time.Now()
	needsRecord := isNixSpec(action.Assignment.GetSpec()) || isOfflineTarget(action.Assignment)
	if needsRecord && v.rec == nil {
		if err := v.createRecord(action); err != nil {
			v.reportDone(action, begin, vmm.Done{}, err)
			return
		}
	}

	assignment := v.assignmentToBuild(action.Assignment)
	previous := v.activeBuild
	build := &activeBuild{done: make(chan struct{})}
	v.activeBuild = build

	ctx, cancel := v.withCancel(v.h.ctx, &v.stopBuild)
	v.mu.Lock()
	v.buildEnded = build.done
	v.mu.Unlock()

	v.h.workers.Go(func() {
		defer close(build.done)
		defer cancel()
		if previous != nil {
			<-previous.done
		}

		runner, err := v.buildWithVolumes(ctx, assignment, action.Import)
		err = markIfSuperseded(ctx, err)
		v.q.push(func() { v.finishBuild(build, action, begin, runner, err) })
	})
}

// buildWithVolumes does the slow part of a Build, outside of the VM's queue. The runner is nil unless Nix builds the VM.
func (v *vm) buildWithVolumes(ctx context.Context, assignment *logv1.Assignment, imports bool) (*logv1.Runner, error) {
	runner, err := v.runBuild(ctx, assignment)
	if err != nil {
		return nil, err
	}

	if err := v.takeOverFiles(ctx, assignment, runner); err != nil {
		return nil, err
	}
	if imports {
		if err := v.importOriginals(ctx, assignment); err != nil {
			return nil, err
		}
	}
	if mustPullVolumes(assignment) {
		if err := v.pullVolumes(ctx, assignment); err != nil {
			return nil, err
		}
	}
	return runner, nil
}

// buildDone returns a channel that is closed when the newest Build has ended. The receiver may be
// nil.
func (v *vm) buildDone() <-chan struct{} {
	if v != nil {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.buildEnded != nil {
			return v.buildEnded
		}
	}

	done := make(chan struct{})
	close(done)
	return done
}

// createRecord creates the directory and record of a VM that was never started here.
func (v *vm) createRecord(action vmm.Action) error {
	if err := v.h.disks.MkdirAll(v.paths.State); err != nil {
		return fmt.Errorf("create the VM's directory: %w", err)
	}

	rec := record{Record: vmrecord.Unstarted(action.Instance), Name: action.Assignment.Name}
	if isNixSpec(action.Assignment.Spec) {
		rec.Nix = &nixRunners{}
	}
	if err := v.replaceRecord(rec); err != nil {
		return err
	}
	v.sendReport()
	return nil
}

// finishBuild records and reports the result of buildWithVolumes.
func (v *vm) finishBuild(build *activeBuild, action vmm.Action, begin time.Time, runner *logv1.Runner, err error) {
	if v.activeBuild == build {
		v.activeBuild = nil
	}
	if v.h.ctx.Err() != nil {
		return // the host is closing: the next daemon plans again
	}

	var reports []vmm.Report
	if err == nil {
		reports, err = v.recordBuildResult(action, runner)
	}
	if isNixSpec(action.Assignment.GetSpec()) {
		v.updateNixRoots()
		v.h.desiredRoots.check() // a failure may be the first sign of a lost store
	}

	var done vmm.Done
	if err == nil { // a runner can be built and then rejected
		done.Runner = runner
	}
	v.reportDone(action, begin, done, err, reports...)
}

// recordBuildResult records the volumes and the runner of a successful Build. The reports are valid even with an error.
func (v *vm) recordBuildResult(action vmm.Action, runner *logv1.Runner) ([]vmm.Report, error) {
	var reports []vmm.Report
	if mustPullVolumes(action.Assignment) {
		err := v.recordArrival(action)
		reports = append(reports, v.buildReport())
		if err != nil {
			return reports, err
		}
	}
	if runner == nil {
		return reports, nil
	}

	// Other actions have run during the Build, so the VM may have been removed or replaced.
	if v.rec == nil || !v.rec.BelongsTo(action.Instance) {
		return reports, vmm.ErrSuperseded
	}
	v.rec.Nix = v.rec.Nix.recordBuild(runner.StorePath, action.Assignment.SpecGeneration)
	v.saveRecord()
	return reports, nil
}

// assignmentToBuild returns the assignment, with Fresh cleared if its spec already has a runner. Otherwise a
// daemon restart would repeat a fresh build.
func (v *vm) assignmentToBuild(a *logv1.Assignment) *logv1.Assignment {
	if v.builtRunner(a.SpecGeneration) != "" || a.Runner != nil {
		a = proto.CloneOf(a)
		a.Fresh = false
	}
	return a
}

// builtRunner returns the store path of the runner that this host has built for a spec generation, or "".
func (v *vm) builtRunner(generation uint32) string {
	if v.rec == nil {
		return ""
	}
	return v.rec.Nix.runnerFor(generation)
}

// runBuild fetches and builds everything that a start needs. The only VM state it touches is the
// build log, so it may run outside the queue.
func (v *vm) runBuild(ctx context.Context, assignment *logv1.Assignment) (*logv1.Runner, error) {
	if !isNixSpec(assignment.GetSpec()) {
		return v.fetchAndBuild(ctx, assignment, io.Discard)
	}

	log := &buildLog{
		path: v.h.paths.buildLogPath(v.uid),
		head: fmt.Sprintf("--- generation %d ---\n", assignment.SpecGeneration),
	}
	defer log.close()

	runner, err := v.fetchAndBuild(ctx, assignment, log)
	if err != nil {
		fmt.Fprintf(log, "failed: %v\n", err)
	}
	return runner, err
}

func (v *vm) fetchAndBuild(ctx context.Context, assignment *logv1.Assignment, log io.Writer) (*logv1.Runner, error) {
	drv, err := v.h.driverToStart(assignment)
	if err != nil {
		return nil, err
	}
	artifacts, err := v.h.builderFor(drv).RequiredArtifacts(assignment)
	if err != nil {
		return nil, err
	}

	for _, ref := range artifacts {
		if err := v.h.cfg.Store.Ensure(ctx, v.h.cfg.Fetcher, ref); err != nil {
			return nil, err
		}
	}
	return v.h.builderFor(drv).BuildVM(ctx, assignment, log)
}

// ensureBuilt returns the driver for an assignment, and the assignment with its Nix runner set. A
// Build has normally done the work, except for a fallback spec that this host has never built.
func (v *vm) ensureBuilt(ctx context.Context, assignment *logv1.Assignment) (driver.Driver, *logv1.Assignment, error) {
	drv, err := v.h.driverToStart(assignment)
	if err != nil {
		return nil, nil, err
	}

	if path := v.builtRunner(assignment.SpecGeneration); path != "" && isRunner(path) {
		assignment = proto.CloneOf(assignment)
		assignment.Runner = &logv1.Runner{StorePath: path}
		return drv, assignment, nil
	}

	ctx, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	if isNixSpec(assignment.Spec) {
		assignment = proto.CloneOf(assignment)
		assignment.Fresh = false
	}
	runner, err := v.runBuild(ctx, assignment)
	if runner != nil {
		assignment.Runner = runner
	}
	return drv, assignment, err
}

// isRunner reports whether a store path has the program that starts a Nix VM.
func isRunner(path string) bool {
	info, err := os.Stat(filepath.Join(path, "bin", "microvm-run"))
	return err == nil && info.Mode().IsRegular()
}
