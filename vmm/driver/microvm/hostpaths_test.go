package microvm

import (
	"os"
	"path/filepath"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
)

func TestRelativeImageGetsItsDirectory(t *testing.T) {
	dir := driver.Dir{State: t.TempDir()}
	if err := os.MkdirAll(dir.WorkDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	config := &blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{{Image: "var.img"}, {Image: "./disks/web/home.img"}}}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Config: config}}}

	if err := (&Driver{}).createDirectories(dir, nil, spec); err != nil {
		t.Fatal(err)
	}
	for _, volume := range config.Volumes {
		if err := os.WriteFile(filepath.Join(dir.WorkDir(), volume.Image), nil, 0o600); err != nil {
			t.Errorf("the runner could not create its image: %v", err)
		}
	}
}
