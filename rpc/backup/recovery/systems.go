package recovery

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/backup/repository"
)

// The new hosts of a recovered cluster have empty Nix stores. The state already tells each host which systems it must keep,
// and the host keeps looking for them. So the worker only puts a system without a holder into the store of one such host.
// That host finds the system at its next try, and reports it. The others then copy it from there.

// lostSystem is a system that no host has, with a host that needs it.
type lostSystem struct {
	storePath string
	hostID    uint64
}

// lostSystems returns the systems with which VMs would start, and which no responding host has.
func lostSystems(view *cluster.State) (lost []lostSystem) {
	responds := func(id uint64) bool { return record.Responds(view.Node(id)) }
	isListed := map[string]bool{}
	view.VMs("", func(vm *logv1.VM) bool {
		path, _ := view.StartingSystem(vm)
		if path == "" || vm.Deleting || isListed[path] || slices.ContainsFunc(view.Holders(path), responds) {
			return true
		}

		keepers := slices.Concat([]uint64{vm.GetPlacement().GetNodeId()}, vm.PreparedNodes)
		if i := slices.IndexFunc(keepers, responds); i >= 0 {
			lost = append(lost, lostSystem{storePath: path, hostID: keepers[i]})
			isListed[path] = true
		}
		return true
	})
	return lost
}

// systemsWorker is the part of a Worker that populates the Nix stores.
type systemsWorker struct {
	*Worker
	// tried has the last attempt for each system that is still lost. A success counts too, because its report takes time.
	tried map[lostSystem]failure
}

// populateDue makes one attempt for each lost system whose delay has passed.
func (w *systemsWorker) populateDue(ctx context.Context) {
	view, err := w.Store.State(ctx, backend.Stale)
	if err != nil || view == nil || view.BackupConfig() == nil || !w.isInCharge(view) {
		return
	}

	lost := lostSystems(view)
	maps.DeleteFunc(w.tried, func(system lostSystem, _ failure) bool { return !slices.Contains(lost, system) })
	due := slices.DeleteFunc(lost, func(system lostSystem) bool { return time.Since(w.tried[system].at) < w.tried[system].delay })
	if len(due) == 0 {
		return
	}

	if err := w.populate(ctx, view, due); err != nil && ctx.Err() == nil {
		w.Log.Warn("failed to read the systems of VMs from the backups; trying again", "error", err)
	}
	for _, system := range due {
		w.tried[system] = w.tried[system].again()
	}
}

// populate writes those of the systems that the repository has.
func (w *systemsWorker) populate(ctx context.Context, view *cluster.State, systems []lostSystem) error {
	repo, err := w.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return err
	}
	defer repo.Close()
	listing, err := repo.List(ctx)
	if err != nil {
		return err
	}

	populator := populate.Populator{Hosts: w.Hosts, Repository: repo}
	for _, system := range systems {
		saved := listing.System(record.OriginID(view.Meta()), system.storePath)
		if saved == nil {
			continue
		}

		host := view.Node(system.hostID)
		w.Log.Info("copying a system from the backups", "path", saved.StorePath, "host", host.Name, "bytes", saved.Bytes)
		if err := populator.System(ctx, saved, host, func(_, _ uint64) {}); err != nil && ctx.Err() == nil {
			w.Log.Warn("failed to copy a system from the backups; trying again", "path", saved.StorePath, "host", host.Name, "error", err)
		}
	}
	return nil
}

// warnOfSystems names the VMs whose built system is in no backup.
func (p *plan) warnOfSystems(listing *repository.Listing) {
	var names []string
	p.state.VMs("", func(vm *logv1.VM) bool {
		path, isBuilt := p.state.StartingSystem(vm)
		if isBuilt && !vm.Deleting && listing.System(record.OriginID(p.state.Meta()), path) == nil {
			names = append(names, vm.Name)
		}
		return true
	})

	if len(names) > 0 {
		p.warnings = append(p.warnings, fmt.Sprintf("no backup has the system of %s. "+
			"Such a VM starts only if a host or a binary cache has its system, or when it is built again from its source", strings.Join(names, ", ")))
	}
}
