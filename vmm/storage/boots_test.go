package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// The cache evicts the least recently used boot, and never returns one that is damaged or has
// another key. Opening it removes stale and incomplete boots.
func TestSavedBootsAreBounded(t *testing.T) {
	state := t.TempDir()
	all := filepath.Join(state, "boots")
	b := NewBoots(state, "today")
	if err := b.Recover(nil); err != nil {
		t.Fatal(err)
	}
	keep := func(uid string, age time.Duration) {
		t.Helper()
		tmp := b.Dir(uid) + ".new"
		if err := os.Mkdir(tmp, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := vmdir.WriteJSON(tmp, ManifestName, &Manifest{Key: uid}); err != nil {
			t.Fatal(err)
		}
		when := time.Now().Add(-age)
		if err := os.Chtimes(filepath.Join(tmp, ManifestName), when, when); err != nil {
			t.Fatal(err)
		}
		if err := b.commit(tmp, uid); err != nil {
			t.Fatal(err)
		}
	}
	for n := range vmm.MostBoots {
		keep(fmt.Sprintf("1-%d", n), time.Hour-time.Duration(n)*time.Minute)
	}
	if dir, err := b.Lookup(t.Context(), "1-0", "1-0"); dir == "" || err != nil {
		t.Fatal(dir, err)
	}
	if dir, err := b.Lookup(t.Context(), "1-1", "another"); dir != "" || err != nil {
		t.Error("used with another key:", dir, err)
	}
	if err := os.WriteFile(filepath.Join(b.Dir("1-4"), MemoryFile), []byte("tick"), 0o600); err != nil {
		t.Fatal(err)
	}
	all4, err := checksumFiles(t.Context(), b.Dir("1-4"))
	if err != nil {
		t.Fatal(err)
	}
	whole := &Manifest{Key: "1-4", Files: all4[len(all4)-1:]}
	if whole.Files[0].Name != MemoryFile {
		t.Fatal(whole.Files)
	}
	if err := vmdir.WriteJSON(b.Dir("1-4"), ManifestName, whole); err != nil {
		t.Fatal(err)
	}
	if dir, err := b.Lookup(t.Context(), "1-4", "1-4"); dir == "" || err != nil {
		t.Error(dir, err)
	}
	if err := os.WriteFile(filepath.Join(b.Dir("1-4"), MemoryFile), []byte("tock"), 0o600); err != nil {
		t.Fatal(err)
	}
	if dir, err := b.Lookup(t.Context(), "1-4", "1-4"); dir != "" || err == nil {
		t.Error("a damaged one is used:", dir)
	}
	keep("1-99", 0)
	for uid, want := range map[string]bool{"1-0": true, "1-1": false, "1-2": true, "1-99": true} {
		if _, err := os.Stat(b.Dir(uid)); (err == nil) != want {
			t.Errorf("%s is kept: %t", uid, !want)
		}
	}
	if err := os.Mkdir(b.Dir("1-0")+".new", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(b.Dir("1-3"), ManifestName)); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(all, "yesterday", "1-0"), 0o700); err != nil {
		t.Fatal(err)
	}
	b = NewBoots(state, "today")
	if err := b.Recover([]string{"1-0", "1-3"}); err != nil {
		t.Fatal(err)
	}
	left, _ := filepath.Glob(filepath.Join(all, "*", "*"))
	if len(left) != 1 || left[0] != b.Dir("1-0") {
		t.Errorf("left %v", left)
	}
}
