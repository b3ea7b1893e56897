package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// kernelScene returns a scene in which the VM app runs with the kernel 6.1, and 6.2 is the current one.
func kernelScene(t *testing.T, changes ...fields) *scene {
	s := equippedScene(t)
	s.accept(settingsOp(fields{"DiskOvercommitMilli": 10_000}))
	s.storeKernel("6.1", "b", "debian")
	s.addImage("1", &logv1.ContainerConfig{References: []string{"web:latest"}, Command: []string{"/web"}})
	s.addVM("app", edited(referenceSpec("web"), changes...))
	s.reportBoot(4)
	s.storeKernel("6.2", "d", "debian")
	return s
}

// storeKernel stores a kernel whose three files are the one named digit.
func (s *scene) storeKernel(version, digit, distribution string) {
	s.t.Helper()
	file := s.addFile(digit)
	kernel := &logv1.GuestKernel{Version: version, Kernel: file, Initrd: file, Modules: file, Distribution: distribution}
	s.accept(&logv1.SetKernelOp{Kernel: kernel})
}

// reportBoot reports that an attempt of app has booted the kernel of its spec.
func (s *scene) reportBoot(attempt uint32) {
	s.observe("app", fields{"Attempt": attempt, "Kernel": bootspec.KernelIDOf(s.VM("app").Spec), "KernelBooted": true})
}

// reportPanic reports that an attempt of app has panicked before its agent ran, and that no restart follows.
func (s *scene) reportPanic(attempt uint32) {
	id := bootspec.KernelIDOf(s.VM("app").Spec)
	failure := &logv1.Failure{Attempt: attempt, Reason: "Panicked", Message: "no init", UnbootedKernel: id}
	s.observe("app", fields{"Attempt": attempt, "Kernel": id, "Phase": logv1.Phase_PHASE_FAILED, "Finished": true, "LastFailure": failure})
}

func (s *scene) wantKernel(digit string) {
	s.t.Helper()
	file := fileNamed(digit)
	wantProto(s.t, bootspec.KernelOf(s.VM("app").Spec.GetBoot()), &logv1.GuestKernel{Kernel: file, Initrd: file, Modules: file})
}

func restartApp() *logv1.PowerOp { return &logv1.PowerOp{Name: "app", Run: true, Restart: true} }

func TestOnlyStartsOfUsersTakeTheCurrentKernel(t *testing.T) {
	larger := edited(referenceSpec("web"), fields{"Vcpus": 2})
	for name, test := range map[string]struct {
		act  func(*scene)
		want string
	}{
		"a restart": {func(s *scene) { s.accept(restartApp()) }, "d"},
		"a stop and a start": {func(s *scene) {
			s.stopVM("app")
			s.accept(&logv1.PowerOp{Name: "app", Run: true})
		}, "d"},
		"an update with a restart": {func(s *scene) { s.accept(&logv1.UpdateVMOp{Name: "app", Spec: larger, Restart: true}) }, "d"},
		"the restart for an earlier update": {func(s *scene) {
			s.accept(updateCmd("app", larger))
			s.accept(&logv1.UpdateVMOp{Name: "app", Spec: larger, Restart: true})
		}, "d"},
		"an update for the next start": {func(s *scene) { s.accept(updateCmd("app", larger)) }, "b"},
		"the start of a running VM":    {func(s *scene) { s.accept(&logv1.PowerOp{Name: "app", Run: true}) }, "b"},
		"a restart with keep_kernel":   {func(s *scene) { s.accept(edited(restartApp(), fields{"KeepKernel": true})) }, "b"},
		"a restart without the files": {func(s *scene) {
			s.accept(&logv1.AnnounceArtifactOp{Digest: fileNamed("d").Digest, NodeId: s.id("ant"), Gone: true})
			s.accept(restartApp())
		}, "b"},
		"the loss of the host": {func(s *scene) { s.fence(s.VM("app").Placement.Node, epochFenced) }, "b"},
	} {
		t.Run(name, func(t *testing.T) {
			s := kernelScene(t)
			test.act(s)
			s.wantKernel(test.want)
		})
	}
}

func TestNewKernelIsNotAGeneration(t *testing.T) {
	s := kernelScene(t)
	s.accept(restartApp())
	s.reportBoot(5)
	s.accept(updateCmd("app", referenceSpec("web")))
	s.wantVM("app", fields{"SpecGeneration": 1, "FallbackKernel": nil})
}

func TestPinnedVMKeepsItsKernelAndAgent(t *testing.T) {
	s := kernelScene(t, fields{"KernelVersion": "6.1"})
	s.storeKernel("6.1", "e", "debian") // another agent
	s.accept(restartApp())
	s.wantKernel("b")

	pinned := func(version string) *blixardv1.VMSpec {
		return edited(referenceSpec("web"), fields{"KernelVersion": version})
	}
	s.refuseField(updateCmd("app", pinned("5.0")), codePrecondition, "spec.kernel_version", text.GuestKernelNotFound, "5.0")
	s.accept(&logv1.UpdateVMOp{Name: "app", Spec: pinned("6.2"), Restart: true})
	s.wantKernel("d")
	wantProto(t, s.addVM("new", pinned("6.1")).Spec.GetBoot().Kernel, fileNamed("e"))
}

