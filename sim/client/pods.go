package client

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Some clients run pods whose containers share a volume. They start and stop single containers, and treat a whole pod as
// the clients in containers.go treat their VMs.

// containerNames are the containers that a pod may have. Each may depend on those before it.
var containerNames = []string{"db", world.JobPrefix, "web-1", "web-2", "side"}

// usePods begins the next operation of such a client.
func (c *client) usePods() { c.beginCommand(commandOf(c.drawPodOp())) }

func (c *client) drawPodOp() proto.Message {
	r := c.choice
	name := fmt.Sprint("app-pod", r.IntN(3))
	if op := c.nextPreparation(name); op != nil {
		return op
	}

	vm := c.w.Newest.VMs[name]
	container := chance.Pick(r, containerNames...)
	stopped := chance.Pick(r, nil, nil, nil, []string{container})
	graceMs := chance.Pick(r, nil, nil, new(uint32(0)), new(uint32(9000)))

	switch draw := r.IntN(40); {
	case vm == nil:
		return &logv1.CreateVMOp{Name: name, Spec: c.drawPod(name), StoppedContainers: stopped}
	case draw < 5:
		return &logv1.PowerOp{Name: name, Container: container, StopGraceMs: graceMs}
	case draw < 11:
		return &logv1.PowerOp{Name: name, Container: container, Run: true}
	case draw < 15:
		return &logv1.PowerOp{Name: name, Container: container, Run: true, Restart: true, StopGraceMs: graceMs}
	case draw < 19:
		detached := chance.Pick(r, nil, allVolumePaths())
		spec := c.drawPod(name)
		c.avoidRefusedReplace(spec, vm.Spec)
		return &logv1.UpdateVMOp{Name: name, Spec: spec, Restart: r.IntN(4) > 0, StoppedContainers: stopped, DetachPaths: detached}
	case draw < 21 && vm.WrittenSpec.GetPod() != nil:
		return &logv1.UpdateVMOp{Name: name, Spec: c.editPod(vm.WrittenSpec), Restart: r.IntN(2) == 0, ResolveImage: r.IntN(2) == 0}
	case draw < 22, draw < 30 && vm.Paused:
		return &logv1.PauseOp{Name: name, Paused: !vm.Paused}
	case draw < 26:
		return c.drawContainerSnapshotOp(vm)
	}
	return c.drawContainerOp(name)
}

// allVolumePaths returns each path at which a pod may have an unnamed volume.
func allVolumePaths() (paths []string) {
	for _, name := range containerNames {
		paths = append(paths, name+":/data", name+":/log")
	}
	return paths
}

// nextPreparation returns an operation that gives the cluster a kernel, an image or the volume of a pod, or nil if it has all.
func (c *client) nextPreparation(pod string) proto.Message {
	view := c.w.View()
	switch {
	case c.pulled != nil:
		return c.drawContainerOp(pod)
	case view == nil:
		return nil
	case len(view.Kernels()) == 0:
		return &logv1.SetKernelOp{Kernel: c.drawKernel()}
	case view.Image("app:1") == nil:
		return c.beginPull("app:1")
	case view.Volume(volumeOfPod(pod)) == nil:
		return &logv1.CreateVolumeOp{Name: volumeOfPod(pod), Spec: &logv1.VolumeSpec{SizeMib: 64}}
	}
	return nil
}

// volumeOfPod returns another name than the pod's, so that the checker of texts can tell the two apart.
func volumeOfPod(pod string) string { return pod + "-data" }

// drawPod draws the spec of a pod. Half of them have a volume.
func (c *client) drawPod(name string) *blixardv1.VMSpec {
	r := c.choice
	hasVolume := r.IntN(2) == 0

	var containers []*blixardv1.Container
	for _, containerName := range containerNames {
		if len(containers) > 0 && r.IntN(5) == 0 {
			continue
		}

		container := c.drawPodContainer(containerName)
		c.drawTies(container, containers)
		if hasVolume {
			container.Volumes = []*blixardv1.VolumeMount{{Volume: volumeOfPod(name), MountPoint: "/shared", Subpath: chance.Pick(r, "", "sub")}}
			container.Volumes[0].Limit = chance.Pick(r, nil, nil, &blixardv1.DiskLimit{OpsPerSecond: 100 + r.Uint64N(100)})
		}
		containers = append(containers, container)
	}

	// The order of the spec must not matter.
	if r.IntN(2) == 0 {
		slices.Reverse(containers)
	}

	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: containers}}}
	if !hasVolume {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	}
	if c.workload.Copies > 0 {
		spec.Copies = c.drawCopyCount()
	}
	return spec
}

// drawPodContainer draws a container without ties to others.
func (c *client) drawPodContainer(name string) *blixardv1.Container {
	const (
		always    = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
		onFailure = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
		never     = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	)

	r := c.choice
	container := &blixardv1.Container{
		Name:          name,
		Source:        &blixardv1.Container_Image{Image: &blixardv1.ContainerImage{Reference: "app:1", SizeBytes: 256 * blixardv1.MiB}},
		MemoryBytes:   64 * blixardv1.MiB,
		StopGrace:     blixardv1.Milliseconds(chance.Pick[uint32](r, 1000, 4000)),
		RestartPolicy: chance.Pick(r, always, always, onFailure, never),
		Health:        chance.Pick(r, nil, drawCommandCheck(r), drawTCPCheck(r)),
	}

	switch name {
	case world.JobPrefix:
		container.RestartPolicy = chance.Pick(r, onFailure, never)
		container.Health = nil
	case "web-1", "web-2": // with the replicas of the other pods
		container.Service = "pods/web"
		container.Domains = []string{"pods.example.org"}
		container.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 18_000, GuestPort: 80}}}}
	}

	if container.RestartPolicy == onFailure {
		container.MaxRestarts = r.Uint32N(3)
	}
	return container
}

// drawTies lets a container wait for earlier ones, and the sidecar share their namespaces and volumes.
func (c *client) drawTies(container *blixardv1.Container, earlier []*blixardv1.Container) {
	r := c.choice
	for _, other := range earlier {
		if r.IntN(2) == 0 {
			continue
		}

		dependency := &blixardv1.Dependency{Name: other.Name, Optional: r.IntN(5) == 0}
		if other.Name == world.JobPrefix {
			dependency.Condition = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
		} else if other.Health != nil && r.IntN(3) > 0 {
			dependency.Condition = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY
		}
		container.StartAfter = append(container.StartAfter, dependency)
	}

	if container.Name == "side" {
		owner := earlier[0].Name
		container.NetworkOf = chance.Pick(r, "", owner)
		container.PidOf = chance.Pick(r, "", owner)
		container.IpcOf = chance.Pick(r, "", owner)
		container.VolumesFrom = chance.Pick(r, nil, []string{owner})
	}
}

// editPod returns the written spec of a pod with another image for one container.
func (c *client) editPod(written *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec := proto.CloneOf(written)
	image := chance.Pick(c.choice, spec.GetPod().Containers...).GetImage()
	image.Reference = chance.Pick(c.choice, "app:1", "app:2")
	image.Recreations += c.choice.Uint32N(2)
	return spec
}
