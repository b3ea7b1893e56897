package daemon

import (
	"log/slog"
	"time"

	"github.com/blixard/blixard/core"
)

// logSuspensions logs which VMs were suspended, have continued or have ended between two values of Status.Suspensions.
func logSuspensions(log *slog.Logger, before, after []core.InstanceSuspension) {
	previous := map[string]core.InstanceSuspension{}
	for _, instance := range before {
		previous[instance.UID] = instance
	}

	for _, instance := range after {
		old, isKnown := previous[instance.UID]
		delete(previous, instance.UID)

		// A daemon that adopts an instance also learns of the suspensions before its own start.
		if isKnown && instance.Count > old.Count {
			length := time.Duration(instance.Last).Round(time.Millisecond)
			log.Info("a suspended VM continues", "vm", instance.Name, "uid", instance.UID, "suspended", length)
		}
		if instance.IsSuspended() && instance.Since != old.Since {
			log.Warn("a VM is suspended, because this host has no lease", "vm", instance.Name, "uid", instance.UID)
		}
	}

	for _, instance := range before {
		if _, hasEnded := previous[instance.UID]; hasEnded && instance.IsSuspended() {
			log.Warn("a suspended VM has ended without continuing", "vm", instance.Name, "uid", instance.UID)
		}
	}
}

// collectSuspensions reports the suspensions on this host. They need no quorum.
func collectSuspensions(status core.Status, out scrape) {
	out.gauge(descHostSuspended, float64(status.CountSuspended()))
	for _, instance := range status.Suspensions {
		out.gauge(descSuspended, oneIf(instance.IsSuspended()), instance.Name, instance.UID)
		out.counter(descSuspendedTime, time.Duration(instance.Total).Seconds(), instance.Name, instance.UID)
	}
}