func TestUserReturnsToReplacedAgent(t *testing.T) {
	s := kernelScene(t)
	s.accept(restartApp())
	s.reportBoot(5)
	s.storeKernel("6.2", "e", "debian")
	s.accept(restartApp())
	s.reportBoot(6)

	replaced := s.Kernels()[1].Version
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: replaced}})
	s.accept(restartApp())
	s.wantKernel("d")
	s.reportBoot(7)
	wantProto(t, s.KernelStatus(s.VM("app")), &blixardv1.VMKernel{Version: "6.2"})

	// Only the newest replaced agent is kept, so agents don't displace the older releases.
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{}})
	s.storeKernel("6.2", "f", "debian")
	var files []string
	for _, kernel := range s.Kernels() {
		files = append(files, kernel.Initrd.Digest[:1])
	}
	wantValues(t, files, "f", "e", "b")
}

func TestVMReturnsFromKernelThatDoesNotBoot(t *testing.T) {
	s := kernelScene(t, fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER, "DeleteAfterEnd": true})
	s.accept(restartApp())
	for _, version := range []string{"6.3", "6.4", "6.5", "6.6"} {
		s.storeKernel(version, "d", "debian")
	}
	wantEqual(t, s.referenceCount(fileNamed("b").Digest), 3) // only the VM keeps 6.1

	requested := s.VM("app").RunGeneration
	s.reportPanic(5)
	s.wantKernel("b")
	wantFields(t, s.wantAssigned("app"), fields{"Run": true, "RunGeneration": requested + 1})

	s.reportBoot(6)
	if failure := s.KernelStatus(s.VM("app")).Failure; !strings.Contains(failure, "6.6 did not boot") {
		t.Errorf("the failure is %q", failure)
	}

	// The failure ends when the VM is no longer to get that kernel.
	s.storeKernel("6.7", "e", "debian")
	wantEqual(t, s.KernelStatus(s.VM("app")).Failure, "")
}

func TestVMReturnsFromKernelThatIsNotFetched(t *testing.T) {
	for name, observed := range map[string]fields{
		"without a guest":      {"Phase": logv1.Phase_PHASE_FAILED, "Reason": "BuildFailed", "Message": "no node has the file"},
		"beside the old guest": {"BuildMessage": "no node has the file"},
	} {
		t.Run(name, func(t *testing.T) {
			s := kernelScene(t)
			before := s.VM("app").AssignmentRevision
			s.accept(restartApp())
			requested := s.VM("app").RunGeneration

			// An error from before the restart is not about the new kernel.
			s.observe("app", observed, fields{"AssignmentRevision": before})
			s.wantKernel("d")

			s.observe("app", observed)
			s.wantKernel("b")
			wantFields(t, s.wantAssigned("app"), fields{"Run": true, "RunGeneration": requested})
			if failure := s.KernelStatus(s.VM("app")).Failure; !strings.Contains(failure, "no node has the file") {
				t.Errorf("the failure is %q", failure)
			}
		})
	}
}

func TestInterruptedRestartLeavesNoUntriedKernel(t *testing.T) {
	withCPUs := func(n int) *blixardv1.VMSpec { return edited(referenceSpec("web"), fields{"Vcpus": n}) }
	for name, interrupt := range map[string]func(*scene) *scene{
		"a stop": func(s *scene) *scene {
			s.accept(&logv1.PowerOp{Name: "app"})
			return s
		},
		"a failover": func(s *scene) *scene {
			s.fence(s.VM("app").Placement.Node, epochFenced)
			return s
		},
		"an update for the next start": func(s *scene) *scene {
			s.accept(updateCmd("app", withCPUs(1)))
			return s
		},
		"the restore of the cluster": func(s *scene) *scene { return s.restored() },
	} {
		t.Run(name, func(t *testing.T) {
			policy := fields{"OnHostLoss": blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE}
			s := kernelScene(t, policy)
			s.accept(&logv1.UpdateVMOp{Name: "app", Spec: edited(withCPUs(2), policy), Restart: true})
			s.wantKernel("d")

			s = interrupt(s)
			s.wantKernel("b")
			s.wantVM("app", fields{"FallbackKernel": nil, "KernelFailure": nil})
		})
	}
}

func TestVMReturnsFromKernelThatWasWithdrawnTooLate(t *testing.T) {
	s := kernelScene(t, fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER})
	s.accept(restartApp())
	requested := s.VM("app").RunGeneration
	withdrawn := bootspec.KernelIDOf(s.VM("app").Spec)
	s.observe("app", fields{"BuildMessage": "no node has the file"})
	s.wantKernel("b")

	// The host's second download succeeds before the assignment with the fallback arrives.
	failure := &logv1.Failure{Attempt: 5, Reason: "Panicked", UnbootedKernel: withdrawn}
	s.observe("app", fields{"Attempt": 5, "Kernel": withdrawn, "Phase": logv1.Phase_PHASE_FAILED, "Finished": true, "LastFailure": failure})
	wantFields(t, s.wantAssigned("app"), fields{"Run": true, "RunGeneration": requested + 1})
}

