package alert

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// maxOutdatedDays is how long a VM may lack the current kernel without an alert.
const maxOutdatedDays = 30

// ofKernels returns an alert for each VM whose new kernel has failed, and one for all VMs that are outdated for too long.
func ofKernels(view *cluster.State, now time.Time) (alerts []*blixardv1.Alert) {
	var overdue []string
	view.VMs("", func(vm *logv1.VM) bool {
		kernel := view.KernelStatus(vm)
		if kernel.GetFailure() != "" && vm.Run {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    kernelFailed,
				Subject: "vm/" + vm.Name,
				Message: "the VM " + vm.Name + " is not patched: " + kernel.Failure,
				Advice: fmt.Sprintf("see 'blixard logs %s'; 'blixard vm restart %[1]s' tries again, "+
					"and 'blixard kernel use VERSION' chooses another kernel", vm.Name),
			})
		}

		isOutdated := kernel.GetOutdatedTime() != nil && vm.Spec.KernelVersion == ""
		if isOutdated && now.Sub(kernel.OutdatedTime.AsTime()) >= maxOutdatedDays*24*time.Hour {
			overdue = append(overdue, vm.Name)
		}
		return true
	})

	if len(overdue) == 0 {
		return alerts
	}
	return append(alerts, &blixardv1.Alert{
		Type:    kernelOutdated,
		Subject: "cluster",
		Message: fmt.Sprintf("these VMs have lacked the current kernel or agent for %d days: %s",
			maxOutdatedDays, text.Sentence(record.DescribeNames(overdue))),
		Advice: "'blixard kernel outdated' lists them, and 'blixard kernel upgrade' restarts them",
	})
}
