package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/vmm/testtier"
)

// hideSnapshots moves the files of restic's snapshots with a pattern out of a repository.
func hideSnapshots(t *testing.T, repository, pattern string) (putBack func()) {
	move := func(from, to string) {
		for _, file := range orPanic(filepath.Glob(filepath.Join(from, pattern))) {
			orPanic(0, os.Rename(file, filepath.Join(to, filepath.Base(file))))
		}
	}

	snapshots := filepath.Join(repository, "snapshots")
	hidden := t.TempDir()
	move(snapshots, hidden)
	return func() { move(hidden, snapshots) }
}

// awaitPruning waits until each requested pruning has succeeded or failed. 'backup create' doesn't wait for it.
func (c *Cluster) awaitPruning() {
	c.t.Helper()
	c.Eventually(3*time.Minute, "the pruning ends", func() error {
		if len(corebackup.Unanswered(orPanic(stateOf(testContext(c.t), c.Client())))) > 0 {
			return os.ErrDeadlineExceeded
		}
		return nil
	})
}

func TestVanishedBackupsAreReportedAndStayRecoverable(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	hook := c.startWebhook()
	archive := c.createRandomVolume("archive")
	repository, _ := c.enableBackups()
	c.awaitPruning()
	c.Must("volume", "delete", "-y", "archive")
	c.Must("backup", "enable", "--keep-hours", "0")

	t.Log("all snapshots vanish, and the second round has a backup to prune")
	putBack := hideSnapshots(t, repository, "*")
	for range 2 {
		c.Fails(failure.ExitError, []string{"2 backups are missing", "backup accept-loss"}, "backup", "create")
		c.awaitPruning()
	}
	if status := c.Must("cluster", "status"); strings.Contains(status, "on schedule") {
		t.Errorf("the loss is not reported:\n%s", status)
	}
	c.awaitResult(failure.ExitPartial, "2 backups are missing", "backup", "status")
	c.awaitResult(failure.ExitPartial, "BackupMissing", "status")

	t.Log("the files return, and their data are still there")
	putBack()
	c.Must("backup", "restore", "-y", "archive")
	c.checkVolumeContent("archive", archive)
	c.backUp()
	c.awaitPruning()
	c.Prints([]string{"Backups are on schedule"}, "cluster", "status")
	hook.await(c, "Resolved: BackupMissing")
}

func TestOlderBackupDoesNotReplaceAVanishedOneUnasked(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	old := startCluster(t, 1)
	old.createRandomVolume("archive")
	repository, sheet := old.enableBackups()
	old.backUp("archive")
	newest := old.newestBackup("archive").Id
	hideSnapshots(t, repository, newest)

	t.Log("no server has noticed the loss yet")
	isMissing := []string{newest[:8], "is missing"}
	old.Fails(failure.ExitError, isMissing, "backup", "list")
	old.Fails(failure.ExitConflict, isMissing, "backup", "verify", "archive")
	old.deleteMachines()

	c := startEmptyMachine(t)
	c.Fails(failure.ExitConflict, isMissing, "cluster", "restore", "-y", sheet)
	c.Fails(0, isMissing, "cluster", "restore", "-y", "--at", "today", sheet)
	c.awaitRestored()

	t.Log("the restored cluster prunes only after an admin has given the backup up")
	c.awaitResult(failure.ExitPartial, "is missing", "backup", "status")
	c.Must("backup", "accept-loss", "-y")
	c.awaitPruning()
	c.Prints([]string{"Backups are on schedule"}, "cluster", "status")
	c.Prints([]string{"BackupsMissing", "BackupsGivenUp"}, "events")
}
