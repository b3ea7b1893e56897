package fakevmm

import (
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
	Disks []drive `json:"disks"` // null: none
	Net   []struct {
		Tap string `json:"tap"`
		ID  string `json:"id"`
	} `json:"net"`
	Serial struct {
		Mode string `json:"mode"`
	} `json:"serial"`
	Vsock struct {
		Socket string `json:"socket"`
	} `json:"vsock"`
	Pvpanic bool     `json:"pvpanic"`
	Balloon *balloon `json:"balloon"`
}

type balloon struct {
	Size int64 `json:"size"`
}

// saveSnapshot writes a snapshot, and returns an error message or "". The caller holds the lock.
func (f *fake) saveSnapshot(body []byte) string {
	if !f.created {
		return "The VM is not created"
	}
	if f.state != "Paused" {
		return "Cannot save what is not paused: the VM is " + f.state
	}
	state, memory, config := f.snapshotPaths(body)
	f.writeEvent("vm", "snapshotting")
	err := createJSON(state, savedState{version, f.machine})
	if err == nil && config != "" {
		err = createJSON(config, f.machine.cloudConfig())
	}
	if err == nil {
		err = f.saveMemory(memory)
	}
	if err != nil {
		return "Cannot save: " + err.Error()
	}
	f.writeEvent("vm", "snapshotted")
	return ""
}

func (f *fake) saveMemory(path string) error {
	if err := createJSON(path, savedMemory{f.ticks}); err != nil {
		return err
	}
	size := int64(f.machine.MemoryMiB) << 20
	how, _ := f.machine.faultParam("save")
	if how != 0 {
		size /= 2
	}
	if err := os.Truncate(path, size); err != nil {
		return err
	}
	switch how {
	case 1:
		return unix.ENOSPC
	case 2:
		os.Exit(1)
	case 3:
		f.mu.Unlock()
		for {
			time.Sleep(time.Hour)
		}
	}
	return nil
}

// loadSnapshot restores a machine and its guest, and returns an error message or "".
func (f *fake) loadSnapshot(body []byte) string {
	switch {
	case f.created && f.vendor == Firecracker && f.state == "Not started":
		return "Loading a microVM snapshot not allowed after configuring boot-specific resources."
	case f.created && f.vendor == Firecracker:
		return "The requested operation is not supported after starting the microVM."
	case f.created:
		return "VM is already created"
	}
	statePath, memoryPath, configPath := f.snapshotPaths(body)
	var state savedState
	var memory savedMemory
	err := readJSON(statePath, 0, &state)
	m := state.Machine
	if err == nil && state.Version != version {
		err = fmt.Errorf("the snapshot is of version %d, and this is %d", state.Version, version)
	}
	if err == nil && configPath != "" {
		m, err = readCloudConfig(configPath)
		f.created = err == nil // even if the rest of the load fails
	}
	if err == nil {
		err = readJSON(memoryPath, int64(m.MemoryMiB)<<20, &memory)
	}
	if _, missing := m.faultParam("clockless"); missing && strings.Contains(string(body), `"clock_realtime":true`) {
		err = errors.New("clock_realtime requested but not present in the snapshot state")
	}
	if err == nil {
		err = f.overrideTaps(body, m.Taps)
	}
	if err == nil {
		err = f.createMachine(m)
	}
	if err != nil {
		return "Failed to restore from snapshot: " + err.Error()
	}
	if _, dies := m.faultParam("load"); dies {
		os.Exit(1)
	}
	if memory.Ticks == 0 {
		f.failViolation("a snapshot of a guest that had not come up")
	}
	f.state = "Paused"
	f.ticks = memory.Ticks
	f.started <- memory.Ticks
	f.writeEvent("vm", "restored")
	return ""
}

