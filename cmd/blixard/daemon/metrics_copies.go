package daemon

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/resource"
)

var (
	descWithData = newDesc("vms_with_data", "Started VMs with data, by whether they would start elsewhere with it if their host were lost now.", "survives")
	descAtRisk   = newDesc("vm_at_risk", "1 for a started VM with copies that would not survive the loss of its host now. The reason is "+
		"NoCopy (none is in sync), NoHostFits, NoQuorum, Waits (by its on_host_loss), LongLease or NoSystem (no other host has its "+
		"Nix system). NoSystem is also reported for a VM that needs no copies.", "vm", "reason")
	descMissing = newDesc("volume_missing_copies", "Missing in-sync copies of a volume, if any. A VM's own disk is named VM.DISK.UID.", "volume")
	descDiffers = newDesc("volume_differing_bytes", "Size of the regions in which a copy differs from the writer. Equal copies are not listed.", "volume", "node")
	descCopies  = newDesc("volume_copies", "Copies of replicated volumes and disks, by state: creating, catching_up, ready, outdated, absent, failed or removing.", "state")
)

// collectCopies reports how well the data in a server's copy of the state is protected.
func collectCopies(view *cluster.State, forecast backend.Forecast, gauge gaugeFunc) {
	collectHostLossRisks(view, forecast, gauge)
	collectVolumes(view, gauge)
}

// collectHostLossRisks reports which VMs would start elsewhere with their data if their host were lost.
func collectHostLossRisks(view *cluster.State, forecast backend.Forecast, gauge gaugeFunc) {
	var survivors, others float64
	view.VMs("", func(vm *logv1.VM) bool {
		hasData := needsItsData(vm) && isStarted(vm)
		expectsFailover := view.ExpectsFailover(vm)
		if !hasData && !expectsFailover {
			return true
		}

		risk := forecast(vm)

		// The other risks of a VM without data are those of each such VM, which blixard_critical_nodes counts.
		isReported := risk == copies.NoSystem || (risk != "" && hasData)
		if expectsFailover && isReported {
			gauge(descAtRisk, 1, vm.Name, string(risk))
		}
		if hasData && risk == "" {
			survivors++
		} else if hasData {
			others++
		}
		return true
	})

	gauge(descWithData, survivors, "true")
	gauge(descWithData, others, "false")
}

// needsItsData reports whether a VM can start on another host only together with its data.
func needsItsData(vm *logv1.VM) bool {
	if record.IsTiedByShare(vm) {
		return true
	}
	return vmspec.KeepsData(vm.Spec) && vm.Spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

// isStarted reports whether a VM should run, and has a host.
func isStarted(vm *logv1.VM) bool {
	if !vm.Run || vm.Deleting {
		return false
	}
	return vm.Placement != nil && !record.HasFinished(vm)
}

// collectVolumes reports the copies of all volumes.
func collectVolumes(view *cluster.State, gauge gaugeFunc) {
	states := map[blixardv1.CopyState]float64{}
	for volume := range view.Volumes {
		replication := resource.Replication(view, volume)
		for _, c := range replication.GetCopies() {
			states[c.State]++
			if differing := resource.DifferingBytes(c); differing > 0 {
				gauge(descDiffers, float64(differing), volume.Name, c.Node)
			}
		}

		if missing := resource.MissingCopies(volume, replication); missing > 0 {
			gauge(descMissing, float64(missing), volume.Name)
		}
	}

	for number, name := range blixardv1.CopyState_name {
		state := blixardv1.CopyState(number)
		if state != blixardv1.CopyState_COPY_STATE_UNSPECIFIED {
			gauge(descCopies, states[state], enumLabel(name, "COPY_STATE_"))
		}
	}
}
