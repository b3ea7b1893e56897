package executor

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// If a backup would have to pause the guest for a copy of a volume, a start puts a proxy between the hypervisor and the
// file: see package blockserver. Each request then takes longer, so no other volume gets one.

// proxyPrefix begins the name of a proxy's file in the working directory of a Nix runner. The image is a symbolic link
// to that file, because a preStart script may delete its image, and could not delete a mount point.
const proxyPrefix = ".proxy-"

// addProxies gives the volumes of a boot the proxies that they need, and records them.
func (v *vm) addProxies(boot *driver.Boot) error {
	for i, mount := range boot.Assignment.Volumes {
		open := &v.rec.Volumes[i]
		if !mount.BackedUp || !v.lacksProxy(*open, mount.Volume.GetFormat()) {
			continue
		}
		if err := v.addProxy(boot, open); err != nil {
			return fmt.Errorf("prepare the disk %s for backups: %w", open.Disk, err)
		}
	}
	return nil
}

// lacksProxy reports whether a volume has no proxy, although only a proxy would spare its backups the copy.
func (v *vm) lacksProxy(open storage.OpenVolume, format logv1.VolumeFormat) bool {
	isRaw := max(format, logv1.VolumeFormat_VOLUME_FORMAT_RAW) == logv1.VolumeFormat_VOLUME_FORMAT_RAW
	writesFile := open.Writes && open.Server == "" && open.Proxy == ""
	return isRaw && writesFile && v.usesProxies()
}

// usesProxies reports whether the instance can have proxies, and nothing else would avoid the copy.
func (v *vm) usesProxies() bool {
	canCapture := v.rec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU
	if v.rec.Nix != nil {
		canCapture = nix.TakesArgs(v.rec.Nix.Booted) // any other runner may lack a socket
	}
	return !canCapture && v.h.canMountDisks() && !v.h.volumes.HasReflinks()
}

func (v *vm) addProxy(boot *driver.Boot, open *storage.OpenVolume) error {
	source := v.h.volumes.DiskPath(open.Volume)
	info, err := os.Lstat(source)
	if err != nil {
		return err
	}
	proxy := blockserver.GuestDisk{Name: blockserver.NewGuestName(rand.Reader), Source: source, IsFile: true, Size: uint64(info.Size())}

	if v.rec.Nix != nil {
		proxy.User = v.h.nixUser()
		proxy.Path = filepath.Join(v.paths.WorkDir(), proxyPrefix+open.Disk)
		image := filepath.Join(v.paths.WorkDir(), open.Disk)
		if err := errors.Join(os.Remove(image), os.Symlink(proxyPrefix+open.Disk, image)); err != nil {
			return err
		}
	} else {
		index := slices.IndexFunc(boot.Disks, func(disk storage.Disk) bool { return disk.Path == source })
		if index < 0 {
			return nil // only another spec of the VM has the disk
		}
		proxy.User = v.rec.User
		proxy.Path = v.h.guestDiskOf(v.rec, boot, index).Path
		boot.Disks[index].Path = proxy.Path
	}

	open.Proxy = proxy.Name
	if boot.Servers == nil {
		boot.Servers = new(shim.Steps)
	}
	return v.h.servers.AddStep(boot.Servers, proxy)
}

// isProxyLink reports whether the name of an image is the symbolic link that addProxy has created.
func (v *vm) isProxyLink(name string) (bool, error) {
	target, err := hostfs.LinkTarget(filepath.Join(v.paths.WorkDir(), name))
	return target == proxyPrefix+name, err
}

// blockServerOf returns the name of the block server through which the instance writes a volume, or "".
func (v *vm) blockServerOf(open storage.OpenVolume) (string, error) {
	// The proxy of a replaced image has the previous file.
	if isReplaced, err := v.h.volumes.IsImageReplaced(v.workDir(), open); isReplaced || err != nil {
		return "", err
	}
	return cmp.Or(open.Server, open.Proxy), nil
}

// removeProxyFiles removes the sockets and the mount points of an instance that has ended.
func (v *vm) removeProxyFiles() (err error) {
	if v.rec == nil {
		return nil
	}
	for _, open := range v.rec.Volumes {
		if open.Proxy != "" {
			socketErr := hostfs.RemoveStale(v.h.paths.serversDir(), open.Proxy)
			err = errors.Join(err, socketErr, hostfs.RemoveStale(v.paths.WorkDir(), proxyPrefix+open.Disk))
		}
	}
	return err
}
