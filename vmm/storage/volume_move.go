package storage

import (
	"errors"
	"fmt"
	"os"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// This file handles volumes that arrive by live migration: see volumes.

// createIncoming creates an empty volume, marked as arriving, for a live migration to fill.
func (s *Volumes) createIncoming(o *logv1.VolumeOrder) error {
	// The migration may have ended before this Receive runs. Only a volume list from after its start can
	// show that. With an older list, the removal is still to come.
	if s.revision >= o.Copy && !s.hasOrder(func(now *logv1.VolumeOrder) bool {
		return now.Uid == o.Uid && now.Copy == o.Copy && now.Arriving && !now.Remove
	}) {
		return errors.New("this host does not expect it any more, because the move has ended")
	}
	if s.HasVolume(o.Uid) {
		r, err := s.readRecord(o.Uid)
		switch {
		case err != nil:
			return err
		case !r.Arriving:
			return fmt.Errorf("this host already has a volume with this uid in %s, which is not in the cluster's state: move that directory away, and try again", s.DirOf(o.Uid))
		case s.isOpen(o.Uid):
			return fmt.Errorf("the copy of migration %d is still open", r.Copy)
		}
		// This copy is from a failed migration, and never became the volume.
		if err := os.RemoveAll(s.DirOf(o.Uid)); err != nil {
			return err
		}
	}
	return s.createVolume(o, blankWriter(o))
}

func (s *Volumes) hasOrder(is func(*logv1.VolumeOrder) bool) bool {
	for _, o := range s.orders {
		if is(o) {
			return true
		}
	}
	return false
}

// checkIncomingSpace returns an error unless the arriving volumes fit at their full size.
func (s *Volumes) checkIncomingSpace(mounts []*logv1.VolumeConfig) error {
	var bytes int64
	for _, m := range mounts {
		if m.GetVolume().GetArriving() {
			bytes += int64(m.Volume.SizeMib) << 20
		}
	}
	if bytes == 0 {
		return nil
	}
	return WrapDiskFull(s.CheckSpace(bytes), ErrDiskFull)
}

// MarkArrived clears a volume's arriving mark, once the VM has the right to run here. A copy from
// another migration may be incomplete, and is an error.
func (s *Volumes) MarkArrived(uid string, copy uint64) error {
	r, err := s.readRecord(uid)
	switch {
	case err != nil || !r.Arriving:
		return nil // an unreadable record fails later, when the volume is opened
	case r.Copy != copy:
		return fmt.Errorf("%s has an incomplete copy of migration %d, which is not used as the volume", s.DirOf(uid), r.Copy)
	}
	r.Arriving = false
	return vmdir.WriteJSON(s.DirOf(uid), volumeFile, r)
}

// MarkAllArrived calls markArrived for each volume of a migrated VM.
func (s *Volumes) MarkAllArrived(list []OpenVolume, migration uint64) error {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for _, o := range list {
		if err := s.MarkArrived(o.Volume, migration); err != nil {
			return err
		}
	}
	return nil
}
