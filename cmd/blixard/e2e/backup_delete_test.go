package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

func (c *Cluster) repositoryBytes() int64 {
	status := orPanic(c.Client().API.Backup.GetBackupStatus(testContext(c.t), &blixardv1.GetBackupStatusRequest{}))
	return int64(status.RepositorySize.GetSizeBytes())
}

func (c *Cluster) wantNoAlerts() {
	c.t.Helper()
	list := orPanic(c.Client().API.Alert.ListAlerts(testContext(c.t), &blixardv1.ListAlertsRequest{}))
	if len(list.Alerts) > 0 {
		c.t.Errorf("the cluster has alerts: %v", list.Alerts)
	}
}

func TestDeletedBackupsFreeTheirSpace(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const volumeBytes = 2 << 20
	c := startCluster(t, 2)
	c.createRandomVolume("old")
	c.createRandomVolume("older")
	content := c.createRandomVolume("kept")
	repository, sheet := c.enableBackups()
	c.Must("volume", "delete", "-y", "old", "older")

	data := filepath.Join(repository, "data")
	before := hostfs.Usage(vfs.OS, data)
	c.Prints([]string{"The backups use 6."}, "backup", "status")

	t.Log("nothing is deleted without consent, or after a mistake")
	c.Fails(failure.ExitUsage, []string{"older", "needs a confirmation"}, "backup", "delete", "older")
	c.Fails(failure.ExitNotFound, []string{"typo"}, "backup", "delete", "-y", "old", "typo")
	c.expectOutput(`^ID .*\n\w{8} .* volume +old .*\n$`, "backup", "delete", "--dry-run", "old")

	t.Log("the last backups of deleted volumes go, also through a server without the directory")
	oldID := c.newestBackup("old").Id[:8]
	c.Prints([]string{"Deleted 2 backups, and freed 4."}, "--server", c.Node(2).Address, "backup", "delete", "-y", oldID, "older")
	if freed := before - hostfs.Usage(vfs.OS, data); freed < 2*volumeBytes-volumeBytes/10 || c.repositoryBytes() > volumeBytes*3/2 {
		t.Errorf("the directory has shrunk by %d bytes, and the status shows %d", freed, c.repositoryBytes())
	}
	if list := c.Must("backup", "list"); strings.Contains(list, "old") {
		t.Errorf("the list still has them:\n%s", list)
	}
	c.Prints([]string{"has requested the deletion of backups: 2"}, "events")

	t.Log("a volume that exists gets a new backup, and neither an alert nor a recovery misses the deleted ones")
	c.Must("backup", "rm", "-y", "-o", "json", "kept")
	c.awaitPruning()
	c.wantNoAlerts()
	c.deleteMachines()

	restored := startEmptyMachine(t)
	restored.Must("cluster", "restore", "-y", sheet)
	restored.awaitRestored()
	restored.checkVolumeContent("kept", content)
}

func TestTargetThatRefusesDeletionsKeepsAllBackups(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	target := backuptest.AppendOnlyREST(t, true)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	putFile(t, ca, target.Credentials.CaCertificates)

	c := startCluster(t, 1)
	c.env = append(c.env, "RESTIC_REST_USERNAME="+target.Credentials.RestUser, "RESTIC_REST_PASSWORD="+target.Credentials.RestPassword)
	content := c.createRandomVolume("archive")
	c.Must("backup", "enable", target.Location, "--target-ca", ca, "--keep-hours", "0", "--sheet", filepath.Join(t.TempDir(), "sheet"))
	c.Must("volume", "delete", "-y", "archive")

	t.Log("neither the pruning nor an admin deletes a backup")
	c.Fails(failure.ExitConflict, []string{"refuses deletions", "allow deletions on the target"}, "backup", "delete", "-y", "archive")
	c.backUp()
	c.awaitPruning()
	c.Prints([]string{"It keeps all backups, because the repository refuses deletions", "The backups use 2."}, "backup", "status")
	c.wantNoAlerts()

	c.Must("backup", "restore", "-y", "archive")
	c.checkVolumeContent("archive", content)
}
