package executor

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// startInstance executes a Start or a Receive. Safety depends on the order of its steps:
//
//  1. No other instance may use the VM's files.
//  2. The disks are checked against the previous record, before the new record replaces it.
//  3. The new record is durable before the instance gets taps, volumes or a process, so the next daemon can release them.
//  4. The shim starts last.
//
// After an error in the first two steps, the previous record stays. A later error becomes the exit of the new instance.
func (v *vm) startInstance(ctx context.Context, action vmm.Action) error {
	traces := v.settleProcesses()
	if v.isAliveAs(action.Instance) {
		return nil
	}
	if err := v.rec.core().CheckUnused(action.Instance, traces); err != nil {
		return fmt.Errorf("can't start %v: %w", action.Instance, err)
	}

	if v.wasTemplateStartInterrupted() {
		v.mustBoot = action.Instance
	}
	v.startedAt = time.Now()

	// Get the kernel and the images, or the Nix runner.
	drv, built, err := v.ensureBuilt(ctx, action.Assignment)
	if err != nil {
		return err
	}
	action.Assignment, err = v.withSnapshotRunner(built, action.Restore)
	if err != nil {
		return err
	}

	if err := v.unlinkImages(); err != nil {
		return err
	}
	if err := v.resolveRestore(); err != nil {
		return fmt.Errorf("put back the disks from before a restore: %w", err)
	}

	// Prepare the new record. Until it is complete, v.rec is the previous one.
	rec := v.newRecord(drv, action)
	if err := v.skipFinishedRestore(&action, rec); err != nil {
		return err
	}
	if err := v.claimDisks(action, rec); err != nil {
		return err
	}
	if err := v.claimOriginals(action.Assignment); err != nil {
		return err
	}
	if err := v.createDirs(); err != nil {
		return fmt.Errorf("create the VM's directories: %w", err)
	}
	rec.User, err = v.userFor(action.Assignment, rec.User)
	if err != nil {
		return err
	}
	plugs, err := v.h.planNetworks(action.Assignment, rec)
	if err != nil {
		return err
	}

	// The refusal counts as an attempt, so that a deploy which has restarted the VM reports it.
	if err := v.h.checkNoOriginalIsOn(ctx, action.Assignment); err != nil {
		return v.refuseNixStart(rec, vocab.OriginalOn, err)
	}
	if err := v.checkTakeOverIsComplete(ctx, action.Assignment); err != nil {
		return v.refuseNixStart(rec, vocab.StartFailed, err)
	}

	// From here on, the VM reports the new instance.
	v.beginInstance(rec)
	if err := rec.writeFile(v.paths.State); err != nil {
		return v.failStart(vocab.StartFailed, err)
	}

	if err := v.attachNetworks(action.Assignment, plugs); err != nil {
		return v.abortStart(vocab.StartFailed, fmt.Errorf("attach the VM to its networks: %w", err))
	}
	if rec.Nix != nil {
		v.updateNixRoots()
	}
	if err := network.CheckPortsFree(action.Assignment.Spec); err != nil {
		return v.abortStart(vocab.PortTaken, err)
	}

	// Open the disks and build the command. This step sets v.template if the VM can start from one.
	v.template = nil
	command, err := v.startCommand(ctx, drv, action)
	defer v.template.Close()
	if errors.Is(err, replica.ErrShrunk) || errors.Is(err, replica.ErrOutdated) {
		return v.abortStart(vocab.CopyLost, err)
	}
	if err != nil {
		return v.abortStart(vocab.StartFailed, err)
	}

	if v.rec.Loading {
		return v.startFromTemplate(ctx, action, command)
	}
	if err := v.spawnShim(ctx, action, command); err != nil {
		return err
	}
	if action.Restore.GetMemory() {
		return v.resumeFromSnapshot(ctx, action)
	}
	return nil
}

