package bootspec

import (
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Within reports whether the path name is one of dirs, or below one.
func Within(name string, dirs []string) bool {
	name = path.Clean(name)
	return slices.ContainsFunc(dirs, func(f string) bool {
		f = path.Clean(f)
		return name == f || strings.HasPrefix(name, strings.TrimSuffix(f, "/")+"/")
	})
}

// HostPaths returns the paths that a spec uses on its host, which the host must allow.
func HostPaths(spec *blixardv1.VMSpec) (list []string) {
	for _, s := range spec.GetShares() {
		if !SharesStore(s) && s.User == "" {
			list = append(list, s.Source)
		}
	}
	for _, v := range spec.GetNixos().GetDisks() {
		if p := v.GetPath(); path.IsAbs(p) {
			list = append(list, p)
		}
	}
	return append(list, spec.GetFlake().GetConfig().GetHostPaths()...)
}

// HostVolumes returns the absolute paths of the writable volumes of a NixOS VM.
func HostVolumes(spec *blixardv1.VMSpec) (list []string) {
	for _, d := range spec.GetNixos().GetDisks() {
		if path.IsAbs(d.GetPath()) && !d.ReadOnly {
			list = append(list, d.Path)
		}
	}
	return append(list, spec.GetFlake().GetConfig().GetHostVolumes()...)
}
