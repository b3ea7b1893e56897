package microvm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/shim"
)

func TestFormatRunsOnlyThePartOfOneVolumeAsTheUser(t *testing.T) {
	const script = "#!/bin/sh\ntouch started\nif [ ! -e 'a.img' ]; then\n  id -u >a.img\nfi\nif [ ! -e 'b.img' ]; then\n  false\n  touch b.img\nfi\n"
	runner := t.TempDir()
	dir := t.TempDir()
	d := &Driver{}
	uid := os.Geteuid()
	err := errors.Join(os.Chmod(filepath.Dir(dir), 0o700), os.Mkdir(runner+"/bin", 0o755), os.WriteFile(runner+"/bin/microvm-run", []byte(script), 0o755))
	if uid == 0 {
		d.User = &shim.User{UID: 65534, GID: 65534}
		uid = 65534
	}
	if err := errors.Join(err, d.FormatImage(t.Context(), runner, dir, "a.img")); err != nil {
		t.Fatal(err)
	}
	for _, image := range []string{"b.img", "c.img"} {
		if d.FormatImage(t.Context(), runner, dir, image) == nil {
			t.Errorf("%s is formatted", image)
		}
	}
	files, _ := os.ReadDir(dir)
	if content, _ := os.ReadFile(dir + "/a.img"); len(files) != 1 || string(content) != fmt.Sprintln(uid) {
		t.Errorf("the files are %v, and a.img has %q", files, content)
	}
}