// newRecord returns the record for a start, with the values that follow from the action and from the previous record.
func (v *vm) newRecord(drv driver.Driver, action vmm.Action) *record {
	assignment := action.Assignment
	rec := &record{
		Record:      v.rec.core().NextAttempt(action, v.h.leases.dir, v.h.bootID),
		Name:        assignment.Name,
		Hypervisor:  assignment.Hypervisor,
		Volumes:     storage.VolumesOf(assignment),
		ReservedMiB: vmm.PartialReservationMiB(assignment.GetSpec()),
	}
	if restorer, ok := drv.(driver.Restorer); ok {
		rec.Machine = restorer.MachineName(assignment.Spec)
		rec.HypervisorVersion = v.h.installed(rec.Hypervisor).version
	}
	if bootspec.HasPrograms(assignment.Spec.GetBoot()) {
		rec.Token = rand.Text()
	}

	// These values outlast an attempt.
	var runners *nixRunners
	if v.rec != nil {
		rec.User = v.rec.User
		runners = v.rec.Nix
	}
	if isNixSpec(assignment.Spec) {
		rec.Nix = runners.recordBoot(assignment)
		rec.Hypervisor = microvm.HypervisorOf(rec.Nix.Booted) // the placement of a package may precede its build
	}
	return rec
}

// createDirs creates the VM's state directory and run directory.
func (v *vm) createDirs() error {
	if err := v.h.disks.MkdirAll(v.paths.State); err != nil {
		return err
	}
	return durable.MkdirAll(v.paths.Run, 0o700)
}

// beginInstance makes rec the VM's record, and resets the state that belonged to the previous instance.
func (v *vm) beginInstance(rec *record) {
	v.rec = rec
	v.killed = false
	v.postponedStop = nil
	v.suspension.reset(shim.Suspension{})
	v.incoming = vmm.Opening
	v.outgoing = vmm.Outgoing{}
}

// startCommand prepares a Start or Receive, saves the machine's properties in the record, and
// returns the command for the shim.
func (v *vm) startCommand(ctx context.Context, drv driver.Driver, action vmm.Action) (driver.Command, error) {
	v.rec.Resumed = action.Verb == vmm.Receive || action.Restore.GetMemory()
	v.rec.Secrets = action.Assignment.GetSpec().GetSecrets()
	v.rec.SecretsDue = len(v.rec.Secrets) > 0

	fetchCtx, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	if err := v.secrets.Refresh(fetchCtx, v.rec.Secrets); err != nil {
		return driver.Command{}, err
	}

	command, err := v.prepareStart(ctx, drv, action)
	if err != nil {
		return command, err
	}
	if err := v.h.recordLocations(action.Assignment); err != nil {
		return command, err
	}
	if err := v.recordCommand(command); err != nil {
		return command, err
	}

	// whyUnsupported reads the record from the disk, so this check follows the write.
	if v.rec.SecretsDue {
		if why := v.h.whyUnsupported(v.uid, logv1.Capability_CAPABILITY_AGENT); why != "" {
			return command, errors.New("the guest can't get its secrets: " + why)
		}
	}

	if action.Verb == vmm.Receive {
		return v.incomingCommand(drv, command)
	}
	return command, nil
}

// prepareStart creates the files for a start or a restore, and returns the command.
func (v *vm) prepareStart(ctx context.Context, drv driver.Driver, action vmm.Action) (driver.Command, error) {
	if action.Restore == nil {
		return v.bootCommand(ctx, drv, action)
	}

	ctx, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	if err := v.restoreDisks(ctx, drv, action.Assignment, action.Restore, v.rec); err != nil {
		err = storage.WrapDiskFull(err, storage.ErrSnapshotFull)
		return driver.Command{}, fmt.Errorf("start from the snapshot %s: %w", action.Restore.Name, err)
	}

	command, err := v.bootCommand(ctx, drv, action)
	if err != nil {
		return command, err
	}
	if action.Restore.Memory {
		return command, nil // resumeFromSnapshot commits the restore after it has loaded the memory
	}
	return command, v.commitRestore() // the guest boots from the restored disks at once
}

