package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// announceOnServer registers a file that the first machine has.
func announceOnServer(s *sim.Story, name string) *blixardv1.ImageRef {
	file := client.File(name)
	mustSend(s, &logv1.AnnounceArtifactOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: s.Machines[0].ID})
	return file
}

// storeKernel stores a kernel, and returns its id.
func storeKernel(s *sim.Story, version string) string {
	file := announceOnServer(s, "kernel "+version)
	kernel := &logv1.GuestKernel{Version: version, Kernel: file, Initrd: file}
	mustSend(s, &logv1.SetKernelOp{Kernel: kernel})
	return bootspec.KernelID(kernel)
}

// runOutdatedVM starts the VM a on the second machine with the kernel 6.1, whose id it returns, and then stores 6.2.
func runOutdatedVM(s *sim.Story, onHostLoss blixardv1.OnHostLoss) (host *world.Machine, old string) {
	old = storeKernel(s, "6.1")
	config := &logv1.ContainerConfig{References: []string{"app:1"}, Command: []string{"/app"}}
	mustSend(s, &logv1.AddContainerOp{Digest: announceOnServer(s, "image 0").Digest, Container: config})

	host = s.Machines[1]
	runOnHost(s, host, "a", &blixardv1.VMSpec{
		Source:        &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "app:1", SizeBytes: 256 * blixardv1.MiB}},
		MemoryBytes:   256 * blixardv1.MiB,
		RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER,
		OnHostLoss:    onHostLoss,
	})
	s.Wait(5 * time.Second)
	storeKernel(s, "6.2")
	return host, old
}

// A VM of a project leaves a template on its host. Then a VM without a project starts there, with the same kernel and machine.
func startLikeVMOfProject(s *sim.Story) {
	storeKernel(s, "6.1")
	config := &logv1.ContainerConfig{References: []string{"app:1"}, Command: []string{"/app"}}
	mustSend(s, &logv1.AddContainerOp{Digest: announceOnServer(s, "image 0").Digest, Container: config})
	spec := &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "app:1", SizeBytes: 256 * blixardv1.MiB}},
		MemoryBytes: 256 * blixardv1.MiB,
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_QEMU,
	}

	host := s.Machines[1]
	cordonOthers(s, host)
	create := client.NewOperation(&logv1.CreateVMOp{Name: "shop-web", Spec: spec})
	create.Command.Project = "shop"
	require(s, "the VM of the project is created", s.Do(create).Error == nil)
	s.AwaitRunning("shop-web")
	s.Wait(10 * time.Second)
	require(s, "the host has a template", s.HasTemplate(host))

	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
}

// awaitKernel waits until the VM a runs, and requires that it has a kernel.
func awaitKernel(s *sim.Story, kernel string) {
	s.Wait(time.Minute)
	uid, _ := s.AwaitRunning("a")
	require(s, "the guest has the kernel "+kernel, s.RunningGuests[uid][0].Dir.KernelID == kernel)
}

// A VM restarts four times, and its new kernel fails in another way each time. Then the download fails for a stopped VM.
func failNewKernel(s *sim.Story) {
	host, old := runOutdatedVM(s, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE)
	for _, failpoint := range []string{"KernelPanics", "KernelNotLoaded", "KernelRejected", "KernelNotFetched"} {
		s.ArmFailpointFor(host, failpoint, 2*time.Second)
		s.MustDo(client.Restart, "a", nil)
		awaitKernel(s, old)
		require(s, "the failure is recorded", s.Newest.VMs["a"].KernelFailure != nil)
	}

	stopVM(s)
	s.ArmFailpoint(host, "KernelNotFetched")
	s.MustDo(client.Start, "a", nil)
	awaitKernel(s, old)
	s.Heal()
	s.CheckEnd()
}

// The host of an outdated VM is lost.
func loseHostOfOutdatedVM(s *sim.Story) {
	host, old := runOutdatedVM(s, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: 5 * time.Minute})
	awaitKernel(s, old)
	s.Heal()
	s.CheckEnd()
}

// A host loses its power while it fetches the new kernel for a restart. The VM waits for that host.
func cutPowerDuringRestart(s *sim.Story) {
	host, old := runOutdatedVM(s, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
	s.ArmFailpointFor(host, "BuildSlow", 30*time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(2 * time.Second)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	awaitKernel(s, old)
	s.Heal()
	s.CheckEnd()
}

// A VM is pinned to a kernel that is neither its own nor the current one.
func pinOtherKernel(s *sim.Story) {
	runOutdatedVM(s, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE)
	pinned := storeKernel(s, "6.0")
	spec := &blixardv1.VMSpec{KernelVersion: "6.0"}
	mustSend(s, &logv1.UpdateVMOp{Name: "a", Merge: true, Fields: []string{"kernel_version"}, Spec: spec, Restart: true})
	awaitKernel(s, pinned)
	s.Heal()
	s.CheckEnd()
}
