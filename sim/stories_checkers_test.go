package sim

import (
	"testing"
	"time"

	"github.com/blixard/blixard/sim/client"
)

func TestSavedBootIsNotUsedWithAnotherCommandLine(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.MustDo(client.Create, "a", WarmVM())
	_, host := s.AwaitRunning("a")
	s.Until("the boot is saved", time.Minute, func() bool { return s.HasSavedBoot(host, "a") })
	spec := WarmVM()
	spec.GetImage().Cmdline = "quiet"
	s.MustDo(client.Update, "a", spec)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(time.Minute)
	if s.AwaitRunning("a"); s.View().VM("a").Status.Warm {
		t.Error("the VM resumed from the boot with the old command line")
	}
}

// No seed lasts an hour, so only this story shows the checker of artifacts a collection.
func TestUnusedFileIsCollectedAfterAnHour(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	s.UploadImage()
	s.MustDo(client.Announce, client.FileName(1), nil)
	s.MustDo(client.Create, "a", ImageVM())
	exists := func(i int) bool { return s.View().Artifact(client.File(client.FileName(i)).Digest) != nil }
	if s.Wait(50 * time.Minute); !exists(1) {
		t.Error("the unused file is gone after 50 minutes")
	}
	if s.Wait(25 * time.Minute); exists(1) || !exists(0) {
		t.Errorf("after 75 minutes, the unused file exists: %t; the used file: %t", exists(1), exists(0))
	}
}
