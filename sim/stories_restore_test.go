package sim

import (
	"fmt"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

func TestRestoreStories(t *testing.T) {
	for name, story := range map[string]func(*Story){
		"ProcessOutlivesBackup": ProcessOutlivesBackup,
		"DiskOnAbsentHost":      DiskOnAbsentHost,
		"MoveAfterBackup":       MoveAfterBackup,
		"DisksFromBackups":      DisksFromBackups,
		"ForgottenMachine":      ForgottenMachine,
		"NewerDiskIsDeleted":    NewerDiskIsDeleted,
	} {
		t.Run(name, func(t *testing.T) { story(newStory(t, RestoreConfig()).Story) })
	}
}

// The VM drops its named volume after the backup, and moves. The remedy of 'vm explain' reunites its disks.
func TestCopiesReuniteDisksThatWereFoundApart(t *testing.T) {
	s := newStory(t, Config{Servers: 1, Hosts: 1})
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "web", VolumeVM())
	s.AwaitRunning("web")

	s.RestoreAfter(func() {
		s.MustDo(client.Stop, "web", nil)
		s.Wait(time.Minute)
		s.MustDo(client.Update, "web", diskVM())
		s.MustDo(client.Start, "web", nil)
		s.StartMigration("web")
		s.Wait(time.Minute)
	})
	s.Wait(time.Minute)
	if uid, host := s.Running("web"); uid != "" {
		t.Fatalf("the VM runs on %s", host.Name)
	}

	replicated := VolumeVM()
	replicated.Copies = 2
	s.MustDo(client.Update, "web", replicated)
	s.AwaitRunning("web")
}

// Seed 4002242: an update with a restart made a VM give up the disk that an admin had accepted.
func TestUpdatedVMWaitsForItsAcceptedDisk(t *testing.T) {
	s := newStory(t, RestoreConfig())
	s.UploadImage()
	spec := ImageVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", spec)
	_, home := s.AwaitRunning("a")
	s.MustDo(client.Cordon, home.Name, nil)

	s.RestoreAfter(func() {})
	s.wantWaiting("a", vocab.NoHostFits)
	s.mustSucceed(client.NewOperation(&logv1.UpdateVMOp{Name: "a", Spec: spec, Restart: true}))
	s.MustDo(client.Uncordon, "n1", nil)
	s.wantWaiting("a", vocab.NoHostFits)

	s.MustDo(client.Uncordon, home.Name, nil)
	s.wantRunningOn("a", home)
}

// Only an operator can release a process VM on a host without PID namespaces, so the session of that VM has to wait too.
func TestSessionWaitsForTemporaryVMOnBrokenHost(t *testing.T) {
	config := RestoreConfig()
	config.Hosts = 2
	s := newStory(t, config)
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Cordon, "n2", nil)
	original := s.MustDo(client.Create, "a", WaitVM()).VM

	saved := &logv1.Generation{Spec: original.Spec, WrittenSpec: original.WrittenSpec}
	restore := client.NewOperation(&logv1.RestoreBackupOp{Temporary: true, Vms: []*logv1.RestoredVM{{Name: "job-check", Generation: saved}}})
	restore.Command.Session = s.Do(client.NewOperation(&logv1.SessionOp{})).Revision
	s.mustSucceed(restore)
	s.mustSucceed(client.NewOperation(&logv1.PowerOp{Name: "job-check", Run: true}))
	_, host := s.AwaitRunning("job-check")

	host.PowerOff()
	s.StillBroken = []*world.Machine{host}
	s.Checkers.CheckQuorum()
	s.Wait(time.Minute)
	if s.View().Session(restore.Command.Session) == nil {
		t.Fatal("the session has not waited for its VM")
	}

	s.Heal()
	s.Until("the session is gone", time.Minute, func() bool { return s.View().Session(restore.Command.Session) == nil })
}

// Seed 4003735: the volume of an image still goes with its temporary VM after a restore in place. The replaced file stays.
func TestRestoredImageVolumeEndsWithTemporaryVM(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	s.UploadImage()
	kernel := client.File(client.FileName(0))
	image := client.File("image 0")
	config := &logv1.ContainerConfig{References: []string{"app:1"}, Command: []string{"/app"}, Volumes: []string{"/data"}}
	s.mustSucceed(client.NewOperation(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.1", Kernel: kernel, Initrd: kernel}}))
	s.mustSucceed(client.NewOperation(&logv1.AnnounceArtifactOp{Digest: image.Digest, Size: image.SizeBytes, NodeId: 1}))
	s.mustSucceed(client.NewOperation(&logv1.AddContainerOp{Digest: image.Digest, Container: config}))

	// The VM is stopped before its first start, because a later stop would delete it.
	host := s.Machines[0]
	s.ArmFailpointFor(host, "BuildSlow", 30*time.Second)
	s.MustDo(client.Create, "a", &blixardv1.VMSpec{
		Source:         &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "app:1", SizeBytes: 256 * blixardv1.MiB}},
		MemoryBytes:    256 * blixardv1.MiB,
		DeleteAfterEnd: true,
	})
	s.Wait(5 * time.Second)
	s.MustDo(client.Stop, "a", nil)
	old := s.Newest.Volumes[s.Newest.VMs["a"].Spec.Volumes[0].Volume]

	session := s.Do(client.NewOperation(&logv1.SessionOp{})).Revision
	inSession := func(request *client.Operation) (revision uint64) {
		s.mustSucceed(client.NewOperation(&logv1.SessionOp{Id: session}))
		request.Command.Session = session
		s.mustSucceed(request)
		return request.Revision
	}
	staging := inSession(client.NewOperation(&logv1.StageVolumesOp{Host: old.Node, Volumes: []*logv1.StagedVolume{{SizeMib: old.Spec.SizeMib}}}))
	restored := &logv1.RestoredVolume{StagedUid: fmt.Sprintf("%d-%d.restored-0", s.Generation, staging), Name: old.Name, ReplacesUid: old.Uid}
	s.Wait(15 * time.Second)
	inSession(client.NewOperation(&logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{restored}}))

	s.MustDo(client.Delete, "a", nil)
	s.Until("the restored file is deleted", time.Minute, func() bool { return host.Volumes[restored.StagedUid] == nil })
	if host.Volumes[old.Uid] == nil {
		t.Error("the replaced file is deleted too")
	}
}
