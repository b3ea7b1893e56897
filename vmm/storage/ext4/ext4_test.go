package ext4

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

func TestLayoutFollowsSize(t *testing.T) {
	program, ok := FindMke2fs()
	if !ok {
		t.Skip("the test needs e2fsprogs")
	}
	tools := filepath.Dir(program)

	for _, c := range []struct {
		name    string
		size    int64
		journal string
	}{
		{"the smallest volume", 16 << 20, "4096k"},
		{"the default size", 20 << 30, "128M"},
	} {
		t.Run(c.name, func(t *testing.T) {
			file, err := os.Create(filepath.Join(t.TempDir(), "disk"))
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()

			if err := Format(t.Context(), file, c.size); err != nil {
				t.Fatal(err)
			}

			if out, err := exec.Command(tools+"/e2fsck", "-fn", file.Name()).CombinedOutput(); err != nil {
				t.Errorf("e2fsck: %v\n%s", err, out)
			}
			superblock, err := exec.Command(tools+"/dumpe2fs", "-h", file.Name()).Output()
			for _, want := range []string{`(?i)journal size: +` + c.journal, `Inodes per group: +8192`} {
				if !regexp.MustCompile(want).Match(superblock) {
					t.Errorf("the superblock lacks %q (error: %v):\n%s", want, err, superblock)
				}
			}
			if used := hostfs.Usage(vfs.OS, file.Name()); used > c.size/4 || used > 32<<20 {
				t.Errorf("the file uses %d bytes", used)
			}
		})
	}
}
