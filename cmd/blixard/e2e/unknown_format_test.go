package e2e

import (
	"crypto/sha256"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestUnknownFormatIsRefusedUntouched(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		stored := unpackRelease(t, release)
		dataDir := stored.path("n2", "data")

		record := filepath.Join(dataDir, "host", "host.json")
		format := regexp.MustCompile(`"format": *\d+`)
		putFile(t, record, format.ReplaceAllString(string(orPanic(os.ReadFile(record))), `"format":99`))

		defer expectUntouched(t, dataDir)()
		stored.Fails(failure.ExitError, []string{"unknown format", "format 99", "the disks are unchanged"},
			"serve", "--data-dir", dataDir, "--run-dir", newCluster(t).Add().RunDir, "--listen", freeAddress(t))
	})
}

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
