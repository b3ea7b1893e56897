package client

import (
	"fmt"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// Some clients pull container images and run VMs with them. As with explorers, all checkers except
// that of histories checker them.
//
// A pull has two steps in the log, as in package rpc: a node announces the file, and then gives it
// its name. The pull can end between them, and the file can be deleted between them. Each pull may
// find another version under the same tag.

// useContainers begins the next operation of such a client.
func (c *client) useContainers() {
	r := c.choice
	name := fmt.Sprint("app-", r.IntN(4))
	tag := chance.Pick(r, "app:1", "app:2")
	vm := c.w.Newest.VMs[name]
	cmd := &logv1.Command{}
	switch n := r.IntN(52); {
	case c.pulled != nil:
		cmd.Op = &logv1.Command_AddContainer{AddContainer: c.pulled}
		c.pulled = nil
	case n < 6:
		cmd.Op = c.beginPull(tag)
	case n < 8:
		file := File(FileName(r.IntN(max(c.workload.Files, 1))))
		cmd.Op = &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{
			Version: fmt.Sprint("6.", r.IntN(20)), Kernel: file, Initrd: file, Modules: chance.Pick(r, nil, File(FileName(0))),
		}}}
	case n < 10:
		cmd.Op = &logv1.Command_DeleteImage{DeleteImage: &logv1.DeleteImageOp{Name: chance.Pick(r, "app:2", "sha256:"+imageFile(0).Digest)}}
	case vm == nil:
		cmd.Op = &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: c.drawContainer(tag)}}
	case n < 12:
		cmd.Op = &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: name, Volumes: r.IntN(2) == 0}}
	case n < 16:
		cmd.Op = &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{
			Name: name, Merge: true, Fields: []string{"vcpus"}, Spec: &blixardv1.VMSpec{Vcpus: uint32(1 + r.IntN(2))},
		}}
	case n >= 49:
		cmd.Op = &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{
			Name: name, Restart: r.IntN(2) == 0, SpecGeneration: chance.Pick(r, 0, r.Uint32N(vm.SpecGeneration)),
		}}
	case n >= 40:
		cmd.Op = &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{
			Name: name, Merge: true, Fields: []string{"image.reference"}, Restart: r.IntN(3) > 0, ResolveImage: r.IntN(2) == 0,
			Spec:        &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: tag}}},
			DetachPaths: chance.Pick(r, nil, nil, nil, []string{"/data", "/log"}),
		}}
	case n < 22:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000, Offline: n == 21}}
	case n >= 30 && n < 37:
		cmd = NewOperation(c.drawContainerSnapshotOp(vm)).Command
	default:
		cmd.Op = &logv1.Command_Power{Power: &logv1.PowerOp{Name: name, Run: n > 23, Restart: n > 36}}
	}
	c.beginCommand(cmd)
}

// drawContainerSnapshotOp takes a snapshot of a container, or reverts to it, usually after another image has come.
func (c *client) drawContainerSnapshotOp(vm *logv1.VM) proto.Message {
	name := "of-" + vm.Name
	p := c.w.Newest.Snapshots[name]
	switch {
	case p == nil:
		return &logv1.CreateSnapshotOp{Name: name, Vm: vm.Name}
	case p.VmUid != vm.Uid, p.NodeId != vm.Placement.GetNodeId(), c.choice.IntN(8) == 0:
		return &logv1.DeleteSnapshotOp{Name: name}
	}
	return &logv1.RestoreSnapshotOp{Name: name}
}

// imageFile returns the file of a version of the image.
func imageFile(version int) *blixardv1.ImageRef { return File(fmt.Sprint("image ", version)) }

// beginPull returns the first step of a pull, and notes the second one unless the pull fails.
func (c *client) beginPull(tag string) *logv1.Command_Announce {
	version := c.choice.IntN(6)
	file := imageFile(version)
	announce := &logv1.AnnounceOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: 1}
	c.pulled = &logv1.AddContainerOp{Digest: file.Digest, Container: &logv1.ContainerConfig{References: []string{tag}, Command: []string{"/app"}}}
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
	}
	return &logv1.Command_Announce{Announce: announce}
}

// drawContainer draws a spec with a container image. Some writable layers are larger than the disk of a host.
func (c *client) drawContainer(tag string) *blixardv1.VMSpec {
	r := c.choice
	disk := chance.Pick(r, c.w.Machines...).Capacity.GetDiskMib()
	s := &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: tag, SizeBytes: chance.Pick(r, 0, 256, 3*disk, 8*disk) * blixardv1.MiB}},
		MemoryBytes: 256 * blixardv1.MiB, StopGrace: blixardv1.Milliseconds(2000), DeleteAfterEnd: r.IntN(4) == 0,
		OnHostLoss: chance.Pick(r, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE),
	}
	if c.workload.Copies > 0 {
		s.Copies = c.drawCopies()
	}
	if r.IntN(2) == 0 {
		s.Health = drawCommandCheck(r)
	}
	return s
}

func drawCommandCheck(r *rand.Rand) *blixardv1.Health {
	h := vmspec.CommandCheck("/check")
	h.Interval = blixardv1.Milliseconds(uint32(chance.Uniform(r, 1000, 5000)))
	h.Timeout = blixardv1.Milliseconds(uint32(chance.Uniform(r, 100, 2000)))
	h.UnhealthyThreshold = uint32(r.IntN(3))
	h.StartPeriod, h.StartInterval = blixardv1.Milliseconds(chance.Pick[uint32](r, 0, 4000)), blixardv1.Milliseconds(chance.Pick[uint32](r, 0, 1000))
	return h
}
