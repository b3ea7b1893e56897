package sim

import (
	"testing"
	"time"

	"github.com/blixard/blixard/sim/client"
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