// bootCommand returns the command for a start. With memory from a snapshot, the hypervisor waits for
// LoadMemory.
func (v *vm) bootCommand(ctx context.Context, drv driver.Driver, action vmm.Action) (driver.Command, error) {
	boot, err := v.resolveBoot(ctx, drv, action)
	if err != nil {
		return driver.Command{}, err
	}
	if err := v.addProxies(&boot); err != nil {
		return driver.Command{}, err
	}

	v.template = v.openTemplate(ctx, drv, action, boot)
	if v.template != nil {
		v.rec.Template = v.template.Name
		v.rec.Loading = true
		return drv.(*qemu.Driver).PrepareFromTemplate(ctx, boot, v.template)
	}

	if err := driver.AddProgram(action.Assignment, &boot); err != nil {
		return driver.Command{}, err
	}
	if !action.Restore.GetMemory() {
		return drv.PrepareCommand(ctx, boot)
	}

	snapshotDir := v.h.snapshots.Dir(action.Restore.Uid)
	if v.rec.Nix != nil {
		return v.nixResumeCommand(ctx, boot, snapshotDir)
	}
	boot.KeepClock = v.clockless == action.Restore.Uid
	return drv.(driver.Restorer).PrepareRestore(ctx, boot, snapshotDir)
}

// resolveBoot creates the files for one start, such as disks.
func (v *vm) resolveBoot(ctx context.Context, drv driver.Driver, action vmm.Action) (driver.Boot, error) {
	nics, err := v.nicsOf(action.Assignment)
	if err != nil {
		return driver.Boot{}, err
	}

	// A process and a Nix runner have no image, and find their data in a working directory.
	if _, buildsItself := drv.(driver.Builder); buildsItself {
		boot := driver.Boot{Assignment: action.Assignment, Instance: action.Instance, Dir: v.dirWithUser(), NICs: nics}
		err := v.openWorkDir(ctx, &boot)
		return boot, err
	}

	boot, err := v.h.images().prepareBoot(ctx, v.dirWithUser(), action.Assignment, action.Instance)
	if err != nil {
		return boot, err
	}
	boot.Token = v.rec.Token
	boot.NICs = nics
	boot.AwaitClient = action.AwaitClient
	err = v.h.serveDisks(v.rec, &boot)
	return boot, err
}

// recordCommand durably records the volumes, paths and properties of the machine that a command will run.
func (v *vm) recordCommand(command driver.Command) error {
	for i := range v.rec.Volumes {
		v.rec.Volumes[i].Created = !v.rec.Incoming
	}
	if err := v.recordRunnerPaths(keepSizes); err != nil {
		return fmt.Errorf("record the shares and images of the VM: %w", err)
	}

	v.rec.Shape = command.Shape
	v.rec.WritableDrives = command.WritableDrives
	v.rec.BootMiB = command.BalloonMiB
	if !v.rec.Resumed { // the size of a resumed guest is unknown until the next query
		v.rec.MemoryMiB = command.BalloonMiB
	}
	return v.rec.writeFile(v.paths.State)
}

// spawnTimeout is how long a shim may take to start.
const spawnTimeout = 30 * time.Second

// spawnShim starts the shim and monitors the instance. After an error, the instance counts as alive
// unless it certainly cannot run.
func (v *vm) spawnShim(ctx context.Context, action vmm.Action, command driver.Command) error {
	start, err := v.prepareShim(action, command)
	if err != nil {
		return v.abortStart(vocab.StartFailed, err)
	}

	ctx, cancel := context.WithTimeout(ctx, spawnTimeout)
	defer cancel()
	conn, err := v.spawnUnlessAbandoned(ctx, action, start)
	if err != nil {
		return v.settleFailedSpawn(err)
	}

	v.shim = conn
	v.setAlive()
	v.rec.Exit = nil
	v.watchInstance()
	return nil
}

