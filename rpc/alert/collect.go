package alert

import (
	"fmt"
	"maps"
	"slices"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/resource"
)

// Collect returns all problems in a state and in the certificates of its domains, however new they are. It reads each node, VM and volume.
func Collect(view *cluster.State, forecast backend.Forecast, certificates map[string]*blixardv1.DomainStatus, now time.Time) []*blixardv1.Alert {
	alerts := ofBugs(view)

	// These share code with the decisions. Their panic would end each leader in turn, before it has reported a bug.
	for _, collect := range []func() []*blixardv1.Alert{
		func() []*blixardv1.Alert { return ofNodes(view) },
		func() []*blixardv1.Alert { return OfVMs(view, now) },
		func() []*blixardv1.Alert { return ofKernels(view, now) },
		func() []*blixardv1.Alert { return ofCopies(view) },
		func() []*blixardv1.Alert { return ofFailovers(view, forecast) },
		func() []*blixardv1.Alert { return OfBackups(view, now) },
		func() []*blixardv1.Alert { return ofUpgrade(view) },
	} {
		if bug := cluster.Catch("alerts", func() { alerts = append(alerts, collect()...) }); bug != nil {
			alerts = append(alerts, bugAlert(bug))
		}
	}
	return append(alerts, ofCertificates(certificates)...)
}

// OfBackups returns the part of Collect that is about backups.
func OfBackups(view *cluster.State, now time.Time) (alerts []*blixardv1.Alert) {
	for _, problem := range corebackup.Problems(view, backup.ClockAt(view, now)) {
		alerts = append(alerts, &blixardv1.Alert{
			Type:    "Backup" + string(problem.Kind),
			Subject: nameSubject(problem.Subject),
			Message: problem.Message,
			Advice:  problem.Advice,
		})
	}
	return alerts
}

func nameSubject(subject corebackup.Subject) string {
	switch subject.Kind {
	case corebackup.KindVM, corebackup.KindVolume:
		return string(subject.Kind) + "/" + subject.Name
	case corebackup.KindCluster:
		return "cluster"
	}
	return "repository"
}

func ofBugs(view *cluster.State) (alerts []*blixardv1.Alert) {
	for bug := range view.Bugs {
		alerts = append(alerts, bugAlert(bug))
	}
	return alerts
}

func bugAlert(bug *logv1.Bug) *blixardv1.Alert {
	subject := "cluster"
	switch {
	case bug.Vm != "":
		subject = "vm/" + bug.Vm
	case bug.Volume != "":
		subject = "volume/" + bug.Volume
	}

	return &blixardv1.Alert{
		Type:    bugFound,
		Subject: subject + "/" + bug.Task,
		Message: text.Sentence(cluster.DescribeBug(bug)),
		Advice:  "report the bug with this message, and upgrade; the next leader tries the work again",
	}
}

func ofNodes(view *cluster.State) (alerts []*blixardv1.Alert) {
	for node := range view.Nodes {
		alerts = append(alerts, ofNode(node)...)
	}
	return alerts
}

func ofNode(node *logv1.Node) (alerts []*blixardv1.Alert) {
	wasRemoved := node.Lost
	if wasRemoved {
		return nil
	}

	if !record.Responds(node) {
		alerts = append(alerts, &blixardv1.Alert{
			Type:    hostLost,
			Subject: "node/" + node.Name,
			Message: node.Name + " does not respond",
			Advice:  "check the machine and its network; 'blixard vm list' shows the VMs that wait for it",
		})
	}

	// The last report of a silent host still counts, because the webhook would otherwise get the shortage as resolved.
	if shortage := node.Host.GetFacts().GetDiskShortage(); shortage != nil {
		alerts = append(alerts, &blixardv1.Alert{
			Type:    diskFull,
			Subject: "node/" + node.Name,
			Message: fmt.Sprintf("the disk of %s is nearly full, and needs %d MiB of free space", node.Name, shortage.NeededMib),
			Advice:  "'blixard system df " + node.Name + "' shows what uses the space, and how to get it back",
		})
	}
	return alerts
}

// ofGuest returns the problem that a running guest reports about itself, or that keeps it from working.
func ofGuest(vm *logv1.VM) []*blixardv1.Alert {
	reason := vocab.ReasonOf(vm.Status)
	hasProblem := slices.Contains([]vocab.VMReason{vocab.Degraded, vocab.BootFailed, vocab.BootOverdue, vocab.DiskHung}, reason)
	if !hasProblem || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return nil
	}

	advice := "see 'blixard logs " + vm.Name + "'"
	if reason == vocab.Degraded && len(vm.Status.Boot.GetFailedUnits()) > 0 {
		advice = "see 'blixard logs " + vm.Name + " --unit UNIT'"
	}
	return []*blixardv1.Alert{{
		Type:    vmDegraded,
		Subject: "vm/" + vm.Name,
		Message: "the VM " + vm.Name + " is unhealthy: " + text.Sentence(vm.Status.Message),
		Advice:  advice,
	}}
}

