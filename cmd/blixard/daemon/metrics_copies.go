package daemon

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

var (
	descWithData = newDesc("vms_with_data", "Started VMs with data, by whether they would start elsewhere with it if their host were lost now.", "survives")
	descAtRisk   = newDesc("vm_at_risk", "1 for a started VM with copies that would not survive the loss of its host now.", "vm", "reason")
	descMissing  = newDesc("volume_missing_copies", "In-sync copies that a volume lacks. Volumes that have all are not listed.", "volume")
	descDiffers  = newDesc("volume_differing_bytes", "Size of the regions in which a copy differs from the writer. Equal copies are not listed.", "volume", "node")
	descCopies   = newDesc("volume_copies", "Copies of replicated volumes and disks, by state.", "state")
)

// collectCopies reports how well the data in a server's copy of the state is protected.
func collectCopies(view *cluster.State, gauge func(*prometheus.Desc, float64, ...string)) {
	var survivors, others float64
	view.VMs("", func(vm *logv1.VM) bool {
		needsData := vmspec.KeepsData(vm.Spec) && vm.Spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		needsData = needsData || record.IsTiedByShare(vm)
		if !needsData || !vm.Run || vm.Deleting || vm.Placement == nil || record.HasFinished(vm) {
			return true
		}
		risk := view.HostLossRisk(vm)
		if risk == "" {
			survivors++
			return true
		}
		others++
		if slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return !h.ReadOnly && copies.Wanted(view.VolumeByUID(h.Uid)) > 1 }) {
			gauge(descAtRisk, 1, vm.Name, string(risk))
		}
		return true
	})
	gauge(descWithData, survivors, "true")
	gauge(descWithData, others, "false")

	states := map[blixardv1.CopyState]float64{}
	view.Volumes(func(v *logv1.ClusterVolume) bool {
		r := resource.Replication(view, v)
		missing := float64(r.GetWantedCopies())
		for _, c := range r.GetCopies() {
			states[c.State]++
			if c.InSync && c.State != blixardv1.CopyState_COPY_STATE_ABSENT {
				missing--
			}
			if bytes := resource.DifferingBytes(c); bytes > 0 {
				gauge(descDiffers, float64(bytes), v.Name, c.Node)
			}
		}
		if missing > 0 && !v.Deleting && (v.Status.GetMade() || r.RestartVm != "") { // otherwise it has no data yet
			gauge(descMissing, missing, v.Name)
		}
		return true
	})
	for state, name := range blixardv1.CopyState_name {
		if state != 0 {
			gauge(descCopies, states[blixardv1.CopyState(state)], strings.ToLower(strings.TrimPrefix(name, "COPY_STATE_")))
		}
	}
}
