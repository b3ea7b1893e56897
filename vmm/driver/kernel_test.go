package driver

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestHugeKernelIsNotRead(t *testing.T) {
	dir := t.TempDir()
	kernel, err := os.Create(filepath.Join(dir, "bzImage"))
	if err != nil {
		t.Fatal(err)
	}
	defer kernel.Close()
	if err := kernel.Truncate(129 << 20); err != nil {
		t.Fatal(err)
	}

	if _, err := ensureELFKernel(kernel.Name(), dir); err == nil || !strings.Contains(err.Error(), "the limit is 128 MiB") {
		t.Errorf("got %v", err)
	}
}

// writeBzImage returns the path of a new bzImage, and the ELF kernel of 16 MiB in it.
func writeBzImage(t *testing.T) (path string, elf []byte) {
	elf = append([]byte(elfMagic), make([]byte, 16<<20)...)
	var payload bytes.Buffer
	packer := gzip.NewWriter(&payload)
	_, _ = packer.Write(elf)
	packer.Close()

	header := make([]byte, 5*512)
	header[0x1f1] = 4                    // the sectors of the setup code
	copy(header[0x202:], "HdrS\x0f\x02") // with the version of the boot protocol
	binary.LittleEndian.PutUint32(header[0x24c:], uint32(payload.Len()))
	path = filepath.Join(t.TempDir(), "bzImage")
	if err := os.WriteFile(path, append(header, payload.Bytes()...), 0o600); err != nil {
		t.Fatal(err)
	}
	return path, elf
}

func TestKernelIsUnpackedInAnotherProcess(t *testing.T) {
	path, elf := writeBzImage(t)

	var err error
	allocated := testtier.AllocatedBytes(func() { path, err = ensureELFKernel(path, t.TempDir()) })
	if got, _ := os.ReadFile(path); !bytes.Equal(got, elf) {
		t.Errorf("the kernel has %d bytes: %v", len(got), err)
	}
	if allocated > 1<<20 {
		t.Errorf("this process has allocated %d bytes", allocated)
	}
}

func TestKernelIsUnpackedIntoTheReserveOfRoot(t *testing.T) {
	testtier.SkipIfQuick(t, "root")
	kernel, elf := writeBzImage(t)
	state := filepath.Join(t.TempDir(), "state")

	// The reserve is enough for one kernel.
	const mount = `PATH=$PATH:/usr/sbin:/sbin; mkfs.ext4 -q -b 4096 -m 40 "$0.img" 64M && mount -o loop,X-mount.mkdir "$0.img" "$0"`
	if out, err := exec.Command("sh", "-c", mount, state).CombinedOutput(); err != nil {
		t.Skipf("the test needs root, mkfs.ext4 and loop devices: %v: %s", err, out)
	}
	t.Cleanup(func() { _ = unix.Unmount(state, unix.MNT_DETACH) }) // the removal of the directory reports a failure

	var stat unix.Statfs_t
	if err := unix.Statfs(state, &stat); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(state, "filler"), make([]byte, int64(stat.Bavail)*stat.Bsize), 0o600); err != nil {
		t.Fatal(err)
	}

	path, err := ensureELFKernel(kernel, state)
	if got, _ := os.ReadFile(path); !bytes.Equal(got, elf) {
		t.Fatalf("the kernel has %d bytes: %v", len(got), err)
	}
	if _, err := ensureELFKernel(kernel, state); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("without any space, got %v", err)
	}
}
