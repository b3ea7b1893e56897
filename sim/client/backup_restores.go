package client

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// One client brings VMs and volumes of other clients back from backups, with the commands of package rpc/backup/restore.
// It is less careful than that package: it doesn't rehearse, may choose a wrong host, doesn't always wait for the data
// or for a stop, and abandons some restores. The state must refuse what would lose data.

// savedVM is a backup. The world gives each staged volume new content, so the records are enough.
type savedVM struct {
	vm      *logv1.VM
	volumes []*logv1.ClusterVolume
}

// backupRestore is one restore, and the backups for the next ones.
type backupRestore struct {
	*client
	backups []savedVM

	session uint64
	stage   *logv1.StageVolumesOp
	op      *logv1.RestoreBackupOp
	// staged are the volumes of op, in the order of stage.
	staged []*logv1.RestoredVolume
}

// next takes a backup and begins a restore, until the world is healed.
func (r *backupRestore) next() {
	r.afterThinking(func() {
		r.takeBackup()
		if len(r.backups) == 0 {
			r.next()
			return
		}

		// As the command does, the client takes the lock of the VM's project.
		saved := chance.Pick(r.choice, r.backups[len(r.backups)-1], chance.Pick(r.choice, r.backups...))
		begin := &logv1.SessionOp{}
		if project := saved.vm.Project; project != "" {
			begin.Lock = rollout.Lock(project)
		}

		r.beginOp(NewOperation(begin), func(op *Operation) {
			r.session = op.session
			r.plan(saved)
			r.send(r.stage, r.onStaged)
		})
	})
}

func (r *backupRestore) takeBackup() {
	const keptBackups = 6

	// The VMs of the ordinary clients follow a sequential model, which has no restores.
	vms := slices.DeleteFunc(world.SortedValues(r.w.Newest.VMs), func(vm *logv1.VM) bool { return !IsExplored(vm.Name) })
	if len(vms) == 0 {
		return
	}

	// A pod has more to lose than its disks once a job has finished, above all if the job has failed.
	hasFinishedJob := func(vm *logv1.VM) bool { return slices.ContainsFunc(vm.DesiredContainers, record.IsRunFinished) }
	if i := slices.IndexFunc(vms, hasFailedJob); i >= 0 {
		vms = append(vms, slices.Repeat(vms[i:i+1], 2*len(vms))...)
	} else if i := slices.IndexFunc(vms, hasFinishedJob); i >= 0 {
		vms = append(vms, vms[i], vms[i])
	}

	saved := savedVM{vm: chance.Pick(r.choice, vms...)}
	for _, hold := range saved.vm.Volumes {
		if volume := r.w.Newest.Volumes[hold.Volume]; !hold.Leaving && volume.IsCreated() {
			saved.volumes = append(saved.volumes, volume)
		}
	}
	r.backups = append(r.backups, saved)
	r.backups = r.backups[max(0, len(r.backups)-keptBackups):]
}

// hasFailedJob reports whether a container of a pod has finished with another exit code than 0.
func hasFailedJob(vm *logv1.VM) bool {
	return slices.ContainsFunc(vm.DesiredContainers, func(c *logv1.DesiredContainer) bool { return record.IsRunFinished(c) && c.ExitCode != 0 })
}

// plan draws the restore of a VM in place, of only its named volumes, or of a temporary duplicate.
func (r *backupRestore) plan(saved savedVM) {
	mode := r.choice.IntN(5)
	r.op = &logv1.RestoreBackupOp{Temporary: mode == 0}
	isOnlyVolumes := mode == 1 && slices.ContainsFunc(saved.volumes, func(v *logv1.ClusterVolume) bool { return v.Owner == "" })

	vm := r.restoredVM(saved.vm)
	if !isOnlyVolumes {
		r.op.Vms = append(r.op.Vms, vm)
	}
	r.stage = &logv1.StageVolumesOp{Host: r.w.Newest.VMs[vm.Name].GetPlacement().GetNode(), Beside: vm.Generation.Spec}
	if r.stage.Host == "" {
		r.stage.Host = r.w.Newest.Nodes[vm.ShareNodeId].GetName()
	}
	if r.choice.IntN(10) == 0 {
		r.stage.Host = chance.Pick(r.choice, r.w.Machines...).NodeName
	}

	r.staged = nil
	for _, volume := range saved.volumes {
		restored := &logv1.RestoredVolume{Name: volume.Disk}
		if volume.Owner != "" {
			vm.Disks = append(vm.Disks, restored)
		} else {
			restored = &logv1.RestoredVolume{Name: r.volumeName(volume.Name), Spec: volume.Spec, Project: volume.Project, Tags: volume.Tags}
			restored.ReplacesUid = r.w.Newest.Volumes[restored.Name].GetUid()
			r.op.Volumes = append(r.op.Volumes, restored)
		}

		r.staged = append(r.staged, restored)
		wanted := &logv1.StagedVolume{SizeMib: volume.Spec.SizeMib, Format: volume.Spec.Format, Sparse: volume.OvercommitMilli != 0}
		if !r.op.Temporary {
			wanted.Key = &logv1.RestoreKey{Target: vm.Name + "/" + restored.Name, Content: fmt.Append(nil, volume.Uid, saved.vm.SpecGeneration)}
		}
		r.stage.Volumes = append(r.stage.Volumes, wanted)
	}
}