func TestUpdateLeavesKernelOfAwaitedRestart(t *testing.T) {
	withCPUs := func(n int) *blixardv1.VMSpec { return edited(referenceSpec("web"), fields{"Vcpus": n}) }
	s := kernelScene(t)
	s.accept(&logv1.UpdateVMOp{Name: "app", Spec: withCPUs(2), Restart: true})
	s.accept(restartApp())
	s.accept(updateCmd("app", withCPUs(1)))
	s.wantKernel("d")
}

func TestPowerCutLeavesNoUntriedKernel(t *testing.T) {
	s := kernelScene(t, fields{"OnHostLoss": blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT})
	host := s.VM("app").Placement.Node
	s.accept(restartApp())

	// A new epoch of the same boot ends no guest, so the trial continues.
	s.fence(host, epochFenced)
	s.bootAs(host, s.node(host).Host.BootId, "m")
	s.wantKernel("d")

	s.fence(host, epochFenced)
	s.bootAs(host, "second", "m")
	s.wantKernel("b")
}

func TestRestoreOfBackupReturnsToItsKernel(t *testing.T) {
	s := kernelScene(t)
	saved := s.VM("app")
	s.accept(restartApp())
	s.reportBoot(5)
	s.stopVM("app")

	restore := staging{s, s.openSession()}
	vm := &logv1.RestoredVM{Name: "app", Uid: saved.Uid, Generation: &logv1.Generation{Spec: saved.Spec, WrittenSpec: saved.WrittenSpec}}
	for _, disk := range s.OwnVolumes(saved) {
		vm.Disks = append(vm.Disks, restore.stage(saved.Placement.Node, disk.Disk, disk.Spec.SizeMib))
	}
	s.reconcileVolumes(saved.Placement.Node)
	s.accept(restore.inSession(&logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{vm}}))
	s.accept(&logv1.PowerOp{Name: "app", Run: true, KeepKernel: true})
	s.wantKernel("b")
}

func TestKernelIsNotBlamedIfItsFallbackFailsToo(t *testing.T) {
	s := kernelScene(t)
	s.accept(restartApp())
	s.reportPanic(5)
	s.reportPanic(6)
	s.wantVM("app", fields{"KernelFailure": nil})
}

func TestFallbackIsTheLastKernelThatHasBooted(t *testing.T) {
	s := kernelScene(t)
	s.accept(restartApp())
	s.storeKernel("6.3", "e", "debian")
	s.accept(restartApp())
	s.reportPanic(5)
	s.wantKernel("b")
}

func TestRollbackAndRevertReturnToTheirKernel(t *testing.T) {
	s := kernelScene(t)
	s.takeSnapshot("before", "app")
	s.accept(restartApp())
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "between", Vm: "app"}, "is changing its kernel")
	s.reportBoot(5)

	reverted := s.fork()
	reverted.accept(&logv1.RestoreSnapshotOp{Name: "before"})
	reverted.wantKernel("b")

	s.storeKernel("6.3", "e", "debian")
	s.accept(&logv1.UpdateVMOp{Name: "app", Spec: edited(referenceSpec("web"), fields{"Vcpus": 2}), Restart: true})
	s.reportBoot(6)

	reverted = s.fork()
	reverted.accept(&logv1.RestoreSnapshotOp{Name: "before"})
	reverted.wantKernel("b")

	s.accept(&logv1.RollbackVMOp{Name: "app", Restart: true})
	s.wantKernel("d")
}

func TestVMIsOutdatedSinceItsKernelWasReplaced(t *testing.T) {
	s := kernelScene(t)
	since := s.wallTime()
	s.wall += 20 * 24 * 3600 * record.Second
	s.storeKernel("6.3", "e", "debian")
	wantProto(t, s.KernelStatus(s.VM("app")), &blixardv1.VMKernel{Version: "6.1", OutdatedTime: since})

	s.accept(restartApp())
	wantProto(t, s.KernelStatus(s.VM("app")), &blixardv1.VMKernel{Version: "6.1", OutdatedTime: since})
	s.reportBoot(5)
	wantProto(t, s.KernelStatus(s.VM("app")), &blixardv1.VMKernel{Version: "6.3"})
}

func TestKernelOfAnotherDistributionNeedsAPin(t *testing.T) {
	s := kernelScene(t)
	s.storeKernel("6.2", "e", "fedora")
	for _, version := range []string{"7.0", "7.1", "7.2", "7.3"} {
		s.storeKernel(version, "e", "fedora")
	}
	s.accept(restartApp())
	s.wantKernel("d")

	var versions []string
	for _, kernel := range s.Kernels() {
		versions = append(versions, kernel.Version)
	}
	wantValues(t, versions, "6.2", "6.1", "7.3")

	// Without the pin, the cluster stays with the chosen distribution.
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "7.3"}})
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{}})
	s.storeKernel("8.0", "f", "debian")
	wantEqual(t, s.Kernels()[0].Version, "7.3")
}
