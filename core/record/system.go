package record

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// maxStorePathBytes limits a store path that hosts keep. The path is a part of a record's key, and its source is not trusted.
const maxStorePathBytes = 1024

// SystemPath returns the store path of a spec's system, or "". That of a flake is known before it is built. runner may be nil.
func SystemPath(spec *blixardv1.VMSpec, runner *logv1.Runner) string {
	return cmp.Or(runner.GetStorePath(), spec.GetFlake().GetStorePath())
}

// SourcePath returns the store path that the source node of a flake has received or evaluated, or "".
func SourcePath(spec *blixardv1.VMSpec) string {
	return cmp.Or(spec.GetFlake().GetDerivation(), spec.GetFlake().GetStorePath())
}

// KeptPaths returns the store paths that a spec needs for a start: its system, and its derivation until that is built.
func KeptPaths(spec *blixardv1.VMSpec, runner *logv1.Runner) []string {
	if runner == nil && spec.GetFlake() == nil {
		return nil
	}

	paths := []string{SystemPath(spec, runner)}
	if runner == nil {
		paths = append(paths, spec.GetFlake().Derivation)
	}
	return slices.DeleteFunc(paths, func(path string) bool { return !IsKeepable(path) })
}

// IsKeepable reports whether a store path can have a StoreRoot.
func IsKeepable(path string) bool { return path != "" && len(path) <= maxStorePathBytes }
