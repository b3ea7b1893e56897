package client

import (
	"fmt"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Some clients pull container images and run VMs with them. As with explorers, all checkers except
// that of histories apply.
//
// A pull has two steps in the log, as in package rpc: a node announces the file, and then gives it
// its name. The pull can end between them, and the file can be deleted between them. Each pull may
// find another version under the same tag. The images that a deploy pulls expire.

// useContainers begins the next operation of such a client.
func (c *client) useContainers() {
	name := fmt.Sprint("app-", c.choice.IntN(4))
	c.beginCommand(commandOf(c.drawContainerOp(name)))
}

func (c *client) drawContainerOp(name string) proto.Message {
	r := c.choice
	tag := chance.Pick(r, "app:1", "app:2")
	vm := c.w.Newest.VMs[name]
	draw := r.IntN(56)

	if secondStep := c.pulled; secondStep != nil {
		c.pulled = nil
		return secondStep
	}

	switch {
	case draw < 6:
		return c.beginPull(tag)
	case draw < 8:
		return &logv1.SetKernelOp{Kernel: c.drawKernel()}
	case draw >= 53: // half of these remove the pin, because a pinned cluster gives no VM a new kernel
		return &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: chance.Pick(r, "", c.drawKernelVersion())}}
	case draw < 10:
		return &logv1.DeleteImageOp{Name: chance.Pick(r, "app:2", "sha256:"+imageFile(0).Digest)}

	case vm == nil:
		return &logv1.CreateVMOp{Name: name, Spec: c.drawContainer(tag)}
	case draw < 37 && draw%2 == 0 && c.runsOldKernel(vm): // otherwise few starts would try a new kernel
		return &logv1.PowerOp{Name: name, Run: true, Restart: true}
	case draw < 12:
		return &logv1.DeleteVMOp{Name: name, Volumes: r.IntN(2) == 0}
	case draw < 16:
		spec := &blixardv1.VMSpec{Vcpus: uint32(1 + r.IntN(2))}
		return &logv1.UpdateVMOp{Name: name, Merge: true, Fields: []string{"vcpus"}, Spec: spec}
	case draw < 21:
		return &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000}
	case draw < 22:
		return &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000, Offline: true}
	case draw < 24:
		return &logv1.PowerOp{Name: name, Run: false}
	case draw < 30:
		return &logv1.PowerOp{Name: name, Run: true}
	case draw < 37:
		return c.drawContainerSnapshotOp(vm)
	case draw < 40:
		return &logv1.PowerOp{Name: name, Run: true, Restart: true, KeepKernel: r.IntN(6) == 0, KeepContainers: r.IntN(3) == 0}
	case draw < 49:
		return drawImageUpdate(r, name, tag)
	case draw == 52:
		spec := &blixardv1.VMSpec{KernelVersion: chance.Pick(r, "", c.drawKernelVersion())}
		return &logv1.UpdateVMOp{Name: name, Merge: true, Fields: []string{"kernel_version"}, Spec: spec, Restart: r.IntN(2) == 0}
	}

	restart := r.IntN(2) == 0
	earlier := r.Uint32N(vm.SpecGeneration)
	return &logv1.RollbackVMOp{Name: name, Restart: restart, SpecGeneration: chance.Pick(r, 0, earlier)}
}

// runsOldKernel reports whether a VM without a pin runs with another kernel than the current one.
func (c *client) runsOldKernel(vm *logv1.VM) bool {
	view := c.w.View()
	if view == nil || vm.Spec.KernelVersion != "" || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return false
	}
	kernels := view.Kernels()
	return len(kernels) > 0 && bootspec.KernelID(kernels[0]) != bootspec.KernelIDOf(vm.Spec)
}

func (c *client) drawKernel() *logv1.GuestKernel {
	r := c.choice
	file := c.workload.drawFile(r)
	kernel := &logv1.GuestKernel{
		Version: fmt.Sprint("6.", r.IntN(20)),
		Kernel:  file,
		Initrd:  c.workload.drawFile(r),
		Modules: chance.Pick(r, nil, File(FileName(0))),

		Distribution: chance.Pick(r, "debian", "debian", "debian", "fedora"),
	}
	avoidProgramKernel(kernel)
	return kernel
}

// avoidProgramKernel changes a kernel for the cluster if it has the files of ProgramImage. The cluster would otherwise upgrade
// the VMs of the ordinary clients, whose model expects that they keep their own kernel.
func avoidProgramKernel(kernel *logv1.GuestKernel) {
	if bootspec.KernelID(kernel) == bootspec.KernelID(bootspec.KernelOf(ProgramImage())) {
		kernel.Modules = File(FileName(0))
	}
}

