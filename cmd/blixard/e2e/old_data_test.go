package e2e

import (
	"crypto/sha256"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/backup/backuptest"
)

// testdata/old-data.tar.gz has the files of TestStoreRelease, from a build whose formats are no longer read.

// wayOutOfOldData is in each refusal of those files.
var wayOutOfOldData = []string{"older version", "with the old version", "stop all VMs", "export the volumes"}

func TestOldDataDirectoryIsRefusedUntouched(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, node    string
		losesDatabase bool
	}{
		{name: "server", node: "n1"},
		{name: "host", node: "n2"},
		{name: "disks without their database", node: "n2", losesDatabase: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			old := unpackOldData(t)
			dataDir := old.path(tc.node, "data")
			if tc.losesDatabase {
				orPanic(0, os.Remove(filepath.Join(dataDir, daemon.DatabaseFile)))
			}

			defer expectUntouched(t, dataDir)()
			old.Fails(failure.ExitError, wayOutOfOldData,
				"serve", "--data-dir", dataDir, "--run-dir", newCluster(t).Add().RunDir, "--listen", freeAddress(t))
		})
	}
}

func TestOldBackupsAreRefusedUntouched(t *testing.T) {
	t.Parallel()
	old := unpackOldData(t)
	repository := backuptest.Directory(t).Location
	sheet := old.moveStoredRepository(t, repository)
	defer expectUntouched(t, repository)()

	c := startEmptyMachine(t)
	c.Fails(failure.ExitUsage, wayOutOfOldData, "cluster", "restore", "-y", old.path(storedLastBackup))
	c.Fails(failure.ExitConflict, wayOutOfOldData, "cluster", "restore", "-y", sheet)

	t.Log("a node does not get the old state from a running cluster either")
	token := strings.TrimSpace(string(orPanic(os.ReadFile(old.path(storedToken)))))
	c.Fails(failure.ExitUsage, wayOutOfOldData, "cluster", "join", token)

	t.Log("a new cluster neither adds backups to the old repository, nor prunes it")
	password := regexp.MustCompile(`(?m)^password: (.*)`).FindSubmatch(orPanic(os.ReadFile(sheet)))[1]
	putFile(t, c.path("password"), string(password))
	startCluster(t, 1).Fails(failure.ExitConflict, wayOutOfOldData,
		"backup", "enable", repository, "--password-file", c.path("password"), "--sheet", c.path("sheet"))
}

func unpackOldData(t *testing.T) *Cluster { return unpackStored(t, "testdata/old-data.tar.gz") }

// expectUntouched returns a check that no file below dir was added, changed or removed since the call.
func expectUntouched(t *testing.T, dir string) (check func()) {
	before := hashFiles(dir)
	return func() {
		for path, hash := range hashFiles(dir) {
			if before[path] != hash {
				t.Errorf("%s was added or changed", path)
			}
			delete(before, path)
		}
		for path := range before {
			t.Errorf("%s was removed", path)
		}
	}
}

func hashFiles(dir string) map[string][sha256.Size]byte {
	hashes := map[string][sha256.Size]byte{}
	orPanic(0, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			hashes[path] = sha256.Sum256(orPanic(os.ReadFile(path)))
		}
		return err
	}))
	return hashes
}
