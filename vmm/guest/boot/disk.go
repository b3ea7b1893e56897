package boot

import (
	"fmt"
	"io/fs"
	"strings"
)

// FindDisk returns the kernel's name of a disk of the spec, such as vdb. The argument is /sys/block.
func (p Params) FindDisk(block fs.FS, name string) (string, error) {
	devices, _ := fs.Glob(block, "vd*") // the pattern is valid
	for _, device := range devices {
		if p.diskName(block, device) == name {
			return device, nil
		}
	}
	return "", fmt.Errorf("this machine has no disk %q, and %d others", name, len(devices))
}

// ListDisks returns the path of each disk's device, by the name of the disk. The argument is /sys/block.
func (p Params) ListDisks(block fs.FS) map[string]string {
	paths := map[string]string{}
	devices, _ := fs.Glob(block, "vd*") // the pattern is valid
	for _, device := range devices {
		paths[p.diskName(block, device)] = "/dev/" + device
	}
	return paths
}

func (p Params) diskName(block fs.FS, device string) string {
	if p.Disks == "" {
		serial, _ := fs.ReadFile(block, device+"/serial")
		return strings.TrimSpace(string(serial))
	}

	position := 0 // vda is 1, vdz is 26, and vdaa is 27
	for _, letter := range strings.TrimPrefix(device, "vd") {
		position = 26*position + int(letter-'a') + 1
	}

	names := strings.Split(p.Disks, ",")
	if position < 1 || position > len(names) {
		return ""
	}
	return names[position-1]
}
