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
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// allowedShares returns the shares of a runner, or an error if this host does not allow one. A module or
// a package can have shares that the spec does not list.
func (d *Driver) allowedShares(runner string) ([]nix.Share, error) {
	shares, err := nix.Shares(runner)
	for _, s := range shares {
		if s.OnHost && !d.Allowed.Allows(s.Source) {
			return nil, d.Allowed.Refusal("the share "+s.Tag, s.Source)
		}
	}
	return shares, err
}

// createDirectories creates the missing directories of shares and of volumes with an absolute path. The
// caller must have refused the start if one of them existed earlier.
func (d *Driver) createDirectories(p driver.Dir, shares []nix.Share, spec *blixardv1.VMSpec) error {
	for _, s := range shares {
		var err error
		switch {
		case s.OnHost:
			err = d.createHostDirectory(s.Source)
		case !filepath.IsAbs(s.Source):
			err = d.createBelow(p.WorkDir(), s.Source)
		}
		if err != nil {
			return fmt.Errorf("create the directory %s for the share %s: %w", s.Source, s.Tag, err)
		}
	}
	for _, volume := range bootspec.HostVolumes(spec) {
		if err := d.createHostDirectory(filepath.Dir(volume)); err != nil {
			return fmt.Errorf("create the directory for the volume %s: %w", volume, err)
		}
	}
	return nil
}

// createHostDirectory creates a directory if it is missing, and if an allowed directory contains it.
func (d *Driver) createHostDirectory(dir string) error {
	i := slices.IndexFunc(d.Allowed, func(allowed string) bool { return bootspec.Within(dir, []string{allowed}) })
	if i < 0 || hostfs.Exists(dir) || bootspec.Within(dir, []string{"/dev"}) {
		return nil
	}
	base := filepath.Clean(d.Allowed[i])
	for !hostfs.Exists(base) {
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
		err := root.Mkdir(path, 0o700)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err == nil && d.User != nil {
			err = root.Lchown(path, int(d.User.UID), int(d.User.GID))
		}
		if err == nil {
			err = root.Chmod(path, 0o775)
		}
		if err == nil { // the VM's record will state that the directory exists
			err = durable.SyncDir(filepath.Join(base, filepath.Dir(path)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// userWithDevices returns the hypervisor's user, with access to the block devices among the volumes of a spec.
func (d *Driver) userWithDevices(spec *blixardv1.VMSpec) *shim.User {
	if d.User == nil {
		return nil
	}
	user := *d.User
	for _, path := range bootspec.HostPaths(spec) {
		device, _ := filepath.EvalSymlinks(path) // zvols and LVM volumes have links
		info, err := os.Stat(device)
		if err == nil && info.Mode().Type() == fs.ModeDevice && bootspec.Within(path, []string{"/dev"}) && d.Allowed.Allows(path) &&
			shimproc.Denies(device, &user, unix.R_OK|unix.W_OK) {
			user.Devices = append(user.Devices, device)
		}
	}
	return &user
}
