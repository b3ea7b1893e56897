package microvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// allowedShares returns the shares of a runner, or an error if this host does not allow one. A module or
// a package can have shares that the spec does not list.
func (d *Driver) allowedShares(runner string) ([]nix.Share, error) {
	shares, err := nix.Shares(runner)
	for _, share := range shares {
		if !share.OnHost {
			continue
		}
		if err := d.Allowed.CheckTarget("the share "+share.Tag, share.Source); err != nil {
			return nil, err
		}
	}
	return shares, err
}

// checkHostPaths returns an error if a path of a spec leads to a place that this host does not allow.
func (d *Driver) checkHostPaths(spec *blixardv1.VMSpec) error {
	for _, path := range bootspec.HostPaths(spec) {
		if _, isAllowedDevice := d.resolveBlockDevice(path); isAllowedDevice {
			continue
		}
		if err := d.Allowed.CheckTarget("a share or volume", path); err != nil {
			return err
		}
	}
	return nil
}

// createDirectories creates the missing directories of shares and of volumes. The
// caller must have refused the start if one of them existed earlier.
func (d *Driver) createDirectories(dir driver.Dir, shares []nix.Share, spec *blixardv1.VMSpec) error {
	for _, share := range shares {
		var err error
		switch {
		case share.OnHost:
			err = d.createHostDirectory(share.Source)
		case !filepath.IsAbs(share.Source):
			err = d.createBelow(dir.WorkDir(), share.Source)
		}
		if err != nil {
			return fmt.Errorf("create the directory %s for the share %s: %w", share.Source, share.Tag, err)
		}
	}

	for _, volume := range bootspec.HostVolumes(spec) {
		if err := d.createHostDirectory(filepath.Dir(volume)); err != nil {
			return fmt.Errorf("create the directory for the volume %s: %w", volume, err)
		}
	}

	// The runner creates a missing image, but not its directory.
	for _, volume := range spec.GetFlake().GetConfig().GetVolumes() {
		if err := d.createBelow(dir.WorkDir(), filepath.Dir(volume.Image)); err != nil {
			return fmt.Errorf("create the directory for the volume %s: %w", volume.Image, err)
		}
	}
	return nil
}

// createHostDirectory creates a directory if it is missing, and if an allowed directory contains it.
func (d *Driver) createHostDirectory(dir string) error {
	if bootspec.Within(dir, []string{"/dev"}) {
		return nil
	}
	i := slices.IndexFunc(d.Allowed, func(allowed string) bool { return bootspec.Within(dir, []string{allowed}) })
	if i < 0 {
		return nil
	}
	if exists, err := vfs.Exists(vfs.OS, dir); exists || err != nil {
		return err
	}

	// The allowed directory may be missing too, so begin at its nearest existing ancestor.
	base := filepath.Clean(d.Allowed[i])
	for {
		exists, err := vfs.Exists(vfs.OS, base)
		if err != nil {
			return err
		}
		if exists {
			break
		}
		base = filepath.Dir(base)
	}
	name, err := filepath.Rel(base, dir)
	if err != nil {
		return err
	}
	return d.createBelow(base, name)
}

// createBelow creates a directory and its missing parents for the hypervisor's user, with the mode that
// microvm.nix's host module uses. No symbolic link can lead out of base.
func (d *Driver) createBelow(base, name string) error {
	root, err := os.OpenRoot(base)
	if err != nil {
		return err
	}
	defer root.Close()

	path := ""
	for element := range strings.SplitSeq(name, "/") {
		path = filepath.Join(path, element)
		if err := d.createIfMissing(root, path); err != nil {
			return err
		}
	}
	return nil
}

// createIfMissing creates one directory below root. An existing one keeps its owner and its mode.
func (d *Driver) createIfMissing(root *os.Root, path string) error {
	err := root.Mkdir(path, 0o700)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if d.User != nil {
		if err := root.Lchown(path, int(d.User.UID), int(d.User.GID)); err != nil {
			return err
		}
	}
	if err := root.Chmod(path, 0o775); err != nil {
		return err
	}

	// The VM's record will state that the directory exists, so the directory must survive a power cut.
	return durable.SyncDir(filepath.Join(root.Name(), filepath.Dir(path)))
}

// userWithDevices returns the hypervisor's user, with access to the block devices among the volumes of a spec.
func (d *Driver) userWithDevices(spec *blixardv1.VMSpec) *shim.User {
	if d.User == nil {
		return nil
	}

	user := *d.User
	for _, path := range bootspec.HostPaths(spec) {
		device, isDevice := d.resolveBlockDevice(path)
		if isDevice && shimproc.Denies(device, &user, unix.R_OK|unix.W_OK) {
			user.Devices = append(user.Devices, device)
		}
	}
	return &user
}

// resolveBlockDevice returns the file that path leads to, and whether that is a block device that this host allows.
func (d *Driver) resolveBlockDevice(path string) (string, bool) {
	if !bootspec.Within(path, []string{"/dev"}) || !d.Allowed.Allows(path) {
		return "", false
	}

	device, err := filepath.EvalSymlinks(path) // zvols and LVM volumes have links
	if err != nil {
		return "", false
	}
	info, err := os.Stat(device)
	if err != nil {
		return "", false
	}
	return device, info.Mode().Type() == fs.ModeDevice
}
