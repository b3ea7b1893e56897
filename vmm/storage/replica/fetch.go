package replica

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// fetch is the request for a range of whole blocks, which is passed to one mirror after the other.
type fetch struct {
	offset, length uint64
	sources        []*link // the mirrors that have not been asked yet
	// isOutdated is set if the guest has written to the range since the fetch began.
	isOutdated bool
	// mayDiffer is set if the mirror that was asked last may have another version than the writer's disk had.
	mayDiffer bool
	// accepts reports whether a connected mirror may be asked now.
	accepts func(*link) bool
	// done gets the bytes of the range, or nil.
	done func(data []byte)
}

// Fetch requests Effects.Fetched with a range that the guest has failed to read from the local file. The unreadable
// blocks are written again, which makes a disk replace them. Fetch requires an open session, and a range within the
// volume of 1 byte to half of MaxFetch.
func (w *Writer) Fetch(id, offset, length uint64) {
	if w.endIfShrunk() != nil {
		return
	}

	// A disk replaces only whole blocks, so the range is widened to those.
	block := w.config.Block
	start := offset / block * block
	end := min(divideUp(offset+length, block)*block, w.config.Size)

	f := &fetch{offset: start, length: end - start}
	f.accepts = func(l *link) bool { return w.hasValidVersion(l, f.offset, f.length) }
	f.done = func(data []byte) {
		if data != nil {
			w.rewriteUnreadable(f, data)
		}
		w.effects.Fetched(id, part(data, offset-start, length))
	}

	w.startFetch(f)
	w.step()
}

// heal tries to make a chunk of the local file readable again, and then calls done, possibly at once.
func (w *Writer) heal(offset, length uint64, done func(isHealed bool)) {
	f := &fetch{offset: offset, length: length}
	f.accepts = func(l *link) bool { return w.hasValidVersion(l, offset, length) || l.peer.FillsUnreadable }
	f.done = func(data []byte) {
		if data == nil {
			done(false)
			return
		}

		w.rewriteUnreadable(f, data)
		_, err := w.file.Read(offset, length)
		done(err == nil)
	}
	w.startFetch(f)
}

// hasValidVersion reports whether the guest may get a mirror's version of a range.
func (w *Writer) hasValidVersion(l *link, offset, length uint64) bool {
	if !l.counted || l.dropping {
		return false
	}
	// Before the guest has read anything, the version of each in-sync copy is right.
	if !w.hasOpened {
		return true
	}
	return !l.lacks(offset, length)
}

func (w *Writer) startFetch(f *fetch) {
	// A mirror that may have another version than the writer had is the last resort.
	var lastResorts []*link
	for _, l := range w.links {
		if l.counted && !l.isDisputed(f.offset, f.length) {
			f.sources = append(f.sources, l)
		} else {
			lastResorts = append(lastResorts, l)
		}
	}
	f.sources = append(f.sources, lastResorts...)

	w.fetches = append(w.fetches, f)
	w.askNextSource(f)
}

// askNextSource sends a fetch to the next mirror that can answer it, or ends it without data.
func (w *Writer) askNextSource(f *fetch) {
	if w.phase == ended {
		return
	}

	for len(f.sources) > 0 {
		l := f.sources[0]
		f.sources = f.sources[1:]
		if l.up && f.accepts(l) {
			f.mayDiffer = l.lacks(f.offset, f.length)
			w.send(l, Message{Kind: Fetch, Offset: f.offset, Length: f.length}, sent{fetch: f})
			return
		}
	}
	w.endFetch(f, nil)
}

func (w *Writer) noteFetched(f *fetch, ack Ack) {
	switch {
	case ack.Unreadable != 0:
		w.askNextSource(f)
	case len(ack.Data) == 0: // the range has only zeros
		w.endFetch(f, make([]byte, f.length))
	default:
		w.endFetch(f, ack.Data)
	}
}

func (w *Writer) endFetch(f *fetch, data []byte) {
	w.fetches = slices.DeleteFunc(w.fetches, func(other *fetch) bool { return other == f })
	f.done(data)
}

// outdateFetches keeps the answers that are under way from overwriting a range which the guest writes now.
func (w *Writer) outdateFetches(offset, length uint64) {
	for _, f := range w.fetches {
		if overlaps(f.offset, f.length, offset, length) {
			mark.Reach("copies: a guest writes a range while it is fetched")
			f.isOutdated = true
		}
	}
}

// rewriteUnreadable stores the fetched version of the blocks that the local file can't read, and of no others.
// A failure may leave them unreadable.
func (w *Writer) rewriteUnreadable(f *fetch, data []byte) {
	// A version that was right before the guest began may differ from what the guest has read since.
	isTooLate := f.mayDiffer && w.hasOpened && !w.acceptsOutdatedBlocks()
	if f.isOutdated || isTooLate || w.phase > closing {
		return
	}

	if size, err := w.file.Size(); err != nil || size < w.label.SizeBytes {
		return // the next step ends the session
	}

	for at := uint64(0); at < f.length; at += w.config.Block {
		offset := f.offset + at
		length := min(w.config.Block, f.length-at)
		if _, err := w.file.Read(offset, length); err == nil {
			continue
		}

		// Another version than the disk had is a change, which the mirrors must learn of.
		if f.mayDiffer {
			if err := w.noteChange(offset, length); err != nil {
				return
			}
		}
		err := w.file.Write(offset, length, data[at:at+length])

		// The guest must not begin before the new block is durable. A write that has failed may have stored it too.
		if !w.hasOpened {
			w.openAt = w.syncFile()
		}
		if err != nil {
			return
		}
		w.noteHealed(w.desired.Ref)
	}
}

// acceptsOutdatedBlocks reports whether a user has chosen an out-of-sync mirror to supply the unreadable blocks.
func (w *Writer) acceptsOutdatedBlocks() bool {
	return slices.ContainsFunc(w.links, func(l *link) bool { return l.peer.FillsUnreadable })
}

// noteChange precedes a change of the local file that no mirror gets as a write.
func (w *Writer) noteChange(offset, length uint64) error {
	if err := w.logRange(offset, length, w.config); err != nil {
		return err
	}
	if w.hasOpened {
		w.checkpoints.noteWrite(offset, length, w.config)
	}
	for _, l := range w.links {
		l.unknown.add(offset, length)
	}
	return nil
}

func (w *Writer) noteHealed(ref *logv1.CopyRef) {
	isListed := slices.ContainsFunc(w.healed, func(other *logv1.CopyRef) bool { return SameCopy(ref, other) })
	if !isListed && len(w.healed) < MaxCopies {
		w.healed = append(w.healed, ref)
	}
}

// Healed returns the copies on which the session has replaced unreadable blocks. The caller must not modify the list.
func (w *Writer) Healed() []*logv1.CopyRef { return slices.Clip(w.healed) }
