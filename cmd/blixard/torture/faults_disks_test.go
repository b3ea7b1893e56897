package torture_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// Rotten and unreadable blocks have directed tests in copies_damage_test.go. Only a person can repair a rotten one.

func useAllSpace(s *strike) {
	s.changeDisk(func(disk e2e.Disk) (undo func()) { return disk.Fill() })
}

func hangDisk(s *strike) {
	s.changeDisk(func(disk e2e.Disk) (undo func()) { return disk.Freeze(s.t) })
}

func (s *strike) changeDisk(change func(e2e.Disk) (undo func())) {
	m := s.lockDisk()
	if m == nil {
		return
	}
	defer m.diskInUse.Unlock()

	s.describe("%s", m.Name)
	defer change(m.disk)()
	s.last()
}

// pickCopy returns the volume of PostgreSQL, and the first candidate with a copy of it. The machine is nil unless
// another copy is in sync too.
func (s *strike) pickCopy() (*blixardv1.VMVolume, *tortureMachine) {
	if s.shop == nil {
		return nil, nil
	}
	volume, err := s.shop.volume()
	if err != nil {
		return nil, nil
	}

	holders := s.holdersOf(volume)
	if len(holders) < 2 {
		return nil, nil
	}
	i := slices.IndexFunc(s.candidates, func(m *tortureMachine) bool { return slices.Contains(holders, m) })
	return volume, s.candidates[i]
}

// damageCopy truncates or deletes the file of a copy while the guest writes.
func damageCopy(s *strike) {
	volume, m := s.pickCopy()
	if m == nil {
		return
	}

	file := filepath.Join(m.dirOfCopy(volume), blockserver.DiskFile)
	size := orPanic(os.Stat(file)).Size()
	if s.random.IntN(2) == 0 {
		s.describe("%s truncated on %s, with the writer on %s", volume.Volume, m.Name, volume.Replication.Copies[0].Node)
		orPanic(0, os.Truncate(file, 0))
	} else {
		s.describe("%s deleted on %s, with the writer on %s", volume.Volume, m.Name, volume.Replication.Copies[0].Node)
		orPanic(0, os.RemoveAll(m.dirOfCopy(volume)))
	}

	// The cluster looks healthy until it has noticed the damage.
	isNoticed := s.await("the replacement of the damaged copy", func() error {
		volume, err := s.shop.volume()
		if err != nil || !slices.Contains(s.holdersOf(volume), m) {
			return err
		}
		if info, err := os.Stat(file); err != nil || info.Size() < size {
			return fmt.Errorf("the copy on %s counts as in sync", m.Name)
		}
		return nil
	})
	if isNoticed {
		s.recoverFromLoss()
	}
}

// putBackCopy takes a snapshot of a copy behind Blixard's back, and puts it back after a power cut.
func putBackCopy(s *strike) {
	volume, m := s.pickCopy()
	if m == nil {
		return
	}

	s.describe("%s saved on %s, with the writer on %s", volume.Volume, m.Name, volume.Replication.Copies[0].Node)
	thaw := m.disk.Freeze(s.t)
	putBack := e2e.SaveDirectory(s.t, m.dirOfCopy(volume))
	thaw()

	// A copy that goes back by less than about 2 s of writes is believed: see "Limits of copies" in promises.md.
	const secondsWithWrites = 6
	for range secondsWithWrites {
		if !s.awaitCommit() || !s.sleep(time.Second) {
			return
		}
	}
	if !s.awaitHealth("before the power cut") {
		return
	}

	powerOn := powerOff(m)
	s.last()

	// On a busy machine, the other copy may have fallen out of sync just before the cut.
	now, err := s.shop.volume()
	if err == nil && slices.ContainsFunc(s.holdersOf(now), func(holder *tortureMachine) bool { return holder != m }) {
		s.describe("put back")
		putBack()
	}
	powerOn()
	s.recoverFromLoss()
}

// awaitCommit waits until PostgreSQL has confirmed another commit.
func (s *strike) awaitCommit() bool {
	before := len(s.shop.commits.confirmedIDs())
	return s.await("a commit", func() error {
		if len(s.shop.commits.confirmedIDs()) == before {
			return errors.New("none was confirmed")
		}
		return nil
	})
}

// recoverFromLoss waits until the cluster has healed by itself. Blixard keeps each file that it no longer believes, and
// gives its host no new copy, so the operator then deletes those files.
func (s *strike) recoverFromLoss() {
	if !s.awaitHealth("after " + s.fault.Name) {
		return
	}

	s.await("the deletion of orphaned disks", func() error {
		list := s.blixard(briefly, "disk", "list", "--orphaned", "-o", "name")
		orphans := strings.Fields(list.out)
		if list.code != 0 || len(orphans) == 0 {
			return list.asError()
		}
		s.describe("deleting the orphaned disks %v", orphans)
		return s.blixard(briefly, append([]string{"disk", "purge", "-y"}, orphans...)...).asError()
	})
}