// snapshotPaths returns the file paths in a request. Only cloud-hypervisor has a config.
func (f *fake) snapshotPaths(body []byte) (state, memory, config string) {
	var p struct {
		State string `json:"snapshot_path"`
		File  string `json:"mem_file_path"`
		Back  struct {
			Path string `json:"backend_path"`
		} `json:"mem_backend"`
		To   string `json:"destination_url"`
		From string `json:"source_url"`
	}
	_ = json.Unmarshal(body, &p) // already validated
	if f.vendor == Firecracker {
		return p.State, p.File + p.Back.Path, ""
	}
	dir, ok := strings.CutPrefix(p.To+p.From, "file://")
	if !ok {
		f.failViolation("%s is not file://", p.To+p.From)
	}
	return filepath.Join(dir, "state.json"), filepath.Join(dir, "memory-ranges"), filepath.Join(dir, "config.json")
}

// overrideTaps applies a request's network overrides. An unknown interface id is an error.
func (f *fake) overrideTaps(body []byte, taps map[string]string) error {
	var p struct {
		Nics []struct {
			ID  string `json:"iface_id"`
			Tap string `json:"host_dev_name"`
		} `json:"network_overrides"`
	}
	_ = json.Unmarshal(body, &p) // already validated
	for _, n := range p.Nics {
		if _, there := taps[n.ID]; !there {
			return fmt.Errorf("the snapshot has no network interface %s", n.ID)
		}
		taps[n.ID] = n.Tap
	}
	return nil
}

func (m machine) cloudConfig() vmConfig {
	var c vmConfig
	c.Payload.Kernel = m.Kernel
	c.Payload.Cmdline = m.Cmdline
	c.Memory.Size = int64(m.MemoryMiB) << 20
	if m.Initramfs != "" {
		c.Payload.Initramfs = &m.Initramfs
	}
	c.Serial.Mode = "Tty"
	c.Pvpanic = true
	c.Disks = m.Drives
	if m.Balloon {
		c.Balloon = &balloon{int64(m.TakenMiB) << 20}
	}
	for i := range len(m.Taps) {
		id := fmt.Sprintf("_net%d", i)
		c.Net = append(c.Net, struct {
			Tap string `json:"tap"`
			ID  string `json:"id"`
		}{m.Taps[id], id})
	}
	return c
}

// readCloudConfig reads a config.json, and checks that a rewrite has preserved the other fields.
func readCloudConfig(path string) (machine, error) {
	var c vmConfig
	if err := readJSON(path, 0, &c); err != nil {
		return machine{}, err
	}
	if c.Serial.Mode != "Tty" || !c.Pvpanic || c.Memory.Size < 1<<20 || c.Payload.Firmware != nil {
		return machine{}, fmt.Errorf("config.json is not what it was: %+v", c)
	}
	m := machine{Cmdline: c.Payload.Cmdline, Kernel: c.Payload.Kernel, MemoryMiB: int(c.Memory.Size >> 20), Drives: c.Disks, Taps: map[string]string{}}
	m.Files = append(m.Files, m.Kernel)
	for _, n := range c.Net {
		m.Taps[n.ID] = n.Tap
	}
	m.Balloon = c.Balloon != nil
	if m.Balloon {
		m.TakenMiB = int(c.Balloon.Size >> 20)
	}
	return m, nil
}

// createJSON writes v to a new file.
func createJSON(path string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	w, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = w.Write(b)
	return errors.Join(err, w.Close())
}

// readJSON decodes the beginning of a file, which must have the given size unless that is 0.
func readJSON(path string, size int64, v any) error {
	r, err := os.Open(path)
	if err != nil {
		return err
	}
	defer r.Close()
	st, err := r.Stat()
	if err != nil {
		return err
	}
	if size != 0 && st.Size() != size {
		return fmt.Errorf("%s has %d bytes, and the guest's memory %d", filepath.Base(path), st.Size(), size)
	}
	if err := json.NewDecoder(r).Decode(v); err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(path), err)
	}
	return nil
}
