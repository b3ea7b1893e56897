package container

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// runScript runs a shell script whose $0 is a path, and returns its output.
func runScript(t *testing.T, script, path string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", "PATH=$PATH:/usr/sbin:/sbin; "+script, path).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

func TestFailedMountWritesNothing(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 || unix.Access("/dev/loop-control", unix.W_OK) != nil {
		t.Skip("the test needs root and loop devices")
	}
	const crash = `debugfs -w -R 'feature needs_recovery' "$0"`
	const zeroRoot = `debugfs -w -R 'zap_block -f / 0' "$0"`
	const clearRoot = `debugfs -w -R 'clri <2>' "$0"`

	for _, c := range []struct {
		name, damage string
		isMountable  bool
		isReplayed   bool // only a guest has the modules for a replay in memory
	}{
		{name: "intact", damage: "true", isMountable: true},
		{name: "intact after a crash", damage: crash, isMountable: true},
		{name: "zeros at the beginning", damage: `dd if=/dev/zero of="$0" bs=128k count=1 conv=notrunc`},
		{name: "no root inode", damage: clearRoot},
		{name: "no root inode after a crash", damage: clearRoot + ";" + crash},
		{name: "zeros in the root directory", damage: zeroRoot},
		{name: "zeros in the root directory after a crash", damage: zeroRoot + ";" + crash, isReplayed: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "disk")
			dir := t.TempDir()
			runScript(t, `mke2fs -q -t ext4 -b 4096 "$0" 16M;`+c.damage, file)
			before := runScript(t, `cksum "$0"`, file)
			device := runScript(t, `losetup --find --show "$0"`, file)
			defer runScript(t, `losetup --detach "$0"`, device)

			err := mountExt4(device, dir)
			writeErr := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600)
			_ = unix.Unmount(dir, 0)

			if c.isMountable {
				if err != nil || writeErr != nil {
					t.Errorf("the mount returned %v, and a write %v", err, writeErr)
				}
				return
			}
			if err == nil {
				t.Error("the disk was mounted")
			}
			if !c.isReplayed && runScript(t, `cksum "$0"`, file) != before {
				t.Error("the disk has changed")
			}
		})
	}
}
