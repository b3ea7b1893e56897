package firecracker

import (
	"context"
	"path/filepath"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage"
)

// A Firecracker snapshot is a memory file and a state file. Loading must be the first request, and
// Firecracker exits if it fails. Only the taps and vsock can be overridden, which is why disk paths are
// relative (see newCommand).
//
// Firecracker maps the memory file and reads it on demand while the guest runs. Snapshot files are
// never modified. A deleted snapshot uses disk space until the last guest restored from it exits.

const (
	stateFile  = "state"
	memoryFile = "memory"
	loadFile   = "load.json"
)

// loadRequest is the body of a request to load a snapshot.
type loadRequest struct {
	State  string        `json:"snapshot_path"`
	Memory memoryBackend `json:"mem_backend"`
	Resume bool          `json:"resume_vm"`
	NICs   []tapOverride `json:"network_overrides,omitempty"`
	Vsock  vsock         `json:"vsock_override"`
	// AdvanceClock adds the time since the snapshot to the guest's clock.
	AdvanceClock bool `json:"clock_realtime"`
}

type memoryBackend struct {
	Type string `json:"backend_type"`
	Path string `json:"backend_path"`
}

type tapOverride struct {
	ID  string `json:"iface_id"`
	Tap string `json:"host_dev_name"`
}

// MachineName includes the CPU model and the host kernel, because Firecracker supports restores only
// if both match.
func (d *Driver) MachineName(*blixardv1.VMSpec) string {
	var u unix.Utsname
	_ = unix.Uname(&u) // it cannot fail
	return driver.KVMMachineName("x86") + ", Linux " + unix.ByteSliceToString(u.Release[:])
}

// PrepareRestore returns the command of a Firecracker that can load the snapshot in dir, with this VM's taps and vsock.
func (d *Driver) PrepareRestore(_ context.Context, b driver.Boot, dir string) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	j := d.newJail(b.Dir)
	in := func(name string) string {
		path := filepath.Join(dir, storage.VMDir, name)
		if j == nil {
			return path
		}
		return j.addMount(path, filepath.Join("snapshot", name), true)
	}
	if j != nil {
		b = j.mountBootFiles(b)
	}
	request := loadRequest{
		State: in(stateFile), Memory: memoryBackend{"File", in(memoryFile)},
		Vsock: vsock{Path: d.socketPath(b.Dir, driver.VsockSocket)}, AdvanceClock: !b.KeepClock,
	}
	for i, n := range b.NICs {
		request.NICs = append(request.NICs, tapOverride{nicID(i), n.Tap})
	}
	return d.newCommand(b, j, loadFile, request)
}
