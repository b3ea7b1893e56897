package firecracker

import (
	"context"
	"encoding/json"
	"net/http"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// A Firecracker snapshot is a memory file and a state file. Loading must be the first request, and
// Firecracker exits if it fails. Only the taps can be overridden, which is why disk paths are
// relative (see newCommand).
//
// Firecracker maps the memory file and reads it on demand while the guest runs. Snapshot files are
// never modified. A deleted snapshot uses disk space until the last guest restored from it exits.

const (
	FirecrackerState  = "state"
	FirecrackerMemory = "memory"
	loadFile          = "load.json"
)

func (f Control) SaveSnapshot(ctx context.Context, folder string) error {
	return f.CallAPI(ctx, http.MethodPut, "/snapshot/create", map[string]string{
		"snapshot_type": "Full",
		"snapshot_path": filepath.Join(folder, FirecrackerState), "mem_file_path": filepath.Join(folder, FirecrackerMemory),
	}, nil)
}

// LoadMemory sends the load request stored in file, and leaves the guest paused.
func (f Control) LoadMemory(ctx context.Context, file string) error {
	order, err := vmdir.ReadFile(file, 64<<10)
	if err != nil {
		return err
	}
	return f.CallAPI(ctx, http.MethodPut, "/snapshot/load", json.RawMessage(order), nil)
}

// firecrackerLoad is the body of a request to load a snapshot.
type firecrackerLoad struct {
	State  string                `json:"snapshot_path"`
	Memory firecrackerBacking    `json:"mem_backend"`
	Resume bool                  `json:"resume_vm"`
	Nics   []firecrackerOtherTap `json:"network_overrides,omitempty"`
}

type firecrackerBacking struct {
	Type string `json:"backend_type"`
	Path string `json:"backend_path"`
}

type firecrackerOtherTap struct {
	ID  string `json:"iface_id"`
	Tap string `json:"host_dev_name"`
}

// MachineName includes the CPU model and the host kernel, because Firecracker supports restores only
// if both match.
func (d *Driver) MachineName(*logv1.VMSpec) string {
	var u unix.Utsname
	_ = unix.Uname(&u) // it cannot fail
	return driver.KVMMachineName("x86") + ", Linux " + unix.ByteSliceToString(u.Release[:])
}

func (d *Driver) PrepareRestore(_ context.Context, b driver.Boot, dir string) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	j := d.newJail(b.Dir)
	in := func(name string) string {
		if path := filepath.Join(dir, storage.VMFolder, name); j == nil {
			return path
		} else {
			return j.addMount(path, filepath.Join("snapshot", name), true)
		}
	}
	if j != nil {
		b = j.mountBootFiles(b)
	}
	order := firecrackerLoad{State: in(FirecrackerState), Memory: firecrackerBacking{"File", in(FirecrackerMemory)}}
	for i, n := range b.NICs {
		order.Nics = append(order.Nics, firecrackerOtherTap{nicID(i), n.Tap})
	}
	return d.newCommand(b, j, loadFile, order)
}
