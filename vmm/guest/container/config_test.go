package container

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestConfigRoundTrip(t *testing.T) {
	dir := t.TempDir()
	if _, err := Read(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a guest without a program: %v", err)
	}
	web := &Container{Hostname: "web", Argv: []string{"sh", "-c", "echo \"<x>\""}, AwaitClient: true, Mounts: []Mount{{Disk: "data", Path: "/data"}}}
	want := &Config{Containers: []*Container{web}}
	if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(ConfigFile)), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, ConfigFile), want.Encode(), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := Read(dir)
	if err != nil || !bytes.Equal(got.Encode(), want.Encode()) {
		t.Errorf("%+v, %v", got, err)
	}
}