// prepareShim creates the files, pipes and cgroup that a command needs, and returns the content of the start file.
func (v *vm) prepareShim(action vmm.Action, command driver.Command) (shim.Start, error) {
	if err := v.markLogs(action); err != nil {
		return shim.Start{}, err
	}
	if err := v.rec.expectBoot(v.paths, action.Assignment.GetInterfaces()); err != nil {
		return shim.Start{}, fmt.Errorf("prepare for the guest's boot report: %w", err)
	}
	if err := v.storePod(action.Assignment); err != nil {
		return shim.Start{}, fmt.Errorf("record the containers of the pod: %w", err)
	}

	if err := v.grantFileAccess(action, command); err != nil {
		return shim.Start{}, fmt.Errorf("give the hypervisor access to the VM's files: %w", err)
	}
	if v.rec.User != nil && !command.Jailed {
		needsTaps := v.rec.Plugs > 0
		command.User = v.h.withAccess(*v.rec.User, command.Argv[0], needsTaps)
	}
	if err := v.h.takeDevices(action.Assignment, &command); err != nil {
		return shim.Start{}, err
	}

	if err := v.dirWithUser().CreatePipes(command); err != nil {
		return shim.Start{}, fmt.Errorf("create the pipes of the hypervisor: %w", err)
	}
	cgroup, err := v.prepareCgroup(action)
	if err != nil {
		return shim.Start{}, err
	}

	return shim.Start{
		Instance:     action.Instance,
		Host:         action.Host,
		Page:         v.rec.Lease.Page,
		Argv:         command.Argv,
		Env:          command.Env,
		Dir:          command.Dir,
		Stdin:        command.Stdin,
		Console:      command.Output,
		Logs:         command.Logs,
		PIDNamespace: command.PIDNamespace,
		User:         command.User,
		Steps:        command.Steps,
		Inherit:      command.Inherit,
		Cgroup:       cgroup,
		Suspends:     v.h.suspends(action.Assignment.GetSpec()),
		Locks:        v.dirsToLock(),
	}, nil
}

// settleFailedSpawn determines whether an instance may run although its spawn has failed with err, and returns the
// error of the start.
func (v *vm) settleFailedSpawn(err error) error {
	if v.h.ctx.Err() != nil {
		return err // the host is closing: the next daemon checks the instance
	}

	// Even without a process now, a slow shim can start the instance until its start file is gone.
	mayRun := v.findTraces().MayHaveProcess() || !v.cancelStart()
	if mayRun {
		v.setAlive()
		v.ensureWatched()
		return fmt.Errorf("start: %w", err)
	}

	switch {
	case errors.Is(err, shimclient.ErrLapsed):
		return v.abortStart(vocab.Lapsed, err)
	case errors.Is(err, shimclient.ErrExec):
		return v.abortStart(vocab.BootFailed, err)
	default:
		return v.abortStart(vocab.StartFailed, err)
	}
}

// setAlive marks the instance as alive, with a guest that has not been reported yet.
func (v *vm) setAlive() {
	v.alive = true
	v.ready = false
	v.paused = false
}

// abortStart is failStart for an instance that has no process, but may have resources.
func (v *vm) abortStart(reason vocab.VMReason, err error) error {
	v.releaseResources()
	return v.failStart(reason, err)
}

// refuseNixStart is failStart for the record of a NixOS VM that has not begun.
func (v *vm) refuseNixStart(rec *record, reason vocab.VMReason, err error) error {
	rec.Nix.Up = false // a teardown would delete the interfaces of the original, which have the same names
	v.beginInstance(rec)
	return v.failStart(reason, err)
}

// failStart records an exit that no shim has recorded, and returns err.
func (v *vm) failStart(reason vocab.VMReason, err error) error {
	v.rec.Exit = &vmm.Exit{Code: 1, Reason: reason, Message: err.Error(), Remedy: advice.RemedyOf(err)}
	v.saveRecord()
	return err
}
