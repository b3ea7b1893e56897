package driver

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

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

func TestKernelIsUnpackedInAnotherProcess(t *testing.T) {
	elf := append([]byte(elfMagic), make([]byte, 16<<20)...)
	var payload bytes.Buffer
	packer := gzip.NewWriter(&payload)
	_, _ = packer.Write(elf)
	packer.Close()

	header := make([]byte, 5*512)
	header[0x1f1] = 4                    // the sectors of the setup code
	copy(header[0x202:], "HdrS\x0f\x02") // with the version of the boot protocol
	binary.LittleEndian.PutUint32(header[0x24c:], uint32(payload.Len()))
	path := filepath.Join(t.TempDir(), "bzImage")
	err := os.WriteFile(path, append(header, payload.Bytes()...), 0o600)
	if err != nil {
		t.Fatal(err)
	}

	allocated := testtier.AllocatedBytes(func() { path, err = ensureELFKernel(path, t.TempDir()) })
	if got, _ := os.ReadFile(path); !bytes.Equal(got, elf) {
		t.Errorf("the kernel has %d bytes: %v", len(got), err)
	}
	if allocated > 1<<20 {
		t.Errorf("this process has allocated %d bytes", allocated)
	}
}