// restoredVM returns a saved VM without its disks.
func (r *backupRestore) restoredVM(saved *logv1.VM) *logv1.RestoredVM {
	generation := proto.CloneOf(&logv1.Generation{Spec: saved.Spec, WrittenSpec: saved.WrittenSpec, Pins: saved.Pins})
	vm := &logv1.RestoredVM{Name: saved.Name, Generation: generation, Project: saved.Project, Tags: saved.Tags, DesiredContainers: saved.DesiredContainers}
	vm.ExistingPaths = vmspec.DataPaths(saved.Spec, saved.Runner)
	if r.choice.IntN(2) == 0 { // otherwise the state must refuse a share that has been imported since
		vm.ReuseOriginals = vmspec.DataPaths(saved.Spec, nil)
	}
	if r.choice.IntN(3) > 0 { // otherwise no host is known to have the paths, as in another cluster
		vm.ShareNodeId = saved.ShareNodeId
	}
	if r.op.Temporary {
		vm.Name = fmt.Sprint(generatedPrefix, "check-", r.session)
	}

	vm.Uid = r.w.Newest.VMs[vm.Name].GetUid()
	if r.op.Temporary {
		vmspec.EditContainers(generation.Spec, r.separate)
		vmspec.EditContainers(generation.WrittenSpec, r.separate)
	}

	startsSavedSystem := backup.HasSystem(saved.Spec) && vmspec.SameBuild(saved.Spec, generation.Spec)
	if vm.Uid == saved.Uid || startsSavedSystem {
		generation.Runner = saved.Runner
	}
	if vm.Uid != saved.Uid && startsSavedSystem {
		world.Emit(r.w, world.SystemChosen{VM: vm.Name, Spec: saved.Spec, Path: saved.Runner.GetStorePath()})
	}
	return vm
}

// separate gives the container of a duplicate its own volumes, and takes it out of the service of its original (docs/spec/backup.md).
func (r *backupRestore) separate(container bootspec.Container) {
	container.Spec.Service = ""
	container.Spec.Domains = nil
	for _, nic := range container.Spec.Interfaces {
		nic.Ports = nil
	}

	for _, mount := range container.Spec.Volumes {
		mount.Disk = vmspec.DiskOf(mount)
		mount.Volume = r.volumeName(mount.Volume)
	}
}

func (r *backupRestore) volumeName(saved string) string {
	if r.op.Temporary {
		return fmt.Sprint(saved, "-", r.session)
	}
	return saved
}

// send submits an operation in the session.
func (r *backupRestore) send(op proto.Message, done func(*Operation)) {
	if r.w.Phase != world.Safety {
		return
	}
	cmd := proto.CloneOf(commandOf(op))
	cmd.Session = r.session
	r.beginOp(&Operation{Verb: Explore, Name: OpName(cmd), Command: cmd}, done)
}

func (r *backupRestore) onStaged(op *Operation) {
	if op.Error != nil || op.Unknown {
		r.end()
		return
	}
	for i, volume := range r.staged {
		volume.StagedUid = op.items[i].Uid
	}

	r.await(r.isPopulated, func() {
		running := slices.DeleteFunc(r.affectedVMs(), func(vm *logv1.VM) bool { return !vm.Run || record.HasFinished(vm) })
		r.power(running, false, func() {
			r.await(r.areStopped, r.interfere)
		})
	})
}

