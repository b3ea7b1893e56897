package microvm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

// HostKeyFile is the name of the private key, on the guest's disk and in the VM's state directory.
const HostKeyFile = "ssh_host_ed25519_key"

// hostKeyUUID identifies the disk for nixflake/modules/core/host-key.nix.
var hostKeyUUID = [16]byte([]byte("blixard-host-key"))

// writeHostKeyDisk writes the disk with the key. The bytes are the same on every host, as a live move requires.
func (d *Driver) writeHostKeyDisk(ctx context.Context, dir driver.Dir, uid string) error {
	key, err := d.HostKey(ctx, dir, uid)
	if err != nil {
		return fmt.Errorf("get the VM's SSH host key: %w", err)
	}
	if err := removeHostKeyDisk(dir); err != nil {
		return fmt.Errorf("remove the previous disk with the SSH host key: %w", err)
	}

	// O_EXCL follows no link that the hypervisor has left.
	disk, err := os.OpenFile(filepath.Join(dir.WorkDir(), nix.HostKeyImage), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return fmt.Errorf("create the disk with the SSH host key: %w", err)
	}
	fillErr := d.fillHostKeyDisk(disk, key)
	if err := errors.Join(fillErr, disk.Close()); err != nil {
		return fmt.Errorf("write the disk with the SSH host key: %w", err)
	}
	return nil
}

// fillHostKeyDisk writes a file system whose only file is the key, and gives the disk to the hypervisor's user.
func (d *Driver) fillHostKeyDisk(disk *os.File, key []byte) error {
	writer := erofs.NewWriter(disk)
	data, err := writer.Write(bytes.NewReader(key))
	if err != nil {
		return err
	}

	keyFile := &erofs.Inode{Mode: erofs.TypeRegular | 0o400, Data: data}
	root := &erofs.Inode{Mode: erofs.TypeDir | 0o700, Entries: map[string]*erofs.Inode{HostKeyFile: keyFile}}
	if err := writer.Finish(root, hostKeyUUID); err != nil {
		return err
	}

	if d.User == nil {
		return nil
	}
	return disk.Chown(int(d.User.UID), int(d.User.GID))
}

// removeHostKeyDisk keeps the key out of the orphaned files.
func removeHostKeyDisk(dir driver.Dir) error {
	return os.RemoveAll(filepath.Join(dir.WorkDir(), nix.HostKeyImage))
}