// drawKernelVersion returns the version of a stored kernel, or "".
func (c *client) drawKernelVersion() string {
	versions := []string{""}
	if view := c.w.View(); view != nil {
		for _, kernel := range view.Kernels() {
			versions = append(versions, kernel.Version)
		}
	}
	return chance.Pick(c.choice, versions...)
}

// drawImageUpdate draws an update of a VM to the image with a tag.
func drawImageUpdate(r *rand.Rand, name, tag string) *logv1.UpdateVMOp {
	image := &blixardv1.ContainerImage{Reference: tag, Recreations: chance.Pick[uint32](r, 0, 0, 0, 1)}
	return &logv1.UpdateVMOp{
		Name:         name,
		Merge:        true,
		Fields:       []string{"image.reference", "image.recreations"},
		Spec:         &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}},
		Restart:      r.IntN(3) > 0,
		ResolveImage: r.IntN(2) == 0,
		DetachPaths:  chance.Pick(r, nil, nil, nil, []string{"/data", "/log"}),
	}
}

// drawContainerSnapshotOp takes a snapshot of a container, or reverts to it, usually after another image has come.
func (c *client) drawContainerSnapshotOp(vm *logv1.VM) proto.Message {
	name := "of-" + vm.Name
	snapshot := c.w.Newest.Snapshots[name]
	if snapshot == nil {
		return &logv1.CreateSnapshotOp{Name: name, Vm: vm.Name}
	}

	canRevert := snapshot.VmUid == vm.Uid && snapshot.NodeId == vm.Placement.GetNodeId()
	if !canRevert || c.choice.IntN(8) == 0 {
		return &logv1.DeleteSnapshotOp{Name: name}
	}
	return &logv1.RestoreSnapshotOp{Name: name}
}

// imageFile returns the file of a version of the image.
func imageFile(version int) *blixardv1.ImageRef { return File(fmt.Sprint("image ", version)) }

// beginPull returns the first step of a pull, and notes the second one unless the pull fails.
func (c *client) beginPull(tag string) *logv1.AnnounceArtifactOp {
	version := c.choice.IntN(6)
	file := imageFile(version)
	announce := &logv1.AnnounceArtifactOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: 1}

	c.pulled = &logv1.AddContainerOp{
		Digest:    file.Digest,
		Container: &logv1.ContainerConfig{References: []string{tag}, Command: []string{"/app"}},
	}
	if version%3 == 2 {
		c.pulled.Container.Volumes = []string{"/data", "/log"}
	}

	switch c.choice.IntN(5) {
	case 0:
		c.w.CountEvent("PullBreaks")
		c.pulled = nil
	case 1:
		c.w.CountEvent("PullLosesFile")
		announce.Gone = true
	case 2, 3: // a deploy pulls
		c.pulled.Container.DeployedReferences = []string{tag}
	}
	return announce
}

// drawContainer draws a spec with a container image. Some writable layers are larger than the disk of a host.
func (c *client) drawContainer(tag string) *blixardv1.VMSpec {
	r := c.choice
	diskMiB := chance.Pick(r, c.w.Machines...).Capacity.GetDiskMib()
	layerMiB := chance.Pick(r, 0, 256, 3*diskMiB, 8*diskMiB)
	image := &blixardv1.ContainerImage{Reference: tag, SizeBytes: layerMiB * blixardv1.MiB}
	spec := &blixardv1.VMSpec{
		Source:         &blixardv1.VMSpec_Image{Image: image},
		MemoryBytes:    256 * blixardv1.MiB,
		StopGrace:      blixardv1.Milliseconds(2000),
		DeleteAfterEnd: r.IntN(4) == 0,
		OnHostLoss:     chance.Pick(r, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE),
	}

	// As with 'blixard run', with or without --rm.
	if layerMiB == 0 {
		spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		spec.OneOff = true
	}

	if c.workload.Copies > 0 {
		spec.Copies = c.drawCopyCount()
	}
	if r.IntN(2) == 0 {
		spec.Health = drawCommandCheck(r)
	}
	if r.IntN(6) == 0 {
		spec.KernelVersion = c.drawKernelVersion()
	}
	return spec
}

func drawCommandCheck(r *rand.Rand) *blixardv1.Health {
	check := vmspec.CommandCheck("/check")
	check.Interval = blixardv1.Milliseconds(uint32(chance.Uniform(r, 1000, 5000)))
	check.Timeout = blixardv1.Milliseconds(uint32(chance.Uniform(r, 100, 2000)))
	check.UnhealthyThreshold = uint32(r.IntN(3))
	check.StartPeriod = blixardv1.Milliseconds(chance.Pick[uint32](r, 0, 4000))
	check.StartInterval = blixardv1.Milliseconds(chance.Pick[uint32](r, 0, 1000))
	return check
}
