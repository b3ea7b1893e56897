package fakevmm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A fake snapshot has the machine in the vendor's state files, and a memory file of the guest's
// size. The memory file begins with the guest's tick count.

const version = 7 // format version of the state file

type savedState struct {
	Version int
	Machine machine
}

type savedMemory struct{ Ticks int }

// vmConfig is the part of cloud-hypervisor's config.json that a restore reads. Some fields exist
// only to check that a rewrite preserves them.
type vmConfig struct {
	Payload struct {
		Kernel    string  `json:"kernel"`
		Initramfs *string `json:"initramfs"`
		Cmdline   string  `json:"cmdline"`
		Firmware  *string `json:"firmware"`
	} `json:"payload"`
	Memory struct {
		Size int64 `json:"size"`
	} `json:"memory"`
	Disks  []drive     `json:"disks"` // null: none
	Net    []netConfig `json:"net"`
	Serial struct {
		Mode string `json:"mode"`
	} `json:"serial"`
	Vsock struct {
		Socket string `json:"socket"`
	} `json:"vsock"`
	Pvpanic bool     `json:"pvpanic"`
	Balloon *balloon `json:"balloon"`
}

type netConfig struct {
	Tap string `json:"tap"`
	ID  string `json:"id"`
}

type balloon struct {
	Size int64 `json:"size"`
}

// snapshotFiles are the paths of a snapshot. Only cloud-hypervisor has a config.
type snapshotFiles struct{ state, memory, config string }

// saveSnapshot writes a snapshot, and returns an error message or "". The caller holds the lock.
func (f *fake) saveSnapshot(body []byte) string {
	if !f.created {
		return refusalNotCreated
	}
	if f.state != statePaused {
		return "Cannot save what is not paused: the VM is " + f.state
	}

	files := f.snapshotPaths(body)
	f.writeEvent("vm", "snapshotting")
	if err := f.writeSnapshot(files); err != nil {
		return "Cannot save: " + err.Error()
	}
	f.writeEvent("vm", "snapshotted")
	return ""
}

func (f *fake) writeSnapshot(files snapshotFiles) error {
	if err := createJSON(files.state, savedState{Version: version, Machine: f.machine}); err != nil {
		return err
	}
	if files.config != "" {
		if err := createJSON(files.config, f.machine.cloudConfig()); err != nil {
			return err
		}
	}
	return f.saveMemory(files.memory)
}

// The values of fake.save.
const (
	saveFillsDisk = 1
	saveCrashes   = 2
	saveHangs     = 3
)

func (f *fake) saveMemory(path string) error {
	if err := createJSON(path, savedMemory{Ticks: f.ticks}); err != nil {
		return err
	}

	size := int64(f.machine.MemoryMiB) << 20
	fault, _ := f.machine.faultParam("save")
	if fault != 0 {
		size /= 2
	}
	if err := os.Truncate(path, size); err != nil {
		return err
	}

	switch fault {
	case saveFillsDisk:
		return unix.ENOSPC
	case saveCrashes:
		os.Exit(1)
	case saveHangs:
		f.mu.Unlock() // only this request hangs
		for {
			time.Sleep(time.Hour)
		}
	}
	return nil
}

// loadSnapshot restores a machine and its guest, and returns an error message or "".
func (f *fake) loadSnapshot(body []byte) string {
	if f.created {
		return f.refusalOfSecondMachine()
	}

	ticks, err := f.restoreMachine(body)
	if err != nil {
		return "Failed to restore from snapshot: " + err.Error()
	}
	if _, crashes := f.machine.faultParam("load"); crashes {
		os.Exit(1)
	}
	if ticks == 0 {
		f.failViolation("a snapshot of a guest that had not come up")
	}

	f.state = statePaused
	f.ticks = ticks
	f.started <- ticks
	f.writeEvent("vm", "restored")
	return ""
}

// refusalOfSecondMachine returns the vendor's message for a load into a process that has a machine.
func (f *fake) refusalOfSecondMachine() string {
	switch {
	case f.vendor != Firecracker:
		return "VM is already created"
	case f.state == stateNotStarted:
		return "Loading a microVM snapshot not allowed after configuring boot-specific resources."
	default:
		return "The requested operation is not supported after starting the microVM."
	}
}

// restoreMachine creates the machine of the snapshot that a request names, and returns its guest's last tick.
func (f *fake) restoreMachine(body []byte) (ticks int, err error) {
	files := f.snapshotPaths(body)
	var state savedState
	if err := readJSON(files.state, anySize, &state); err != nil {
		return 0, err
	}
	if state.Version != version {
		return 0, fmt.Errorf("the snapshot is of version %d, and this is %d", state.Version, version)
	}

	vm := state.Machine
	if files.config != "" {
		vm, err = readCloudConfig(files.config)
		if err != nil {
			return 0, err
		}
		f.created = true // even if the rest of the load fails
	}

	_, lacksClock := vm.faultParam("clockless")
	if lacksClock && strings.Contains(string(body), `"clock_realtime":true`) {
		return 0, errors.New("clock_realtime requested but not present in the snapshot state")
	}

	var memory savedMemory
	if err := readJSON(files.memory, int64(vm.MemoryMiB)<<20, &memory); err != nil {
		return 0, err
	}
	if err := f.overrideTaps(body, vm.Taps); err != nil {
		return 0, err
	}
	return memory.Ticks, f.createMachine(vm)
}

