package blocks

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Ledger records what the guests of one volume have read, written, and been told is durable.
type Ledger struct {
	// OnChange follows each change of a file, a label or the permitted values.
	OnChange func()
	// OnLoss reports that a session has opened without acknowledged data, or has acknowledged lost data.
	OnLoss func(text string)
	// Observer may be nil.
	Observer Observer
	// ColdSectors is the number of sectors at the start of the volume that no guest writes, if the volume has more.
	ColdSectors int

	current   *view // of the newest session that has opened; nil: any content is permitted
	abandoned *logv1.Incarnation
	lastValue uint32
}

// view has the values that one session permits: for each sector, the last acknowledged one and all later ones.
type view struct {
	history
	epoch *logv1.Incarnation
	start Content
	next  *view // of the session that has replaced this one
}

// Reset accepts the loss of all data up to an epoch. The first session with a later one may open with any content.
func (l *Ledger) Reset(epoch *logv1.Incarnation) {
	l.current = nil
	l.abandoned = epoch
}

// Permit lets guests find a value in a sector, as if it had been written and not acknowledged.
func (l *Ledger) Permit(sector int, value uint32) {
	if l.current != nil {
		l.current.values[sector] = append(l.current.values[sector], value)
	}
}

// Lacks describes a value that a copy has, or could have after a power cut, and that a guest must not find.
// The result is "" without such a value.
func (l *Ledger) Lacks(c *Copy) string { return l.current.rejects(&c.file.history) }

// rejects describes a value in a history that the view does not permit, or returns "". A nil view permits all.
func (v *view) rejects(h *history) string {
	if v == nil {
		return ""
	}

	for i := range MaxSectors {
		// Reads have no checksums. A guest that began with a rotten sector has no good value of it.
		if IsRotten(v.values[i][0]) {
			continue
		}
		for _, value := range h.values[i] {
			if !slices.Contains(v.values[i], value) && !IsRotten(value) {
				return fmt.Sprintf("sector %d has the values %v, but epoch %d.%d permits only %v",
					i, h.values[i], v.epoch.Generation, v.epoch.Index, v.values[i])
			}
		}
	}
	return ""
}

// open records that a guest may read content. From then on, no other content is permitted.
func (l *Ledger) open(epoch *logv1.Incarnation, content Content) *view {
	opened := &view{history: newHistory(content), epoch: epoch, start: content}
	isAbandoned := replica.CompareEpochs(epoch, l.abandoned) <= 0
	if isAbandoned {
		return opened
	}

	isAlreadyReplaced := l.current != nil && replica.CompareEpochs(epoch, l.current.epoch) < 0
	if isAlreadyReplaced {
		opened.next = l.current
		return opened
	}

	if text := l.current.rejects(&opened.history); text != "" {
		l.OnLoss("a session opens without acknowledged data: " + text)
	}

	if l.current != nil {
		l.current.next = opened
	}
	l.current = opened
	l.OnChange()
	return opened
}

// acknowledge records that a flush has covered the writes up to a position.
func (l *Ledger) acknowledge(v *view, p position) {
	v.forgetBefore(p)
	if v.next != nil {
		start := newHistory(v.next.start)
		if text := v.rejects(&start); text != "" {
			l.OnLoss("an old writer acknowledges data that the next one lacks: " + text)
		}
	}
	l.OnChange()
}
