package restore

import (
	"context"
	"fmt"
	"io"
	"slices"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// chooseSystem finds the Nix system of a VM in the repository.
func (p *plan) chooseSystem(vm *plannedVM) error {
	saved := vm.saved.Vm
	path := record.SystemPath(saved.Spec, saved.Runner)
	if path == "" {
		return nil
	}

	if i := slices.IndexFunc(vm.backup.Systems, func(s *logv1.SavedSystem) bool { return s.StorePath == path }); i >= 0 {
		vm.system = vm.backup.Systems[i]
		return nil
	}

	// A restore can use a system from elsewhere, but such a backup must not pass its check.
	if p.req.Isolated && saved.Runner != nil && corebackup.HasSystem(saved.Spec) {
		return apierr.FailedPrecondition("the backup of "+saved.Name+" lacks its system", "make a new one: 'blixard backup create "+saved.Name+"'")
	}
	vm.system = p.listing.System(vm.backup.ClusterId, path)
	if vm.system == nil && len(p.state.Holders(path)) == 0 {
		p.note("The backup of %s has no system, and no host has it. The VM needs its source or a binary cache to start.", saved.Name)
	}
	return nil
}

// startsSavedSystem reports whether the restored VM has the system in the repository, and needs no build.
func (vm *plannedVM) startsSavedSystem() bool {
	return vm.system != nil && vm.system.StorePath == record.SystemPath(vm.op.Generation.Spec, vm.op.Generation.Runner)
}

// chooseSystemHost chooses the host that gets the system of a VM, from which all others copy it. fork has the restored VM.
func (p *plan) chooseSystemHost(vm *plannedVM, fork *cluster.State) {
	if !vm.startsSavedSystem() {
		return
	}

	// A holder needs nothing from the repository, and the VM's host needs nothing from another one.
	candidates := slices.Concat(p.state.Holders(vm.system.StorePath), []uint64{
		fork.VM(vm.op.Name).GetPlacement().GetNodeId(),
		p.state.NodeByName(vm.host).GetId(),
	})
	for _, id := range candidates {
		if acceptsSystem(p.state.Node(id)) {
			vm.op.SystemNodeId = id
			return
		}
	}

	for host := range cluster.Find[*logv1.Node](p.state, "", index.HasNix) {
		if acceptsSystem(host) {
			vm.op.SystemNodeId = host.Id
			return
		}
	}
	p.note("No responding host has Nix, so the system of %s stays in the backup. Restore the VM again when such a host has joined.", vm.op.Name)
}

// acceptsSystem reports whether a node, which may be nil, is a responding host with Nix.
func acceptsSystem(node *logv1.Node) bool {
	return node.GetHost().GetFacts().GetNix() && record.Responds(node)
}

// copySystem brings the system of a VM into the store of its chosen host.
func (r *run) copySystem(ctx context.Context, vm *plannedVM) error {
	if vm.system == nil {
		return nil
	}
	progress := r.beginStep("reading the system of " + vm.backup.Name)

	wasRead := false
	if host := r.plan.state.Node(vm.op.SystemNodeId); host != nil {
		err := r.populator.System(ctx, vm.system, host, func(done, total uint64) {
			wasRead = done == total
			progress(done, total)
		})
		if err != nil {
			return err
		}
	}
	if wasRead || !r.plan.req.Isolated {
		return nil
	}

	// The check of a backup must not rely on what the cluster still has.
	content, err := r.populator.Repository.OpenSystem(ctx, vm.system, func(done uint64) { progress(done, vm.system.Bytes) })
	if err != nil {
		return fmt.Errorf("read the system %s: %w", vm.system.StorePath, err)
	}
	defer content.Close()
	if _, err := io.Copy(io.Discard, content); err != nil {
		return fmt.Errorf("read the system %s: %w", vm.system.StorePath, err)
	}
	return nil
}