func downAlert(noun string, vm *logv1.VM) *blixardv1.Alert {
	message := "the " + noun + " " + vm.Name + " does not run"
	if why := text.Sentence(vm.Status.GetMessage()); why != "" {
		message += ": " + why
	}

	advice := fmt.Sprintf("see 'blixard vm explain %s'", record.VMName(vm))
	if vm.Status.GetAttempt() > 0 && !record.IsFailureBeforeBoot(vocab.ReasonOf(vm.Status)) {
		advice += fmt.Sprintf(" and 'blixard logs %s'", vm.Name)
	}
	return &blixardv1.Alert{Type: vmDown, Subject: "vm/" + vm.Name, Message: message, Advice: advice}
}

// isDown reports whether a VM does not run although its user expects that.
func isDown(vm *logv1.VM) bool {
	phase := vm.Status.GetPhase()
	if !vm.Run || vm.Deleting || phase == logv1.Phase_PHASE_RUNNING {
		return false
	}
	if vm.Paused && phase == logv1.Phase_PHASE_PAUSED {
		return false
	}
	if !record.HasFinished(vm) {
		return true
	}

	// The user of 'blixard run' has seen the exit code, but nobody watches the services of a project.
	isInProject := vm.Project != ""
	isOneOff := vm.Spec.GetRestartPolicy() == blixardv1.RestartPolicy_RESTART_POLICY_NEVER && !isInProject
	return phase == logv1.Phase_PHASE_FAILED && !isOneOff
}

func ofCopies(view *cluster.State) (alerts []*blixardv1.Alert) {
	for volume := range view.Volumes {
		name := view.ShownVolumeName(volume)
		replication := resource.Replication(view, volume)
		if missing := resource.MissingCopies(volume, replication); missing > 0 {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    copyMissing,
				Subject: "volume/" + name,
				Message: fmt.Sprintf("the volume %s lacks %d of its %d in-sync copies", name, missing, replication.WantedCopies),
				Advice:  "'blixard volume get " + name + "' shows each copy",
			})
		}

		for _, mirror := range replication.GetCopies() {
			if resource.DifferingBytes(mirror) == 0 {
				continue
			}
			alerts = append(alerts, &blixardv1.Alert{
				Type:    copyDiffers,
				Subject: "volume/" + name + "/" + mirror.Node,
				Message: fmt.Sprintf("the copy of the volume %s on %s differs from the writer", name, mirror.Node),
				Advice:  "check the disks of both hosts, and keep one version with 'blixard volume repair " + name + " --from HOST'",
			})
		}
	}
	return alerts
}

// ofFailovers returns the risks that no alert about a node or a copy covers.
func ofFailovers(view *cluster.State, forecast backend.Forecast) (alerts []*blixardv1.Alert) {
	add := func(alertType string, vm *logv1.VM, why string) {
		alerts = append(alerts, &blixardv1.Alert{
			Type:    alertType,
			Subject: "vm/" + vm.Name,
			Message: "the VM " + vm.Name + " would not survive the loss of its host, because " + why,
			Advice:  "'blixard vm explain " + vm.Name + "' shows why",
		})
	}

	view.VMs("", func(vm *logv1.VM) bool {
		// A VM that has never been built is down anyway, which has its own alert.
		wasBuilt := vm.Runner != nil || vm.Status.GetSpecGeneration() != 0
		if !wasBuilt || !view.ExpectsFailover(vm) {
			return true
		}

		switch risk := forecast(vm); {
		case risk == copies.NoSystem:
			add(systemMissing, vm, "no other host has its system")
		case risk == copies.NoHostFits && len(vm.CopyNodes) > 0:
			add(noFailoverHost, vm, "no host with its copies could run it")
		}
		return true
	})
	return alerts
}

func ofCertificates(certificates map[string]*blixardv1.DomainStatus) (alerts []*blixardv1.Alert) {
	for _, name := range slices.Sorted(maps.Keys(certificates)) {
		status := certificates[name]
		if status.Reason == "" {
			continue
		}

		alert := &blixardv1.Alert{Type: certificateMissing, Subject: "domain/" + name, Message: status.Message, Advice: status.Advice}
		if status.ExpireTime != nil {
			alert.Type = certificateExpiring
		}
		alerts = append(alerts, alert)
	}
	return alerts
}
