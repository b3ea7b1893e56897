package cloudhv

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// A cloud-hypervisor snapshot has three files: memory, device state and config.json. The
// configuration contains disk paths and tap names, which a restore cannot override. So each restore
// gets a directory in the VM's run directory, with a rewritten config.json and symlinks to the other
// files. The hypervisor reads all files before it answers the restore request.

const (
	restoreDir = "restore"
	configFile = "config.json"
)

// MachineName ignores the spec, because cloud-hypervisor has only one machine type.
func (d *Driver) MachineName(*blixardv1.VMSpec) string { return driver.KVMMachineName("x86") }

// PrepareRestore adapts the snapshot in dir to this VM, and returns the command of a cloud-hypervisor that can load it.
func (d *Driver) PrepareRestore(_ context.Context, b driver.Boot, dir string) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	if err := writeRestoreDir(b, filepath.Join(dir, storage.VMDir), filepath.Join(b.Dir.Run, restoreDir)); err != nil {
		return driver.Command{}, fmt.Errorf("prepare the machine of the snapshot for this VM: %w", err)
	}
	c, err := d.newCommand(b, d.baseArgv(b.Dir))
	c.ConfigFiles = []string{filepath.Join(b.Dir.Run, restoreDir, configFile)}
	return c, err
}

// writeRestoreDir creates the directory to, with the snapshot in from adapted to this VM's paths.
func writeRestoreDir(b driver.Boot, from, to string) error {
	if err := errors.Join(os.RemoveAll(to), os.Mkdir(to, 0o700)); err != nil {
		return err
	}
	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, f := range files {
		if f.Name() != configFile {
			if err := os.Symlink(filepath.Join(from, f.Name()), filepath.Join(to, f.Name())); err != nil {
				return err
			}
		}
	}
	text, err := vmdir.ReadFile(filepath.Join(from, configFile), 1<<20)
	if err != nil {
		return err
	}
	machine, err := rewriteConfig(b, text)
	if err != nil {
		return fmt.Errorf("%s: %w", configFile, err)
	}
	return durable.WriteFile(filepath.Join(to, configFile), machine, 0o600)
}

// rewriteConfig replaces the paths and tap names in a config.json with those of b. Unknown fields
// are preserved.
func rewriteConfig(b driver.Boot, text []byte) ([]byte, error) {
	type object = map[string]json.RawMessage
	var m object
	if err := json.Unmarshal(text, &m); err != nil {
		return nil, err
	}
	set := func(o object, name, value string) { o[name], _ = json.Marshal(value) } // marshalling a string cannot fail
	list := func(name string, want int) (all []object, err error) {
		if text := m[name]; len(text) > 0 && !bytes.Equal(text, []byte("null")) {
			err = json.Unmarshal(text, &all)
		}
		if err == nil && len(all) != want {
			err = fmt.Errorf("the snapshot has %d entries in %s, and the VM has %d", len(all), name, want)
		}
		return all, err
	}
	put := func(name string, all []object) (err error) {
		if len(all) > 0 {
			m[name], err = json.Marshal(all)
		}
		return err
	}

	update := func(name string, values map[string]string) (err error) {
		var o object
		if json.Unmarshal(m[name], &o) != nil || o == nil {
			return fmt.Errorf("the snapshot has no %s", name)
		}
		for key, value := range values {
			set(o, key, value)
		}
		m[name], err = json.Marshal(o)
		return err
	}

	payload := map[string]string{"kernel": b.Kernel}
	if b.Initrd != "" {
		payload["initramfs"] = b.Initrd
	}
	if err := update("payload", payload); err != nil {
		return nil, err
	}
	disks, err := list("disks", len(b.Disks))
	if err != nil {
		return nil, err
	}
	for _, d := range disks {
		var serial string
		if err := json.Unmarshal(d["serial"], &serial); err != nil {
			return nil, fmt.Errorf("serial number of a disk: %w", err)
		}
		at := slices.IndexFunc(b.Disks, func(own storage.Disk) bool { return own.Name == serial })
		if at < 0 {
			return nil, fmt.Errorf("the snapshot has the disk %.40q, and the VM does not", serial)
		}
		wasQcow2 := bytes.EqualFold(d["image_type"], []byte(`"qcow2"`))
		if wasQcow2 && b.Disks[at].Format == "raw" { // the volume has got copies since
			set(d, "image_type", "Raw")
		}
		set(d, "path", b.Disks[at].Path)
	}
	nics, err := list("net", len(b.NICs))
	if err != nil {
		return nil, err
	}
	for i, n := range nics {
		set(n, "tap", b.NICs[i].Tap)
	}
	vsock := map[string]string{"socket": b.Dir.SocketPath(driver.VsockSocket)}
	if err := errors.Join(put("disks", disks), put("net", nics), update("vsock", vsock)); err != nil {
		return nil, err
	}
	return json.Marshal(m)
}
