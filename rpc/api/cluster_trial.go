package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The report of a trial follows from the present state. All VMs start at once, as after a real restore, and some fail until
// their database runs. So a failure is not final, unlike in 'backup verify'.

const (
	// trialSettleTime is how long a VM without a health check must have run.
	trialSettleTime = 10 * time.Second
	// trialStartTimeout is how long a VM may stay in one phase of its start.
	trialStartTimeout = 10 * time.Minute
	// trialMaxFailures is the number of failures in a row after which the next start is not awaited.
	trialMaxFailures = 3
)

const (
	trialWaiting = blixardv1.TrialResult_TRIAL_RESULT_WAITING
	trialBack    = blixardv1.TrialResult_TRIAL_RESULT_BACK
	trialSkipped = blixardv1.TrialResult_TRIAL_RESULT_SKIPPED
	trialFailed  = blixardv1.TrialResult_TRIAL_RESULT_FAILED
)

// trialJudge decides what has come back in one state of a trial.
type trialJudge struct {
	view *cluster.State
	now  time.Time
	// awaitsHost is set while nothing can be said about what fits.
	awaitsHost bool
	// hasChosen is set once the trial has chosen a backup for any volume.
	hasChosen bool
	// mayProceed has the uids of the unpopulated volumes that have a host, or would get one.
	mayProceed map[string]bool
}

// reportTrial returns the result of a trial restore at a time.
func reportTrial(view *cluster.State, now time.Time) *blixardv1.TrialReport {
	trial := view.Meta().Trial
	start := trial.StartTime.AsTime()
	report := &blixardv1.TrialReport{OriginClusterId: trial.OriginClusterId, StartTime: trial.StartTime}
	if trial.DataTime != nil {
		report.DataDuration = durationpb.New(trial.DataTime.AsTime().Sub(start))
	}
	for _, change := range trial.Changes {
		report.Changes = append(report.Changes, text.Sentence(change))
	}

	judge := trialJudge{view: view, now: now, awaitsHost: view.AwaitsHostFacts(), mayProceed: map[string]bool{}}
	for volume := range view.Volumes {
		judge.hasChosen = judge.hasChosen || volume.IsTried
	}
	for volume := range view.VolumesToPopulate {
		judge.mayProceed[volume.Uid] = true
	}

	for volume := range view.Volumes {
		if volume.IsDeleting() || volume.IsReplaced() || volume.IsStaged() {
			continue
		}
		item := &blixardv1.TrialItem{Subject: "volume/" + view.ShownVolumeName(volume)}
		item.Result, item.Message = judge.ofVolume(volume)
		report.Items = append(report.Items, item)
	}

	view.VMs("", func(vm *logv1.VM) bool {
		if record.OriginOf(vm.Uid).GetGeneration() == view.Meta().Generation {
			return true
		}
		item := &blixardv1.TrialItem{Subject: "vm/" + vm.Name}
		item.Result, item.Message = judge.ofVM(view.WithDerivedStatus(vm))
		if item.Result == trialBack {
			item.Duration = durationpb.New(lastChangeOf(vm).Sub(start))
		}
		report.Items = append(report.Items, item)
		return true
	})
	return report
}

// lastChangeOf returns when the status of a VM or of one of its containers last changed.
func lastChangeOf(vm *logv1.VM) time.Time {
	last := vm.Status.GetChangeTime().AsTime()
	for _, container := range vm.Status.GetContainers() {
		if changed := container.ChangeTime.AsTime(); changed.After(last) {
			last = changed
		}
	}
	return last
}

func (j trialJudge) ofVolume(volume *logv1.ClusterVolume) (blixardv1.TrialResult, string) {
	message := volume.Status.GetMessage()
	isUnpopulated := volume.GetPending().GetPopulateFrom() != nil
	switch {
	case volume.GetLocating() != nil && !j.hasChosen:
		return trialFailed, "has no backup, or the trial was interrupted before it chose one; then repeat it with the sheet"
	case volume.GetLocating() != nil:
		return trialFailed, "has no backup; 'blixard cluster accept-disks --empty " + j.view.ShownVolumeName(volume) + "' continues without its data"
	case !volume.IsTried:
		return trialSkipped, "got no data from the trial"
	case !isUnpopulated && volume.Disk == bootspec.WritableLayerDisk:
		return trialBack, "has the container's files outside its volumes, with the right checksums"
	case !isUnpopulated:
		return trialBack, "has its data, with the right checksums"
	case text.PopulateFailed.Matches(message):
		return trialFailed, text.Sentence(message)
	case j.awaitsHost || j.mayProceed[volume.Uid]:
		return trialWaiting, text.Sentence(message)
	}
	return trialFailed, "was not read, because no host has room for it, or its VM can't start"
}

