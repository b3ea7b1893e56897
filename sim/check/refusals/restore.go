package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (p *prediction) isUnconfirmed() bool {
	recovery := p.Meta().Recovery
	return recovery != nil && !recovery.Confirmed
}

func (p *prediction) acceptance(op *logv1.AcceptVolumesOp) {
	p.must(text.AcceptUnconfirmed, p.isUnconfirmed())

	for _, choice := range op.Choices {
		isChosen := func(file *logv1.FoundCopy) bool {
			r := file.Report
			isComplete := !r.Arriving && !r.Label.GetPartial() && r.Fault != logv1.FileFault_FILE_FAULT_SHRUNK
			isSameFile := r.Uid == choice.Uid && r.Copy == choice.Copy
			return file.NodeId == choice.NodeId && isSameFile && isComplete
		}

		search := p.Volume(choice.Name).GetSearch()
		p.must(text.AcceptNotSearched, search == nil)
		namesFile := !choice.Empty && choice.Fill == nil
		p.must(text.AcceptNotFound, namesFile && !slices.ContainsFunc(search.GetFound(), isChosen))
	}
}

func (p *prediction) filling(op *logv1.FillVolumeOp) {
	isUnfilled := func(v *logv1.ClusterVolume) bool { return v.Uid == op.Uid && v.Fill != nil }
	needsHost := func(v *logv1.ClusterVolume) bool { return isUnfilled(v) && v.NodeId == 0 }
	p.must(text.NotUnfilled, !p.anyVolume(isUnfilled))
	p.may(text.NoHostToFill, op.Error == "" && p.anyVolume(needsHost))
}

// mayHaveSearchedFile reports whether a search has a file on a node, or waits for its report.
func (p *prediction) mayHaveSearchedFile(n *logv1.Node) bool {
	isThere := func(file *logv1.FoundCopy) bool { return file.NodeId == n.Id }
	return p.anyVolume(func(v *logv1.ClusterVolume) bool {
		return v.Search != nil && (n.Host.GetUnsearched() || slices.ContainsFunc(v.Search.Found, isThere))
	})
}

// needsVolume reports whether a spec names a volume that matches, or its VM owns one or gets one back.
func (p *prediction) needsVolume(vm *logv1.VM, spec *blixardv1.VMSpec, matches func(*logv1.ClusterVolume) bool) bool {
	return p.anyVolume(func(v *logv1.ClusterVolume) bool {
		isMounted := slices.ContainsFunc(spec.GetVolumes(), func(m *blixardv1.VolumeMount) bool { return m.Volume == v.Name })
		return matches(v) && (isMounted || v.Owner == vm.Uid || p.mayReattach(vm, spec, v.Name))
	})
}
