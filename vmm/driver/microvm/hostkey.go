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
func (d *Driver) writeHostKeyDisk(ctx context.Context, p driver.Dir, uid string) error {
	key, err := d.HostKey(ctx, p, uid)
	if err != nil {
		return fmt.Errorf("get the VM's SSH host key: %w", err)
	}
	if err := removeHostKeyDisk(p); err != nil {
		return err
	}
	// O_EXCL follows no link that the hypervisor has left.
	f, err := os.OpenFile(filepath.Join(p.WorkDir(), nix.HostKeyImage), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return err
	}
	w := erofs.NewWriter(f)
	data, err := w.Write(bytes.NewReader(key))
	if err == nil {
		err = w.Finish(&erofs.Inode{Mode: erofs.TypeDir | 0o700, Entries: map[string]*erofs.Inode{
			HostKeyFile: {Mode: erofs.TypeRegular | 0o400, Data: data},
		}}, hostKeyUUID)
	}
	if err == nil && d.User != nil {
		err = f.Chown(int(d.User.UID), int(d.User.GID))
	}
	return errors.Join(err, f.Close())
}

// removeHostKeyDisk keeps the key out of the orphaned files.
func removeHostKeyDisk(p driver.Dir) error {
	return os.RemoveAll(filepath.Join(p.WorkDir(), nix.HostKeyImage))
}
