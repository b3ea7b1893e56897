package bootspec

import (
	"path"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Within reports whether the path name is one of dirs, or below one.
func Within(name string, dirs []string) bool {
	name = path.Clean(name)
	for _, dir := range dirs {
		dir = path.Clean(dir)
		prefix := strings.TrimSuffix(dir, "/") + "/" // only the root has a slash already
		if name == dir || strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}

// HostPaths returns the paths that a spec uses on its host, which the host must allow.
func HostPaths(spec *blixardv1.VMSpec) (list []string) {
	for _, share := range spec.GetShares() {
		if !SharesStore(share) && share.User == "" {
			list = append(list, share.Source)
		}
	}
	for _, disk := range spec.GetNixos().GetDisks() {
		if image := disk.GetPath(); path.IsAbs(image) {
			list = append(list, image)
		}
	}

	config := spec.GetFlake().GetConfig()
	for _, mount := range config.GetMounts() {
		if path.IsAbs(mount.GetSource()) {
			list = append(list, mount.Source)
		}
	}
	return append(list, config.GetHostCredentials()...)
}

// HostVolumes returns the absolute paths of the writable volumes of a NixOS VM.
func HostVolumes(spec *blixardv1.VMSpec) (list []string) {
	for _, d := range spec.GetNixos().GetDisks() {
		if path.IsAbs(d.GetPath()) && !d.ReadOnly {
			list = append(list, d.Path)
		}
	}
	for _, mount := range spec.GetFlake().GetConfig().GetMounts() {
		if !mount.IsShare() && !mount.ReadOnly {
			list = append(list, mount.Source)
		}
	}
	return list
}

// MountSources returns the sources of the shares and absolute images of a flake.
func MountSources(config *blixardv1.MicrovmConfig) (list []string) {
	for _, mount := range config.GetMounts() {
		list = append(list, mount.GetSource())
	}
	return list
}
