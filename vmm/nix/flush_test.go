package nix

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestRunnerThatDropsFlushesIsRefused(t *testing.T) {
	for drive, refused := range map[string]bool{
		`"is_read_only": true`: false, `"cache_type": "Writeback"`: false, `"is_read_only": false`: false, `"cache_type": "Unsafe"`: true,
	} {
		store := t.TempDir()
		runner := filepath.Join(store, "runner")
		config := filepath.Join(store, "firecracker.json")
		if err := errors.Join(
			os.CopyFS(runner, fstest.MapFS{"bin/microvm-run": {Data: []byte("exec firecracker --config-file " + config + " --api-sock a.sock")}}),
			os.WriteFile(config, []byte(`{"drives": [{"path_on_host": "db.img", `+drive+`}]}`), 0o644),
		); err != nil {
			t.Fatal(err)
		}
		if err := CheckFlushes(runner); (err != nil) != refused || (refused && !strings.Contains(err.Error(), "db.img")) {
			t.Errorf("%s: %v", drive, err)
		}
	}
}

func TestUnreadableScriptPassesNoCheck(t *testing.T) {
	runner := filepath.Join(t.TempDir(), strings.Repeat("x", 300)) // like EIO, ENAMETOOLONG shows nothing about the file
	if CheckFlushes(runner) == nil {
		t.Error("the runner counts as one that flushes")
	}
	if _, err := VolumeImages(runner); err == nil {
		t.Error("the runner counts as one without volumes")
	}
}
