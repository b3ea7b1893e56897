package daemon

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable"
)

func TestStartDeletesOnlyAbandonedTemporaryFiles(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	cfg := &Config{Name: "n", DataDir: filepath.Join(t.TempDir(), "data[1]"), RunDir: shortTempDir(t)}
	must(cfg.Defaults())

	staysIn := map[string]bool{
		".":                false,
		"tls":              false,
		"host":             false,
		"host/paths":       false,
		"host/vms/a":       false,
		"host/vms/a/disks": false,
		"host/volumes/a":   false,
		"nix/roots/1":      false,

		// Guests choose the names in these directories.
		"host/vms/a/vm":        true,
		"host/volumes/a/disk":  true,
		"host/orphaned/a/data": true,
	}
	fileIn := func(dir string) string { return filepath.Join(cfg.DataDir, dir, durable.TempPrefix+"LEFT") }
	for dir := range staysIn {
		must(durable.WriteFileWithParents(fileIn(dir), []byte("old"), 0o600))
	}

	// Another writer is in the middle of its commit.
	live, err := durable.Create(filepath.Join(cfg.DataDir, "host/volumes/a/label"), 0o600)
	must(err)
	defer live.Close()
	_, writeErr := live.WriteString("new")
	_, linkErr := live.TempName()
	must(writeErr, linkErr)

	d, err := newDaemon(cfg, slog.New(slog.DiscardHandler))
	must(err)
	must(os.WriteFile(d.joinIDFile(), nil, 0o600)) // a node outside a cluster would otherwise delete all of tls
	listeners, err := d.startUp()
	must(err)
	defer d.close(0)
	defer closeListeners(listeners)

	for dir, want := range staysIn {
		if _, err := os.Stat(fileIn(dir)); (err == nil) != want {
			t.Errorf("the file in %s stays: %t, want %t", dir, err == nil, want)
		}
	}
	must(live.Commit())
}

// shortTempDir returns a directory whose path leaves room for the name of a socket.
func shortTempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "run")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