// snapshotPaths returns the files that a request to save or to load names.
func (f *fake) snapshotPaths(body []byte) snapshotFiles {
	var request struct {
		// Firecracker
		State      string `json:"snapshot_path"`
		SaveMemory string `json:"mem_file_path"`
		LoadMemory struct {
			Path string `json:"backend_path"`
		} `json:"mem_backend"`

		// cloud-hypervisor
		SaveURL string `json:"destination_url"`
		LoadURL string `json:"source_url"`
	}
	_ = json.Unmarshal(body, &request) // already validated

	if f.vendor == Firecracker {
		return snapshotFiles{state: request.State, memory: cmp.Or(request.SaveMemory, request.LoadMemory.Path)}
	}

	url := cmp.Or(request.SaveURL, request.LoadURL)
	dir, ok := strings.CutPrefix(url, "file://")
	if !ok {
		f.failViolation("%s is not file://", url)
	}
	return snapshotFiles{
		state:  filepath.Join(dir, "state.json"),
		memory: filepath.Join(dir, "memory-ranges"),
		config: filepath.Join(dir, "config.json"),
	}
}

// overrideTaps applies a request's network overrides. An unknown interface id is an error.
func (f *fake) overrideTaps(body []byte, taps map[string]string) error {
	var request struct {
		Nics []struct {
			ID  string `json:"iface_id"`
			Tap string `json:"host_dev_name"`
		} `json:"network_overrides"`
	}
	_ = json.Unmarshal(body, &request) // already validated

	for _, nic := range request.Nics {
		if _, exists := taps[nic.ID]; !exists {
			return fmt.Errorf("the snapshot has no network interface %s", nic.ID)
		}
		taps[nic.ID] = nic.Tap
	}
	return nil
}

// cloudConfig returns the content of cloud-hypervisor's config.json for the machine.
func (m machine) cloudConfig() vmConfig {
	var config vmConfig
	config.Payload.Kernel = m.Kernel
	config.Payload.Cmdline = m.Cmdline
	if m.Initramfs != "" {
		config.Payload.Initramfs = &m.Initramfs
	}

	config.Memory.Size = int64(m.MemoryMiB) << 20
	if m.Balloon {
		config.Balloon = &balloon{Size: int64(m.TakenMiB) << 20}
	}

	config.Serial.Mode = "Tty"
	config.Pvpanic = true
	config.Disks = m.Drives
	for i := range len(m.Taps) {
		id := fmt.Sprintf("_net%d", i)
		config.Net = append(config.Net, netConfig{Tap: m.Taps[id], ID: id})
	}
	return config
}

// readCloudConfig reads a config.json.
func readCloudConfig(path string) (machine, error) {
	var config vmConfig
	if err := readJSON(path, anySize, &config); err != nil {
		return machine{}, err
	}
	return config.machine()
}

// machine converts a configuration, and checks that a rewrite has preserved the other fields.
func (config vmConfig) machine() (machine, error) {
	keptDevices := config.Serial.Mode == "Tty" && config.Pvpanic
	keptMemory := config.Memory.Size >= 1<<20
	keptPayload := config.Payload.Firmware == nil
	isPreserved := keptDevices && keptMemory && keptPayload
	if !isPreserved {
		return machine{}, fmt.Errorf("config.json is not what it was: %+v", config)
	}

	vm := machine{
		Cmdline:   config.Payload.Cmdline,
		Kernel:    config.Payload.Kernel,
		Files:     []string{config.Payload.Kernel},
		MemoryMiB: int(config.Memory.Size >> 20),
		Drives:    config.Disks,
		Taps:      map[string]string{},
	}
	for _, nic := range config.Net {
		vm.Taps[nic.ID] = nic.Tap
	}
	if config.Balloon != nil {
		vm.Balloon = true
		vm.TakenMiB = int(config.Balloon.Size >> 20)
	}
	return vm, nil
}

// createJSON writes v to a new file.
func createJSON(path string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}

	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	return errors.Join(err, file.Close())
}

// anySize turns off the check of the size in readJSON.
const anySize = 0

// readJSON decodes the beginning of a file, which must have the given size.
func readJSON(path string, size int64, v any) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	if size != anySize && info.Size() != size {
		return fmt.Errorf("%s has %d bytes, and the guest's memory %d", filepath.Base(path), info.Size(), size)
	}

	if err := json.NewDecoder(file).Decode(v); err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(path), err)
	}
	return nil
}
