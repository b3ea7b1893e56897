package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
)

// asBuilt returns the record that the backup of a VM has. While an update is not built, that record has the earlier
// spec with which the VM starts, so that a restore needs no build. The two specs must have the same disks for that.
func (d *draft) asBuilt(vm *logv1.VM) *logv1.VM {
	earlier := d.view.FallbackGeneration(vm)
	if earlier == nil || !haveSameDisks(earlier.Spec, vm.Spec) {
		return vm
	}

	d.warnf("the backup has an earlier spec of the VM (generation %d), because the newest one is not built", earlier.SpecGeneration)
	earlier = vmspec.WithDataPoliciesOf(earlier, vm)
	vm = logv1.Shallow(vm)
	vm.SpecGeneration = earlier.SpecGeneration
	vm.Spec = earlier.Spec
	vm.WrittenSpec = earlier.WrittenSpec
	vm.Pins = earlier.Pins
	vm.Runner = earlier.Runner
	return vm
}

func haveSameDisks(a, b *blixardv1.VMSpec) bool {
	isSameDisk := func(x, y vmspec.OwnDisk) bool { return x.Name == y.Name && x.Format == y.Format }
	isSameMount := func(x, y *blixardv1.VolumeMount) bool { return logv1.Equal(x, y) }
	return slices.EqualFunc(vmspec.OwnDisks(a), vmspec.OwnDisks(b), isSameDisk) && slices.EqualFunc(a.Volumes, b.Volumes, isSameMount)
}

// addSystems stores the Nix systems that a subject needs, unless the repository has them. With repair, restic gets each
// system, and stores the parts that the repository has lost.
func (d *draft) addSystems(ctx context.Context, kind backup.Kind, repair bool) error {
	switch kind {
	case backup.KindVM:
		d.addSystemOfVM(ctx, d.manifest.Vm)
	case backup.KindCluster:
		d.addSystemsOfCluster(ctx, repair)
	}
	return context.Cause(ctx)
}

// addSystemOfVM makes a failure a gap. A system can be built again, so its loss must not cost the backup of data that can't.
func (d *draft) addSystemOfVM(ctx context.Context, vm *logv1.VM) {
	if !backup.HasSystem(vm.Spec) {
		return
	}

	err := d.addSystem(ctx, vm, record.SystemPath(vm.Spec, vm.Runner), false)
	switch {
	case err == nil:
	case vm.Runner == nil:
		d.warnf("the backup has no system, because the VM is not built yet")
	default:
		d.gap = apierr.FailedPrecondition(fmt.Sprintf("not the system: %v", err),
			"'blixard vm get "+vm.Name+"' shows the hosts that have the system; if none is left, deploy the VM again")
	}
}

// addSystemsOfCluster stores the system with which each VM of the state starts. The VM's own backup may be older than the
// state, and it reports a lost system, so a failure is only a warning here.
func (d *draft) addSystemsOfCluster(ctx context.Context, repair bool) {
	var lacking []string
	d.view.VMs("", func(vm *logv1.VM) bool {
		_, isCovered := backup.SubjectOf(d.view, vm.Uid)
		if !isCovered || !backup.HasSystem(vm.Spec) {
			return true
		}

		path, isBuilt := d.view.StartingSystem(vm)
		if err := d.addSystem(ctx, vm, path, repair); err != nil && isBuilt {
			lacking = append(lacking, fmt.Sprintf("%s: %v", vm.Name, err))
		}
		return ctx.Err() == nil
	})

	if len(lacking) > 0 {
		d.warnf("the backup lacks %d of the systems, such as that of %.300s", len(lacking), lacking[0])
	}
}

// addSystem adds a system of a VM to the summary. path is "" if it is not known yet.
func (d *draft) addSystem(ctx context.Context, vm *logv1.VM, path string, repair bool) error {
	if slices.ContainsFunc(d.summary.Systems, func(other *logv1.SavedSystem) bool { return other.StorePath == path }) {
		return nil
	}

	saved := d.listing.System(d.summary.ClusterId, path)
	if saved == nil || repair {
		written, err := d.copySystem(ctx, vm, path)
		if err == nil {
			saved = written
		} else if saved == nil {
			return err
		}
	}
	d.summary.Systems = append(d.summary.Systems, saved)
	return nil
}

// maxHolderTries keeps a failure of the repository from reading the system from each holder.
const maxHolderTries = 3

// copySystem stores a system from the first holder that sends all of it.
func (d *draft) copySystem(ctx context.Context, vm *logv1.VM, path string) (*logv1.SavedSystem, error) {
	// The report of the VM's own host may be under way.
	holders := d.view.Holders(path)
	if own := vm.GetPlacement().GetNodeId(); own != 0 && vm.Runner != nil && !slices.Contains(holders, own) {
		holders = append(slices.Clone(holders), own)
	}

	var firstErr error
	for _, id := range holders[:min(len(holders), maxHolderTries)] {
		host := d.view.Node(id)
		if host == nil {
			continue
		}

		saved, addedBytes, err := d.Repository.WriteSystem(ctx, path, func(ctx context.Context, w io.Writer) error {
			return d.Hosts.CopyClosure(ctx, host, path, d.withProgress(w))
		})
		if err == nil {
			d.summary.AddedBytes += addedBytes
			return saved, nil
		}
		if firstErr == nil {
			firstErr = fmt.Errorf("copy %s from %s: %w", path, host.Name, err)
		}
	}

	if firstErr == nil {
		return nil, errors.New("no host has " + path)
	}
	return nil, firstErr
}

// withProgress reports the bytes of a system, so that a long copy does not count as stalled.
func (d *draft) withProgress(w io.Writer) io.Writer {
	return chunk.Writer(func(data []byte) error {
		d.systemBytes += uint64(len(data))
		d.Report.Progress(d.summary.ReadBytes + d.systemBytes)
		_, err := w.Write(data)
		return err
	})
}
