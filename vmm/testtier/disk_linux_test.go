package testtier

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestPowerCutKeepsOnlySyncedWrites(t *testing.T) {
	const blockSize = 4096
	for _, c := range []struct {
		name     string
		flags    int
		isSynced bool
	}{
		{name: "a write in the page cache is lost"},
		{name: "a write in the cache of the drive is lost", flags: unix.O_DIRECT},
		{name: "a synced write is kept", isSynced: true},
		{name: "a synced direct write is kept", flags: unix.O_DIRECT, isSynced: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := NewDisk(t)
			path := filepath.Join(disk.Dir, "file")
			block, err := unix.Mmap(-1, 0, blockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned for O_DIRECT
			disk.check(err)
			defer unix.Munmap(block)
			write := func(text string, flags int, isSynced bool) {
				f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|flags, 0o600)
				disk.check(err)
				defer f.Close()

				copy(block, text)
				_, err = f.Write(block)
				disk.check(err)
				if isSynced {
					disk.check(f.Sync())
				}
			}

			write("old", 0, true)
			write("new", c.flags, c.isSynced)
			disk.CutPower()
			disk.PowerOn()

			want := "old"
			if c.isSynced {
				want = "new"
			}
			content, err := os.ReadFile(path)
			disk.check(err)
			if got := string(bytes.TrimRight(content, "\x00")); got != want {
				t.Errorf("the file has %q, want %q", got, want)
			}
		})
	}
}
