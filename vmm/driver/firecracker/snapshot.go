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
	var host unix.Utsname
	_ = unix.Uname(&host) // it cannot fail
	return driver.KVMMachineName("x86") + ", Linux " + unix.ByteSliceToString(host.Release[:])
}

// PrepareRestore returns the command of a Firecracker that can load the snapshot in dir, with this VM's taps and vsock.
func (d *Driver) PrepareRestore(_ context.Context, b driver.Boot, dir string) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}

	statePath := filepath.Join(dir, storage.VMDir, stateFile)
	memoryPath := filepath.Join(dir, storage.VMDir, memoryFile)
	jail := d.newJail(b.Dir)
	if jail != nil {
		b = jail.mountBootFiles(b)
		statePath = jail.mountReadOnly(statePath, filepath.Join("snapshot", stateFile))
		memoryPath = jail.mountReadOnly(memoryPath, filepath.Join("snapshot", memoryFile))
	}

	// The monitor sends this request later: see LoadSnapshot.
	request := loadRequest{
		State:        statePath,
		Memory:       memoryBackend{Type: "File", Path: memoryPath},
		Vsock:        vsock{Path: d.socketPath(b.Dir, driver.VsockSocket)},
		AdvanceClock: !b.KeepClock,
	}
	for i, nic := range b.NICs {
		request.NICs = append(request.NICs, tapOverride{ID: nicID(i), Tap: nic.Tap})
	}
	if err := resetRunDir(b.Dir, loadFile, request); err != nil {
		return driver.Command{}, err
	}

	const noConfig = ""
	return d.newCommand(b, jail, noConfig)
}
