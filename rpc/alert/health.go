package alert

import (
	"fmt"
	"sort"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A host forgets the failures of a VM after a minute of work, so a database that runs out of memory every few minutes
// never has a backoff. The events show such a loop. Failures in quick succession count as one crash, because
// many programs fail a few times while their database restarts.
const (
	crashWindow = 30 * time.Minute
	crashGap    = time.Minute
	loopCrashes = 3
	// loopEnd is the time without a failure after which such a loop has ended.
	loopEnd = 10 * time.Minute
)

// countCrashes returns how often each VM has crashed recently, by its uid. A change by its user resets the number.
func countCrashes(view *cluster.State, now time.Time) map[string]int {
	counts := map[string]int{}
	lastFailure := map[string]time.Time{}
	view.Events(revisionBefore(view, crashWindow), func(event *logv1.Event) bool {
		at := time.Unix(0, event.WallTime)
		isRecentFailure := event.Type == string(vocab.EventVMFailed) && now.Sub(at) < crashWindow
		if !isRecentFailure || event.Index < view.VMByUID(event.VmUid).GetChangeRevision() {
			return true
		}

		if at.Sub(lastFailure[event.VmUid]) >= crashGap {
			counts[event.VmUid]++
		}
		lastFailure[event.VmUid] = at
		return true
	})
	return counts
}

// revisionBefore returns the revision after which no event is older than age. It searches by the logged time, which never
// goes back and is not faster than a clock.
func revisionBefore(view *cluster.State, age time.Duration) uint64 {
	return uint64(sort.Search(int(view.Revision()), func(revision int) bool {
		isRecent := true
		view.Events(uint64(revision), func(next *logv1.Event) bool {
			isRecent = next.LoggedTime+uint64(age) >= view.Meta().GetLoggedTime()
			return false
		})
		return isRecent
	}))
}

// ofRunning returns the problem of a running container, or nil. A VM that is not a pod is its own only container.
// crashes is the result of countCrashes for the VM.
func ofRunning(vm, container *logv1.VM, crashes int, now time.Time) *blixardv1.Alert {
	status := container.Status
	if !container.Run || container.Deleting || status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return nil
	}

	noun := "the VM " + container.Name
	if container != vm {
		noun = "the container " + container.Name
	}
	alert := &blixardv1.Alert{
		Type:    vmUnhealthy,
		Subject: "vm/" + container.Name,
		Advice:  fmt.Sprintf("see 'blixard vm get %s' and 'blixard logs %[1]s'", container.Name),
	}

	// The type is the same as between the runs, so that the time of a crash loop adds up.
	hasFailedRecently := status.LastFailure != nil && now.Sub(status.LastFailure.Time.AsTime()) < loopEnd
	hasFailedOften := status.Failures > 1 || crashes >= loopCrashes
	switch {
	case hasFailedRecently && hasFailedOften:
		alert.Type = vmDown
		alert.Message = noun + " keeps crashing: " + text.Sentence(status.LastFailure.GetMessage())
	case status.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY:
		alert.Message = noun + " fails its health check: " + text.Sentence(status.HealthMessage)
	case status.Health == logv1.HealthState_HEALTH_STATE_UNKNOWN && isResultOverdue(vm, container, now):
		alert.Message = noun + " has not become healthy, and its health check has no result"
	default:
		return nil
	}
	return alert
}

// isResultOverdue reports whether a health check has had the time for a result since the last report about its VM.
func isResultOverdue(vm, container *logv1.VM, now time.Time) bool {
	check := container.Spec.GetHealth()
	probes := max(check.GetHealthyThreshold(), check.GetUnhealthyThreshold()) + 1
	neededMs := int64(check.StartPeriodMs()) + int64(probes)*int64(check.IntervalMs())
	return now.Sub(vm.Status.GetChangeTime().AsTime()) > time.Duration(neededMs)*time.Millisecond
}

// isInFirstBuild reports whether a new VM is being built or fetched, which may take much longer than a restart.
func isInFirstBuild(vm *logv1.VM, now time.Time) bool {
	hasTried := vm.Status.GetAttempt() > 0 || vm.Status.GetFailures() > 0 || vm.HostLoss != nil
	isNew := now.Sub(vm.CreateTime.AsTime()) < time.Hour
	return vm.Status.GetPhase() == logv1.Phase_PHASE_BUILDING && isNew && !hasTried
}

// OfVMs returns the part of Collect that is about the VMs and the containers of pods.
func OfVMs(view *cluster.State, now time.Time) (alerts []*blixardv1.Alert) {
	crashes := countCrashes(view, now)
	isTemporary := temporaryUIDs(view)

	view.VMs("", func(vm *logv1.VM) bool {
		if isTemporary[vm.Uid] || isInFirstBuild(vm, now) {
			return true
		}
		vm = view.WithDerivedStatus(vm)
		if isDown(vm) {
			alerts = append(alerts, downAlert("VM", vm))
			return true
		}
		alerts = append(alerts, ofGuest(vm)...)

		// A pod runs even if its containers keep failing.
		for _, container := range record.Containers(vm) {
			hasReport := record.Named(vm.Status.GetContainers(), record.ContainerName(container)) != nil
			if hasReport && isDown(container) {
				alerts = append(alerts, downAlert("container", container))
			} else if alert := ofRunning(vm, container, crashes[vm.Uid], now); alert != nil {
				alerts = append(alerts, alert)
			}
		}
		return true
	})
	return alerts
}
