package repository

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
)

// pieceTime is the time of modification of each piece, so that only the name decides whether restic skips a file.
var pieceTime = time.Date(2020, time.January, 1, 0, 0, 0, 0, time.UTC)

// staging is the directory from which restic reads the pieces of one volume.
type staging struct {
	restic  Restic
	machine Machine
	dir     string
	// parent is the snapshot that has the data of the placeholders, or "".
	parent string
	// fresh lists the pieces whose files have data, at most maxFresh.
	fresh    []piece
	maxFresh int
	// hasPlaceholders is false until the first round, so that an unchanged volume creates no files.
	hasPlaceholders bool
	addedBytes      uint64
}

func (r *Repository) newStaging(parent string) (*staging, error) {
	free, err := r.freeBytes()
	if err != nil {
		return nil, err
	}
	dir, err := r.newTempDir("volume")
	if err != nil {
		return nil, err
	}
	if err := r.parts.Machine.Mkdir(filepath.Join(dir, piecesDir), 0o700); err != nil {
		return nil, stagingError(err)
	}

	// The log and the VMs of this machine may use the same disk, so a round takes only a small share of it.
	const (
		share      = 16
		leastBytes = 8 << 20
		mostBytes  = 2 << 30
	)
	roundBytes := min(max(free/share, leastBytes), mostBytes)
	maxFresh := min(roundBytes/PieceBytes, r.parts.MaxPieces)
	return &staging{restic: r.parts.Restic, machine: r.parts.Machine, dir: dir, parent: parent, maxFresh: int(maxFresh)}, nil
}

func stagingError(err error) error { return fmt.Errorf("stage the pieces on the server: %w", err) }

// add stages a piece that the parent does not have.
func (s *staging) add(p piece, data []byte) error {
	s.fresh = append(s.fresh, p)
	return s.write(p, data)
}

func (s *staging) isFull() bool { return len(s.fresh) >= s.maxFresh }

// drop leaves a piece of the parent out of the next snapshot.
func (s *staging) drop(p piece) error {
	if !s.hasPlaceholders {
		return nil
	}
	if err := s.machine.Remove(filepath.Join(s.dir, p.path())); err != nil {
		return stagingError(err)
	}
	return nil
}

// write creates or replaces the file of a piece. Without data, the file is a placeholder.
func (s *staging) write(p piece, data []byte) error {
	path := filepath.Join(s.dir, p.path())
	if err := s.machine.Mkdir(filepath.Dir(path), 0o700); err != nil {
		return stagingError(err)
	}
	if err := writeFile(s.machine, path, data, int64(p.length)); err != nil {
		return stagingError(err)
	}
	if err := s.machine.SetModTime(path, pieceTime); err != nil {
		return stagingError(err)
	}
	return nil
}

// store is one round. It creates a snapshot of all pieces, which becomes the parent. Each piece is fresh, or in the parent.
func (s *staging) store(ctx context.Context, all []piece, tags ...string) error {
	if err := s.checkInodes(len(all)); err != nil {
		return err
	}
	if err := s.createPlaceholders(all); err != nil {
		return err
	}

	stored, err := s.restic.StoreDir(ctx, s.dir, s.parent, tags...)
	if err != nil {
		return err
	}

	// restic reads a placeholder if the repository has lost its data, and the snapshot then has zeros in their place.
	placeholders := len(all) - len(s.fresh)
	if stored.SkippedFiles != placeholders || stored.NewFiles != len(s.fresh) {
		return restic.Damagedf("restic has found %d of %d unchanged pieces in the previous backup, and stored %d of %d new ones",
			stored.SkippedFiles, placeholders, stored.NewFiles, len(s.fresh))
	}
	s.parent = stored.ShortID
	s.addedBytes += stored.AddedBytes

	for _, p := range s.fresh {
		if err := s.write(p, nil); err != nil {
			return err
		}
	}
	s.fresh = nil
	return nil
}

func (s *staging) createPlaceholders(all []piece) error {
	if s.hasPlaceholders {
		return nil
	}

	fresh := Index{pieces: s.fresh}
	for _, p := range all {
		if fresh.has(p) {
			continue
		}
		if err := s.write(p, nil); err != nil {
			return err
		}
	}
	s.hasPlaceholders = true
	return nil
}

// checkInodes fails the backup before its files take the last inodes from the server.
func (s *staging) checkInodes(pieces int) error {
	free, err := s.machine.FreeInodes(s.dir)
	if err != nil {
		return stagingError(err)
	}

	needed := 2 * s.maxFresh // for the next round, and as many for other programs
	if !s.hasPlaceholders {
		needed += pieces
	}
	if free < uint64(needed) {
		return stagingError(fmt.Errorf("the file system of %s has %d free inodes, and the backup needs %d", s.dir, free, needed))
	}
	return nil
}
