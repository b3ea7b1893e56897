package microvm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A guest that writes an allowed directory can replace the share of another VM with a link.
func TestShareCannotLeaveTheAllowedPathsByALink(t *testing.T) {
	allowed := filepath.Join(t.TempDir(), "allowed")
	outside := t.TempDir()
	err := errors.Join(
		os.Symlink(t.TempDir(), allowed),
		os.Mkdir(allowed+"/plain", 0o700),
		os.Symlink("plain", allowed+"/inward"),
		os.Symlink(outside, allowed+"/outward"),
		os.Symlink(outside+"/missing", allowed+"/dangling"),
	)
	if err != nil {
		t.Fatal(err)
	}

	d := &Driver{}
	d.Allowed = []string{allowed}
	for source, want := range map[string]bool{
		"plain": true, "inward": true, "not/yet/created": true,
		"outward": false, "outward/missing": false, "dangling": false,
	} {
		runner := filepath.Join(t.TempDir(), "runner")
		facts := filepath.Join(runner, "share/microvm/virtiofs/data")
		err := errors.Join(
			os.MkdirAll(facts, 0o700),
			os.WriteFile(facts+"/source", []byte(allowed+"/"+source), 0o600),
			os.WriteFile(facts+"/socket", []byte("data.sock"), 0o600),
			os.Mkdir(runner+"/bin", 0o700),
			os.WriteFile(runner+"/bin/microvm-run", nil, 0o600),
		)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := d.allowedShares(runner); (err == nil) != want {
			t.Errorf("%s: %v", source, err)
		}
	}
}
