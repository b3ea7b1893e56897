package cluster

import (
	"path"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Shares are folders of a host that a guest sees live. Which folders a guest may
// have is for the host to say, in its facts; where a link leads, only the runner sees.

// folders are those of its host that a spec names.
func folders(spec *logv1.VMSpec) (list []string) {
	for _, s := range slices.Concat(spec.GetShares(), spec.GetNixos().GetShares()) {
		if !vmspec.SharesStore(s) {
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
