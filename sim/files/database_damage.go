package files

import (
	"bytes"
	"errors"
	"maps"
	"os"

	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/sim/files/strictfs"
)

func (d *database) checkDamage() {
	// The first group is a checkpoint, and the others are frames if they fit.
	var logs [][]byte
	d.run(strictfs.Faults{}, func() error {
		return d.writeGroups(3, func(isLast bool) {
			logs = append(logs, d.disk.Content(walPath))
			d.process.IsKilled = isLast
		})
	})
	if d.HasFailed {
		return
	}

	d.damageWAL(logs[0], logs[1])
	d.damageDatabase()
}

// damageWAL gets the log before and after a write that was not the last one.
func (d *database) damageWAL(before, after []byte) {
	const usedSectors = 4 // by most logs of two frames
	sector := d.Random.IntN(usedSectors)
	d.openDamaged("a wrong bit", walPath, d.flipBit(walPath, sector*sectorBytes, sectorBytes))
	d.openDamaged("a short file", walPath, d.disk.Content(walPath)[:sector*sectorBytes])
	d.openDamaged("no file", walPath, nil)

	withSector := func(i int, data []byte) []byte {
		content := d.disk.Content(walPath)
		copy(sectorAt(content, i), data)
		return content
	}
	d.openDamaged("a sector of zeros", walPath, withSector(sector, make([]byte, sectorBytes)))
	d.openDamaged("a misdirected write", walPath, withSector(sector, sectorAt(after, sector+1)))
	if !bytes.Equal(sectorAt(before, sector), sectorAt(after, sector)) {
		d.openDamaged("a lost write", walPath, withSector(sector, sectorAt(before, sector)))
	}
}

func (d *database) damageDatabase() {
	const usedMetaBytes = 80
	pageBytes := os.Getpagesize()
	metaAt := d.Random.IntN(metaPages) * pageBytes
	d.openDamaged("a wrong bit in a meta page", databasePath, d.flipBit(databasePath, metaAt, usedMetaBytes))

	content := d.disk.Content(databasePath)
	d.openDamaged("a short file", databasePath, content[:d.Random.IntN(metaPages+1)*pageBytes])

	// The record is found by its content, because its position is not repeatable.
	d.openDamaged("a wrong record", databasePath, bytes.ReplaceAll(content, []byte("batch "), []byte("botch ")))
}

func (d *database) openDamaged(what, path string, damaged []byte) {
	d.withDamage(what, path, damaged, func() error {
		disk, image, err := d.open(bolt.Options{})
		if errors.Is(err, bolt.ErrCorrupt) {
			if !bytes.Equal(d.disk.Content(path), damaged) {
				d.Failf(Reported, "the file %s was rejected, and changed", path)
			}
			return nil
		}
		if err != nil {
			return err
		}

		if !maps.Equal(recordsOf(image), d.acknowledged) {
			d.Failf(Reported, "the database opens with other records after damage of %s: %s", path, what)
		}
		d.process.IsKilled = true // the next damage needs the same files
		return disk.Close()
	})
}