func (j trialJudge) ofVM(vm *logv1.VM) (blixardv1.TrialResult, string) {
	if why := j.view.WhyNotIsolated(vm); why != "" {
		return trialSkipped, "stays stopped, because " + text.Sentence(why)
	}

	switch {
	case !vm.Run:
		return trialSkipped, "is stopped"
	case vm.Paused:
		return trialSkipped, "is paused"
	case record.NeedsHost(vm):
		return j.ofUnplaced(vm)
	case vm.Placement == nil:
		return trialSkipped, "had ended before its backup"
	case j.awaitsSystem(vm):
		return trialWaiting, "waits for its system from the backup"
	case bootspec.IsPod(vm.Spec) && vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING:
		return j.ofPod(vm)
	}
	return j.ofGuest(vm)
}

// awaitsSystem reports whether a NixOS VM may only lack its system. Its host fails to fetch that until a server has read it from the backup.
func (j trialJudge) awaitsSystem(vm *logv1.VM) bool {
	hasOptedOut := vm.Spec.BackupSystem != nil && !*vm.Spec.BackupSystem
	if vm.Runner == nil || hasOptedOut || vm.Status.GetAttempt() > 0 {
		return false
	}

	trial := j.view.Meta().Trial
	since := cmp.Or(trial.DataTime, trial.StartTime).AsTime()
	return j.now.Sub(since) < trialStartTimeout
}

func (j trialJudge) ofUnplaced(vm *logv1.VM) (blixardv1.TrialResult, string) {
	if j.awaitsHost {
		return trialWaiting, "waits for its host"
	}
	if why := j.view.WhyNoHostFits(vm); why != "" {
		return trialFailed, why
	}

	result := trialFailed // the placement would have followed the last volume
	for _, volume := range j.view.HeldVolumes(vm) {
		ofVolume, _ := j.ofVolume(volume)
		switch ofVolume {
		case trialFailed:
			return trialFailed, "lacks the data of " + j.view.ShownVolumeName(volume)
		case trialWaiting:
			result = trialWaiting
		}
	}
	return result, text.Sentence(vm.Status.GetMessage())
}

// ofPod returns the worst result of the containers that should run.
func (j trialJudge) ofPod(vm *logv1.VM) (blixardv1.TrialResult, string) {
	worst := trialBack
	var clauses []string
	for _, container := range record.Containers(vm) {
		if !container.Run {
			continue
		}

		result, message := j.ofGuest(container)
		clauses = append(clauses, record.ContainerName(container)+" "+message)
		if result != trialBack && worst != trialFailed {
			worst = result
		}
	}
	return worst, cmp.Or(strings.Join(clauses, "; "), "runs, and its containers are stopped")
}

// ofGuest judges a placed VM, or a container of a running pod.
func (j trialJudge) ofGuest(vm *logv1.VM) (blixardv1.TrialResult, string) {
	status := vm.GetStatus()
	age := j.now.Sub(status.GetChangeTime().AsTime())
	boot := status.GetBoot()
	isUp := status.GetPhase() == logv1.Phase_PHASE_RUNNING && boot.GetState() != logv1.BootState_BOOT_STATE_BOOTING
	message := cmp.Or(text.Sentence(status.GetMessage()), "no details")
	isLate := status.GetChangeTime() != nil && age >= trialStartTimeout && status.Phase != logv1.Phase_PHASE_BUILDING

	switch {
	case record.HasFinished(vm) && status.GetPhase() == logv1.Phase_PHASE_STOPPED:
		return trialBack, "has ended without a failure"
	case status.GetPhase() == logv1.Phase_PHASE_FAILED, boot.GetState() == logv1.BootState_BOOT_STATE_FAILED:
		return trialFailed, "has failed: " + message
	case len(boot.GetFailedUnits()) > 0:
		return trialFailed, "has failed units: " + strings.Join(boot.FailedUnits, ", ")
	case status.GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY:
		return trialFailed, "fails its health check: " + text.Sentence(status.HealthMessage)
	case isUp && status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY:
		return trialBack, "is healthy"
	case isUp && vm.Spec.Health == nil && age >= trialSettleTime:
		return trialBack, "runs, but has no health check"
	case min(status.GetFailures(), status.GetAttempt()) >= trialMaxFailures: // failed downloads count as failures too
		return trialFailed, "keeps failing: " + cmp.Or(text.Sentence(status.LastFailure.GetMessage()), message)
	case isLate:
		return trialFailed, fmt.Sprintf("is not ready after %.0f minutes: %s", trialStartTimeout.Minutes(), message)
	}
	return trialWaiting, "is starting"
}
