package vmspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// maxImports limits the imports of a flake, and VM.reused_originals.
const maxImports = 64

// checkImports checks the imports of a flake. An import may be unused, because the flake has dropped its share.
func checkImports(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.flake.imports"
	imports := s.GetFlake().GetImports()
	if len(imports) > maxImports {
		return text.Invalid(field, text.TooMany, len(imports), maxImports)
	}
	if len(imports) > 0 && allowsReplace(s) {
		return text.Invalid("spec.on_host_loss", text.ImportWithReplace, imports[0].GetPath())
	}

	for i, imported := range imports {
		at := fmt.Sprintf("%s[%d]", field, i)
		if !IsImportPath(imported.GetPath()) {
			return text.Invalid(at+".path", text.PathInvalid, imported.GetPath())
		}
		if len(imported.Image) > maxHostPath {
			return text.Invalid(at+".image", text.PathInvalid, imported.Image)
		}

		for _, earlier := range imports[:i] {
			if earlier.Path == imported.Path {
				return text.Invalid(at+".path", text.Duplicate, imported.Path)
			}
			if earlier.Image == imported.Image {
				return text.Invalid(at+".image", text.Duplicate, imported.Image)
			}
		}
	}
	return checkImportedVolumes(s.GetFlake())
}

// checkImportedVolumes requires that each volume with an origin is a disk of its own, and comes from an import.
func checkImportedVolumes(flake *blixardv1.Flake) *logv1.Error {
	for i, volume := range flake.GetConfig().GetVolumes() {
		if volume.GetOrigin() == nil {
			continue
		}

		isItsImport := func(imported *blixardv1.ImportedPath) bool {
			return imported.Path == volume.Origin.Source && imported.Image == volume.Image
		}
		if !bootspec.IsPlainImage(flake.Config, i) || !slices.ContainsFunc(flake.Imports, isItsImport) {
			return text.Invalid(fmt.Sprintf("spec.flake.config.volumes[%d]", i), text.ImportMalformed, volume.Image)
		}
	}
	return nil
}

// checkInnerShares requires that the inner shares of a volume are inside of its origin.
func checkInnerShares(field string, volume *blixardv1.MicrovmVolume) *logv1.Error {
	for i, source := range bootspec.InnerSources(volume) {
		if volume.Origin == nil || !strings.HasPrefix(source, volume.Origin.Source+"/") {
			return text.Invalid(fmt.Sprintf("%s[%d].source", field, i), text.PathInvalid, source)
		}
	}
	return checkConfigMounts(field, volume.GetInnerShares())
}

// IsImportPath reports whether a path is clean, and either absolute or below the VM's directory.
func IsImportPath(p string) bool {
	isClean := len(p) <= maxHostPath && path.Clean(p) == p && consistsOf(p, nonControlRune)
	leavesDirectory := p == ".." || strings.HasPrefix(p, "../")
	return isClean && !leavesDirectory && p != "." && p != "/"
}

// AddReusedOriginals returns the value of VM.reused_originals after a request, or an error.
func AddReusedOriginals(present, requested []string) ([]string, *logv1.Error) {
	const field = "reuse_originals"
	all := slices.Clip(present)
	for _, p := range requested {
		if p != "/" && !IsImportPath(p) {
			return nil, text.Invalid(field, text.PathInvalid, p)
		}
		if !slices.Contains(all, p) {
			all = append(all, p)
		}
		if len(all) > maxImports {
			return nil, text.Invalid(field, text.TooMany, len(all), maxImports)
		}
	}
	return all, nil
}

// UnusedImports returns the imports of a spec whose disk the VM no longer gets, because the flake has dropped the path.
func UnusedImports(spec *blixardv1.VMSpec) (unused []*blixardv1.ImportedPath) {
	for _, imported := range spec.GetFlake().GetImports() {
		if !bootspec.HasOwnDisk(spec, imported.Image) {
			unused = append(unused, imported)
		}
	}
	return unused
}
