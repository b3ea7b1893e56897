package deployer

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// In a world with pods, the project has further services, each with a volume of its name. Two of them may also mount
// the volume of another, so each deploy may form, extend or split a pod.
const (
	cron = "app-cron"
	mail = "app-mail"
	php  = "app-php"
	// setup is a job in the pod of cron, which waits for it.
	setup = world.JobPrefix + "-setup"
)

var sharingServices = []string{cron, mail, php, setup}

// Sharing has the services whose volumes mail and php also mount; their own names stand for none. With the zero value,
// the project lacks all these services.
type Sharing struct{ Mail, PHP string }

// DrawSharing returns a random Sharing for a workload with pods, and otherwise the zero value.
func DrawSharing(r *rand.Rand, workload *client.Workload) Sharing {
	if workload.Pods == 0 {
		return Sharing{}
	}
	return Sharing{Mail: chance.Pick(r, mail, cron), PHP: chance.Pick(r, php, mail, cron)}
}

// volumeSharedBy returns the second volume of a service, or its own.
func (s Sharing) volumeSharedBy(service string) string {
	switch service {
	case mail:
		return s.Mail
	case php:
		return s.PHP
	}
	return cron
}

// groupOf returns the same name for all services that must be in one VM.
func (s Sharing) groupOf(service string) string { return s.volumeSharedBy(s.volumeSharedBy(service)) }

// addSharingServices adds what Source.Sharing describes. The services have the image of the web server, and always work.
func (s Source) addSharingServices(project *rollout.Project) {
	for _, name := range sharingServices {
		service := &rollout.Service{Name: name, Spec: newSpec(s.Web % len(images))}
		for _, volume := range slices.Compact([]string{name, s.Sharing.volumeSharedBy(name)}) {
			service.Spec.Volumes = append(service.Spec.Volumes, &blixardv1.VolumeMount{Volume: volume, MountPoint: "/" + volume})
		}

		switch name {
		case setup:
			service.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
			service.Spec.Health = nil
		case cron:
			service.DependsOn = []rollout.Dependency{{Service: setup, Condition: rollout.Completed}}
		case php:
			service.DependsOn = []rollout.Dependency{{Service: cron, Condition: rollout.Healthy}}
		}

		volume := &blixardv1.CreateVolumeRequest{Name: name, Spec: &blixardv1.VolumeSpec{SizeBytes: 64 * blixardv1.MiB}}
		project.Volumes = append(project.Volumes, rollout.Resource[*blixardv1.CreateVolumeRequest]{Create: volume})
		project.Services = append(project.Services, service)
	}
}

// hasSharingService reports whether a VM is named after one of these services, as their pods are too.
func hasSharingService(vm *logv1.VM) bool {
	return slices.ContainsFunc(sharingServices, func(service string) bool { return strings.Contains(vm.GetName(), service) })
}

// hasStoppedCron reports whether a VM has the service that php depends on, and that service is stopped or paused.
func hasStoppedCron(vm *logv1.VM) bool {
	return slices.ContainsFunc(record.Containers(vm), func(container *logv1.VM) bool {
		return strings.HasSuffix(container.Spec.Service, cron) && (!container.Run || container.Paused)
	})
}

// refusedPod returns a pod that the rehearsal of a plan has refused or found no host for, or nil.
// The command executes no such plan, because it would delete VMs that it can't replace.
func refusedPod(plan *rollout.Plan) *rollout.Change {
	for _, change := range plan.Changes() {
		isRefused := change.Outcome.GetRefusal() != nil || change.Outcome.GetNoHostReason() != ""
		if isRefused && len(change.Containers()) > 0 {
			return change
		}
	}
	return nil
}

// lacksRoom reports whether a new pod has no host, or the host of an existing one is too small for its update.
func lacksRoom(outcome *blixardv1.VMOutcome) bool {
	shortages := []*text.Template{text.HostCPUs, text.HostCPUsOnly, text.HostMemory, text.HostMemoryOnly, text.HostDisk, text.HostDiskOnly}
	isCause := func(shortage *text.Template) bool { return shortage.IsIn(outcome.Refusal.GetMessage()) }
	return outcome.NoHostReason != "" || slices.ContainsFunc(shortages, isCause)
}

// checkPods checks that a successful deploy has left each of these services once, with its image and its volume, and
// in one VM with exactly those that share its data.
func (d *Deploy) checkPods(view *cluster.State) {
	w := d.user.w
	vmOfGroup := map[string]string{}
	var found []string
	for _, vm := range projectVMs(view) {
		if !hasSharingService(vm) {
			continue
		}

		containers := record.Containers(vm)
		group := d.Sharing.groupOf(ownVolumeOf(containers[0]))
		if other := vmOfGroup[group]; other != "" {
			w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %s is apart from %s", d.LockSession, d.Source, vm.Name, other)
		}
		vmOfGroup[group] = vm.Name

		for _, container := range containers {
			service := ownVolumeOf(container)
			found = append(found, service)
			hasImage := container.WrittenSpec.GetImage().Reference == images[d.Web%len(images)]
			if d.Sharing.groupOf(service) != group || !hasImage || !strings.HasSuffix(container.Spec.Service, service) {
				w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %s has {%v}", d.LockSession, d.Source, container.Name, container.WrittenSpec)
			}
		}
		d.checkGuest(view, vm)
	}

	want := sharingServices
	if d.Options.Down || d.Sharing == (Sharing{}) {
		want = nil
	}
	slices.Sort(found)
	if !slices.Equal(found, want) {
		w.FailRun(Complete, "the deploy %d of %+v has succeeded with the services %v, want %v", d.LockSession, d.Source, found, want)
	}
}

func ownVolumeOf(container *logv1.VM) string { return container.WrittenSpec.Volumes[0].Volume }
