package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestEachExportLeavesAnEventAndALogLine(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	repository, _ := c.enableBackups()
	c.createRandomVolume("archive")
	putFile(t, c.dir+"/file", "content")
	c.Must("image", "upload", c.dir+"/file", "source")

	ann := c.newLogin(t, "ann", "admin")
	ann.Must("cluster", "save-state", c.dir+"/state")
	ann.Must("backup", "sheet", "-")
	c.newLogin(t, "eve", "editor").Fails(failure.ExitDenied, nil, "cluster", "save-state", "-")
	api := c.Client().API
	orPanic(0, firstError(api.Disk.ReadDisk(t.Context(), &blixardv1.ReadDiskRequest{Volume: "archive"})))
	orPanic(0, firstError(api.Image.DownloadImage(t.Context(), &blixardv1.DownloadImageRequest{Name: "source"})))

	log := c.Node(1).LogTail(1 << 30)
	for _, kind := range []string{"EXPORT_STATE", "EXPORT_SHEET", "EXPORT_DISK", "EXPORT_IMAGE"} {
		if !strings.Contains(log, kind) {
			t.Errorf("the log has no line with %s", kind)
		}
	}
	c.Prints([]string{
		"ann downloads the cluster's state", "ann reads the recovery sheet", "downloads the volume archive", "in " + repository,
	}, "events")
	if events := c.AwaitOutput("downloads the image source", "events"); strings.Contains(events, "eve downloads") {
		t.Errorf("a refused call is shown as an export:\n%s", events)
	}
}

func TestExportWithoutQuorumGetsItsEventLater(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	c.Node(2).Stop()
	c.Node(3).Stop()

	c.Must(c.Node(1).atSocket("cluster", "save-state", "--stale", c.dir+"/state")...)
	c.Node(2).Start().Await()
	c.AwaitOutput(fmt.Sprintf("local/n1/%d downloads the cluster's state", os.Getuid()), "events")
}
