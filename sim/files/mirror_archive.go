package files

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

// entry is a saved version of a range. The name lacks the time, which is the real one.
type entry struct{ name, data string }

func newEntry(offset, length uint64, data []byte) entry {
	name := fmt.Sprintf("offset-%d-length-%d", offset, length)
	if data == nil {
		name += ".zeros"
	}
	return entry{name, string(data)}
}

// save is a call of replica.File.Save.
type save struct {
	entry
	isAcknowledged bool
}

// storedEntry is an entry as a user finds it.
type storedEntry struct {
	entry
	offset, end int // in the archive
	// isUnconfirmed is set if the name warns that the data may be torn.
	isUnconfirmed bool
}

// readArchive returns the entries up to the first that tar can't read.
func (m *mirror) readArchive() (entries []storedEntry) {
	content := bytes.NewReader(m.disk.Content(savedPath))
	position := func() int { return int(content.Size()) - content.Len() }
	archive := tar.NewReader(content)

	for {
		offset := position()
		header, err := archive.Next()
		if err != nil {
			return entries
		}
		data := make([]byte, header.Size)
		if _, err := io.ReadFull(archive, data); err != nil {
			return entries
		}

		name, isUnconfirmed := strings.CutSuffix(path.Base(header.Name), ".unconfirmed")
		entries = append(entries, storedEntry{entry{name, string(data)}, offset, position(), isUnconfirmed})
	}
}

func (m *mirror) checkArchive() {
	stored := m.readArchive()
	for _, found := range stored {
		wasSaved := slices.ContainsFunc(m.saves, func(s save) bool { return s.entry == found.entry })
		if !wasSaved && !found.isUnconfirmed {
			m.Failf(Kept, "the archive has a version of %s that the copy has never had", found.name)
		}
	}

	for _, saved := range m.saves {
		if !saved.isAcknowledged {
			continue
		}
		i := slices.IndexFunc(stored, func(found storedEntry) bool { return found.entry == saved.entry })
		if i < 0 {
			m.Failf(Kept, "the archive has lost a version of %s", saved.name)
			return
		}
		stored = stored[i+1:]
	}
}

// damageArchive damages a header. tar can continue with the next one, so no entry may be removed.
func (m *mirror) damageArchive() {
	stored := m.readArchive()
	if len(stored) == 0 {
		return
	}

	const nameBytes = 100
	victim := m.Random.IntN(len(stored))
	damaged := m.flipBit(savedPath, stored[victim].offset, nameBytes)
	isLast := victim == len(stored)-1
	if !isLast && m.Random.IntN(2) == 0 { // zeros in the last header are what a crash leaves
		clear(damaged[stored[victim].offset:][:sectorBytes])
	}

	m.withDamage("a wrong header", savedPath, damaged, func() error {
		file, _, err := m.open()
		if err != nil {
			return err
		}

		err = file.SaveBeforeImage(0, sectorBytes, nil)
		if !bytes.HasPrefix(m.disk.Content(savedPath), damaged[:stored[len(stored)-1].end]) {
			m.Failf(Reported, "the entries after a damaged header were removed from the archive")
		}
		return err
	})
}
