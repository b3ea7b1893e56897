package cluster

import (
	"path"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Shares are host directories that a guest mounts. A host's facts list the allowed directories. Only
// the runner can check where symbolic links lead.

// hostPaths returns the paths on the host that a spec uses.
func hostPaths(spec *logv1.VMSpec) (list []string) {
	for _, s := range slices.Concat(spec.GetShares(), spec.GetNixos().GetShares()) {
		if !bootspec.SharesStore(s) {
			list = append(list, s.Source)
		}
	}
	for _, v := range spec.GetNixos().GetVolumes() {
		if p := v.GetData().GetPath(); path.IsAbs(p) {
			list = append(list, p)
		}
	}
	return append(list, spec.GetFlake().GetConfig().GetHostPaths()...)
}
