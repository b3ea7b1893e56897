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
			isSameFile := r.Uid == choice.Uid && r.CopyId == choice.CopyId
			return file.NodeId == choice.NodeId && isSameFile && isComplete
		}

		locating := p.Volume(choice.Name).GetLocating()
		p.must(text.AcceptAlreadyLocated, locating == nil)
		namesFile := !choice.Empty && choice.PopulateFrom == nil
		p.must(text.AcceptNotFound, namesFile && !slices.ContainsFunc(locating.GetFound(), isChosen))
	}
}

func (p *prediction) populateVolume(op *logv1.PopulateVolumeOp) {
	isUnpopulated := func(v *logv1.ClusterVolume) bool { return v.Uid == op.Uid && v.GetPending().GetPopulateFrom() != nil }
	p.must(text.NothingToPopulate, !p.anyVolume(isUnpopulated))
}

// mayHoldUnlocatedVolume reports whether an unlocated volume has a file on a node, or waits for its report.
func (p *prediction) mayHoldUnlocatedVolume(n *logv1.Node) bool {
	isThere := func(file *logv1.FoundCopy) bool { return file.NodeId == n.Id }
	return p.anyVolume(func(v *logv1.ClusterVolume) bool {
		return v.GetLocating() != nil && (n.Host.GetInventoryPending() || slices.ContainsFunc(v.GetLocating().Found, isThere))
	})
}
