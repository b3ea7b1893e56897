package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	p.must(text.NotUnfilled, !p.anyVolume(isUnfilled))
}

// mayHaveSearchedFile reports whether a search has a file on a node, or waits for its report.
func (p *prediction) mayHaveSearchedFile(n *logv1.Node) bool {
	isThere := func(file *logv1.FoundCopy) bool { return file.NodeId == n.Id }
	return p.anyVolume(func(v *logv1.ClusterVolume) bool {
		return v.Search != nil && (n.Host.GetUnsearched() || slices.ContainsFunc(v.Search.Found, isThere))
	})
}
