package driver

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/cavaliergopher/cpio"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/guest/container"
)

// The kernel unpacks the archives of an initrd one after the other, and skips zeros between them.
func TestProgramConfigIsAppendedToInitrd(t *testing.T) {
	dir := t.TempDir()
	var initrd bytes.Buffer
	if err := guest.Write(&initrd, []guest.File{{Path: "init", Data: []byte("x")}}); err != nil {
		t.Fatal(err)
	}
	shared := filepath.Join(dir, "shared")
	if err := os.WriteFile(shared, append(initrd.Bytes(), 0), 0o600); err != nil { // of an odd length
		t.Fatal(err)
	}
	b := Boot{Initrd: shared, Dir: Dir{State: dir}}
	a := &logv1.Assignment{Name: "web", Spec: &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Program: &blixardv1.Program{Argv: []string{"nginx", "-g", "daemon off;"}, Env: map[string]string{"B": "2", "A": "1"}, User: "www"}}},
		Volumes: []*blixardv1.VolumeMount{
			{Volume: "logs", Disk: "logs", MountPoint: "/data/logs", ReadOnly: true}, {Volume: "data", Disk: "data", MountPoint: "/data"}, {Volume: "raw", Disk: "raw"},
		},
		Shares: []*blixardv1.Share{{Tag: "www", MountPoint: "/www"}},
	}}
	if err := AddProgram(a, &b); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(b.Initrd)
	if err != nil {
		t.Fatal(err)
	}
	const page = 4096
	if len(data)%page != 0 {
		t.Errorf("the initrd has %d bytes, so QEMU would load its end over the ACPI tables", len(data))
	}
	at := initrd.Len() + page
	r := cpio.NewReader(bytes.NewReader(data[at:]))
	for {
		h, err := r.Next()
		if err != nil {
			t.Fatalf("the archive has no program: %v", err)
		}
		if h.Name == container.ConfigFile {
			break
		}
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	var got container.Config
	if err := json.Unmarshal(text, &got); err != nil {
		t.Fatal(err)
	}
	want := &container.Container{Image: "root", RawDisks: []container.Disk{{Name: "raw"}}, Hostname: "web", Argv: []string{"nginx", "-g", "daemon off;"}, Env: []string{"A=1", "B=2"}, User: "www", Mounts: []container.Mount{
		{Share: "www", Path: "/www"}, {Disk: "data", Volume: "data", Path: "/data"}, {Disk: "logs", Volume: "logs", Path: "/data/logs", ReadOnly: true},
	}, WritableLayers: []uint64{0}}
	if !reflect.DeepEqual(got.Containers, []*container.Container{want}) {
		t.Errorf("the guest gets\n%+v, want\n%+v", got.Containers[0], want)
	}

	// Other VMs share the initrd.
	b = Boot{Initrd: shared}
	if err := AddProgram(&logv1.Assignment{Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{}}}}, &b); err != nil || b.Initrd != shared {
		t.Errorf("%s, %v", b.Initrd, err)
	}
}
