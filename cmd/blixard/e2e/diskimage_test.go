package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// A qcow2 source gives a disk its virtual size, as a local file or as an uploaded image. Formats
// that would be mistaken for raw disks are rejected.
func TestDiskSourceFormatIsDetected(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir()
	write := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	kernel := write("vmlinux", []byte("\x7fELF, which nobody boots here"))
	image, err := os.ReadFile("../../../vmm/storage/testdata/compressed.qcow2") // virtual size 8 MiB
	if err != nil {
		t.Fatal(err)
	}
	c.Must("image", "upload", write("other.qcow2", append(image, 0)), "debian")
	for name, source := range map[string]string{"file": write("disk.qcow2", image), "name": "debian"} {
		c.Must("--no-wait", "vm", "create", name, "--require", "no=where", "--kernel", kernel, "--disk", "name=root,source="+source)
		vm, _ := c.VM(name)
		if d := vm.GetSpec().GetBoot().GetDisks()[0]; d.SizeMiB() != 8 {
			t.Errorf("%s: the disk has %d MiB, want 8", name, d.SizeMiB())
		}
	}
	image[15] = 104 // backing_file_offset in the qcow2 header
	for what, source := range map[string]string{"VMDK image": write("disk.vmdk", []byte("KDMV\x01\x00\x00\x00")), "backing file": write("overlay.qcow2", image)} {
		c.Fails(failure.ExitUsage, []string{what, "qemu-img convert"}, "vm", "create", "bad", "--kernel", kernel, "--disk", "name=root,source="+source)
	}
	c.Fails(failure.ExitUsage, []string{"has 8 MiB"}, "vm", "create", "bad", "--kernel", kernel, "--disk", "name=root,source=debian,size=4")
}

// An update replaces a read-only disk such as a cloud-init seed, but not a disk that the guest can write.
func TestUpdateReplacesSeed(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	const mib = 1 << 20
	seed := func(name, note string) string {
		content := make([]byte, 8*mib)
		copy(content[mib:], note) // where the test guest reads its note
		path := filepath.Join(t.TempDir(), "seed.img")
		putFile(t, path, string(content))
		return "name=" + name + ",source=" + path
	}
	guestReads := func(note string) {
		t.Helper()
		c.AwaitOutput(fmt.Sprintf("disk seed of %d holds %q", 8*mib, note), "logs", "box")
	}

	c.Must(pushGuest(c)("box", "--disk", seed("root", "data"), "--disk", seed("seed", "first")+",ro", "--cmdline", "blixard.note=seed")...)
	guestReads("first")
	c.Must("vm", "update", "box", "--now", "--disk", seed("seed", "second")+",ro")
	guestReads("second")
	c.Fails(failure.ExitUsage, []string{`disk "root"`}, "vm", "update", "box", "--disk", seed("root", "other data"))
}