// interfere sometimes lets another user change what the restore is about to replace, and then continues the restore.
func (r *backupRestore) interfere() {
	vms := slices.DeleteFunc(r.affectedVMs(), func(vm *logv1.VM) bool { return r.isOfProgram(vm.Name, vm.Project) })
	if len(vms) == 0 || r.w.Phase != world.Safety || r.choice.IntN(4) > 0 {
		r.putInPlace()
		return
	}

	name := chance.Pick(r.choice, vms...).Name
	op := chance.Pick[proto.Message](r.choice,
		&logv1.DeleteVMOp{Name: name, Volumes: r.choice.IntN(3) > 0},
		&logv1.PowerOp{Name: name, Run: true},
		&logv1.MigrateVMOp{Name: name, Offline: true},
	)
	r.beginOp(NewOperation(op), func(*Operation) {
		r.await(func() bool { return r.choice.IntN(4) == 0 }, r.putInPlace)
	})
}

func (r *backupRestore) putInPlace() {
	for _, vm := range r.op.Vms {
		if runner := vm.Generation.Runner; runner != nil && backup.HasSystem(vm.Generation.Spec) {
			vm.SystemNodeId = r.w.RestoreSystem(runner.StorePath)
		}
	}

	r.send(r.op, func(*Operation) {
		r.power(r.affectedVMs(), true, func() {
			r.await(func() bool { return r.choice.IntN(10) == 0 }, r.end) // the guests run for a while
		})
	})
}

func (r *backupRestore) isPopulated() bool {
	return !slices.ContainsFunc(world.SortedValues(r.w.Newest.Volumes), func(v *logv1.ClusterVolume) bool {
		isOurs := slices.ContainsFunc(r.staged, func(staged *logv1.RestoredVolume) bool { return staged.StagedUid == v.Uid })
		return isOurs && !v.IsCreated()
	})
}

func (r *backupRestore) areStopped() bool {
	return !slices.ContainsFunc(r.affectedVMs(), func(vm *logv1.VM) bool { return !vm.Deallocated })
}

// affectedVMs returns the VMs that have the name of the restored one, or hold a volume with a restored name.
func (r *backupRestore) affectedVMs() []*logv1.VM {
	isRestored := func(hold *logv1.VolumeHold) bool {
		return slices.ContainsFunc(r.op.Volumes, func(v *logv1.RestoredVolume) bool { return v.Name == hold.Volume })
	}
	return slices.DeleteFunc(world.SortedValues(r.w.Newest.VMs), func(vm *logv1.VM) bool {
		isNamed := len(r.op.Vms) > 0 && r.op.Vms[0].Name == vm.Name
		isAffected := isNamed || slices.ContainsFunc(vm.Volumes, isRestored)
		return !isAffected || !IsExplored(vm.Name)
	})
}

// power starts or stops some VMs, one after the other.
func (r *backupRestore) power(vms []*logv1.VM, run bool, then func()) {
	if len(vms) == 0 {
		then()
		return
	}
	r.send(&logv1.PowerOp{Name: vms[0].Name, Run: run}, func(*Operation) { r.power(vms[1:], run, then) })
}

// await renews the session until a condition holds, or until the client times out.
func (r *backupRestore) await(holds func() bool, then func()) {
	if holds() || r.choice.IntN(25) == 0 {
		then()
		return
	}

	// Users usually restart a failed job before this restore has ended.
	isSaved := func(saved savedVM) bool { return hasFailedJob(saved.vm) }
	if !slices.ContainsFunc(r.backups, isSaved) && slices.ContainsFunc(world.SortedValues(r.w.Newest.VMs), hasFailedJob) {
		r.takeBackup()
	}

	r.w.RunLater(int64(time.Second), func() {
		if r.w.Phase == world.Safety && !r.w.IsOver() {
			r.beginOp(&Operation{Verb: RenewSession, session: r.session}, func(*Operation) { r.await(holds, then) })
		}
	})
}

// end ends or abandons the session, and continues with the next restore.
func (r *backupRestore) end() {
	if r.session == 0 || r.choice.IntN(3) == 0 {
		r.next()
		return
	}
	r.beginOp(&Operation{Verb: EndSession, session: r.session}, func(*Operation) { r.next() })
}
