package qcow2

import (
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
