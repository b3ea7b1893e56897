package compose

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	localTime  = "/etc/localtime"
	cgroupPath = "/sys/fs/cgroup"
	timeZone   = "/etc/timezone"
)

// systemFiles are public files of the user's machine that many compose files mount.
var systemFiles = []string{
	localTime, timeZone, "/etc/TZ", "/usr/share/zoneinfo", "/etc/os-release",
	"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/usr/share/ca-certificates", "/usr/share/fonts",
}

// IsSystemFile reports whether an absolute path is public on each machine, such as /etc/localtime. Any project may
// mount it, but only as a read-only upload.
func IsSystemFile(path string) bool { return bootspec.Within(path, systemFiles) }

// convertSystemFile mounts a copy of a system file.
func (c converter) convertSystemFile(at specfile.Position, mount types.ServiceVolumeConfig) {
	local := specfile.LocalMount{Position: at, Target: mount.Target, ReadOnly: true, IsSystemFile: true}
	local.Source, local.File = c.machine.SystemFile(mount.Source)

	// Newer systems have the name of their zone only in the link.
	if local.Source == "" && mount.Source == timeZone {
		zoneFile, _ := c.machine.SystemFile(localTime)
		if _, zone, ok := strings.Cut(zoneFile, "/zoneinfo/"); ok {
			local.File = &specfile.File{Content: []byte(zone + "\n"), Mode: 0o444}
		}
	}

	if local.Source == "" && local.File == nil {
		c.Notes = append(c.Notes, fmt.Sprintf("%s: %s is not available, so the service keeps the file of its image", at, mount.Source))
		return
	}
	c.out.Mounts = append(c.out.Mounts, local)
}

// plainDevices behave the same under each kernel. A guest provides guestDevices and kernelPaths for its own kernel.
var (
	plainDevices = []string{"/dev/null", "/dev/zero", "/dev/random", "/dev/urandom"}
	guestDevices = []string{"/dev/fuse", "/dev/net/tun"}
	kernelPaths  = []string{"/lib/modules", "/usr/lib/modules", cgroupPath}
)

// convertSystemPath converts the mount of a path that each machine has, and reports whether it is one.
func (c converter) convertSystemPath(at specfile.Position, mount types.ServiceVolumeConfig) bool {
	mount.Source = path.Clean(mount.Source)
	keepsPath := mount.Source == mount.Target
	switch {
	case IsSystemFile(mount.Source):
		c.convertSystemFile(at, mount)
	case slices.Contains(plainDevices, mount.Source):
		c.addBind(bootspec.Bind{Source: mount.Source, Target: mount.Target})
	case keepsPath && mount.Source == "/dev/shm": // the purpose is more than the usual 64 MiB
		c.image.Guest.ShmSizeBytes = cmp.Or(c.spec.MemoryBytes, defaultMemory)
	case keepsPath && slices.Contains(guestDevices, mount.Source):
		c.addDevice(mount.Source)
	case keepsPath && slices.Contains(kernelPaths, mount.Source):
		c.Notes = append(c.Notes, fmt.Sprintf("%s: the mount of %s is left out, because %s", at, mount.Source, ownKernel))
	default:
		return false
	}
	return true
}
