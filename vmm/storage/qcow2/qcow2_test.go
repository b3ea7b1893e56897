package qcow2

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// QEMU accepts a qcow2 image that package qcow2 has created and grown.
func TestQEMUReadsGrownQcow2(t *testing.T) {
	program, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Skip("no QEMU: run scripts/setup")
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := Create(f, 10<<20); err != nil {
		t.Fatal(err)
	}
	if err := Grow(f, 5<<40); err != nil { // beyond what one cluster of L1 reaches
		t.Fatal(err)
	}
	if n, err := Size(f); err != nil || n != 5<<40 {
		t.Fatal(n, err)
	}
	if err := Grow(f, 1<<30); err != nil {
		t.Fatal(err)
	}
	if n, _ := Size(f); n != 5<<40 {
		t.Fatal("it shrank to", n)
	}
	cmd := exec.Command(program, "-M", "none", "-display", "none", "-nodefaults", "-qmp", "stdio",
		"-blockdev", "driver=qcow2,node-name=q,file.driver=file,file.filename="+f.Name())
	cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}{"execute":"query-named-block-nodes"}{"execute":"quit"}`)
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), `"virtual-size": 5497558138880`) || strings.Contains(string(out), `"corrupt": true`) {
		t.Fatalf("%v: %s", err, out)
	}
}

// QEMU allocates clusters by their refcounts, so its own writes would destroy data that a Writer has not counted.
func TestQEMUContinuesWrittenImage(t *testing.T) {
	program, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Skip("no QEMU: run scripts/setup")
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	w, err := NewWriter(f, 5<<30)
	if err != nil {
		t.Fatal(err)
	}

	commands := []string{"write -P 9 2G 1M"}
	for i, offset := range []int64{1000, 101_000, 512<<20 - 7, 4 << 30} {
		if i == 2 { // the next write needs a second block of refcounts
			for w.clusters < refcountsPerBlock-1 {
				w.appendCluster()
			}
		}
		if _, err := w.WriteAt(bytes.Repeat([]byte{byte(i + 1)}, 100_000), offset); err != nil {
			t.Fatal(err)
		}
		commands = append(commands, fmt.Sprintf("read -P %d %d 100000", i+1, offset))
	}
	commands = append(commands, "read -P 0 201000 1M", "read -P 9 2G 1M")

	cmd := exec.Command(program, "-M", "none", "-display", "none", "-nodefaults", "-monitor", "stdio",
		"-drive", "if=none,id=q,format=qcow2,file="+f.Name())
	cmd.Stdin = strings.NewReader(`qemu-io q "` + strings.Join(commands, "\"\nqemu-io q \"") + "\"\nquit\n")
	out, err := cmd.CombinedOutput()
	if err != nil || bytes.Count(out, []byte("bytes at offset")) != len(commands) || bytes.Contains(out, []byte("failed")) {
		t.Fatalf("%v: %q", err, out)
	}
}

func TestGrowRefusesInvalidClusterSize(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for _, bits := range []uint32{0, 40} {
		header := newHeader(1 << 20)
		be.PutUint32(header[clusterBitsAt:], bits)
		if _, err := f.WriteAt(header, 0); err != nil {
			t.Fatal(err)
		}
		if err := Grow(f, 2<<20); err == nil {
			t.Errorf("an image with %d bits for a cluster has grown", bits)
		}
	}
}
