package cloudhv

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/network"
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

	snapshot := filepath.Join(dir, storage.VMDir)
	adapted := filepath.Join(b.Dir.Run, restoreDir)
	if err := writeRestoreDir(b, snapshot, adapted); err != nil {
		return driver.Command{}, fmt.Errorf("prepare the machine of the snapshot for this VM: %w", err)
	}

	command, err := d.newCommand(b, d.baseArgv(b.Dir))
	if err != nil {
		return driver.Command{}, err
	}
	command.ConfigFiles = []string{filepath.Join(adapted, configFile)}
	return command, nil
}

// writeRestoreDir creates the directory to, with the snapshot in from adapted to this VM's paths.
func writeRestoreDir(b driver.Boot, from, to string) error {
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}

	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, file := range files {
		name := file.Name()
		if name == configFile {
			continue
		}
		if err := os.Symlink(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}

	const maxConfigBytes = 1 << 20
	saved, err := vmdir.ReadFile(filepath.Join(from, configFile), maxConfigBytes)
	if err != nil {
		return err
	}
	adapted, err := rewriteConfig(b, saved)
	if err != nil {
		return fmt.Errorf("%s: %w", configFile, err)
	}
	return durable.WriteFile(filepath.Join(to, configFile), adapted, 0o600)
}

// rewriteConfig replaces the paths and tap names in a config.json with those of b. Unknown fields
// are preserved.
func rewriteConfig(b driver.Boot, text []byte) ([]byte, error) {
	var config object
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, err
	}

	payload := map[string]string{"kernel": b.Kernel}
	if b.Initrd != "" {
		payload["initramfs"] = b.Initrd
	}
	if err := config.updateChild("payload", payload); err != nil {
		return nil, err
	}

	if err := rewriteDisks(config, b.Disks); err != nil {
		return nil, err
	}
	if err := rewriteNICs(config, b.NICs); err != nil {
		return nil, err
	}

	vsock := map[string]string{"socket": b.Dir.SocketPath(driver.VsockSocket)}
	if err := config.updateChild("vsock", vsock); err != nil {
		return nil, err
	}
	return json.Marshal(config)
}

// rewriteDisks gives each disk in config the path of the VM's disk with the same name.
func rewriteDisks(config object, disks []storage.Disk) error {
	entries, err := config.list("disks", len(disks))
	if err != nil {
		return err
	}

	for _, entry := range entries {
		var serial string
		if err := json.Unmarshal(entry["serial"], &serial); err != nil {
			return fmt.Errorf("serial number of a disk: %w", err)
		}
		i := slices.IndexFunc(disks, func(disk storage.Disk) bool { return disk.Name == serial })
		if i < 0 {
			return fmt.Errorf("the snapshot has the disk %.40q, and the VM does not", serial)
		}
		entry.setString("path", disks[i].Path)
	}
	return config.setList("disks", entries)
}

// rewriteNICs gives each interface in config the tap of the VM's interface at the same position.
func rewriteNICs(config object, nics []network.NIC) error {
	entries, err := config.list("net", len(nics))
	if err != nil {
		return err
	}

	for i, entry := range entries {
		entry.setString("tap", nics[i].Tap)
	}
	return config.setList("net", entries)
}
