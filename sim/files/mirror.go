package files

import (
	"bytes"
	"crypto/rand"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	copyDir   = "/copy"
	diskPath  = copyDir + "/" + blockserver.DiskFile
	labelPath = copyDir + "/" + blockserver.LabelFile
	keyPath   = copyDir + "/key"
	savedPath = "/saved/copy.tar"

	maxSectors  = 16
	maxBytes    = maxSectors * sectorBytes
	regionBytes = 2 * sectorBytes
	maxLogged   = 4
)

// mirror is the workload of a copy. Each process acts as the daemon, which prepares the files, and then as a receiver.
type mirror struct {
	*trial

	// The state of the writer, which never fails.
	epoch   uint64
	sectors int
	volume  []byte // maxBytes
	// checkpoints has the volume at each checkpoint, by its count.
	checkpoints [][]byte

	// versions and labels have what the files may have: the last acknowledged value, and all later ones.
	versions [maxSectors][]string
	labels   []*logv1.CopyLabel
	// key is the content of the key file that a block server has used. It is nil before, and after a removal has begun.
	key          []byte
	isKeyRemoved bool
	saves        []save
}

func newMirror(t *trial) *mirror {
	m := &mirror{trial: t, epoch: 1, sectors: 4, volume: make([]byte, maxBytes), labels: []*logv1.CopyLabel{{}}}
	m.checkpoints = [][]byte{bytes.Clone(m.volume)}
	m.acknowledgeVolume()
	t.disk.SetDir(copyDir)
	t.disk.SetContent(diskPath, []byte{})
	return m
}

func (m *mirror) runProcess() error {
	m.checkKey()
	m.checkArchive()

	if err := blockserver.CreateLabel(m.process, copyDir, &logv1.CopyLabel{}); err != nil {
		return err
	}
	if m.Random.IntN(6) == 0 {
		return m.endReplication()
	}

	m.isKeyRemoved = false
	if err := blockserver.CreateKey(m.process, copyDir, rand.Reader); err != nil {
		return err
	}
	file, label, err := m.open()
	if err != nil {
		return err
	}
	m.key = m.disk.Content(keyPath)
	m.checkRecovered(label)

	// A receiver outlives a stream that has failed.
	config := replica.Config{Block: sectorBytes, Chunk: sectorBytes, Region: regionBytes, MaxLogged: maxLogged}
	receiver := replica.NewReceiver(config, observedFile{file, m}, label)
	for range 3 {
		err = m.runStream(receiver)
		if m.process.IsKilled || len(m.process.Errors) == 0 {
			break
		}
	}
	return err
}

func (m *mirror) open() (replica.Mirror, *logv1.CopyLabel, error) {
	files, err := blockserver.OpenFiles(m.process, copyDir)
	if err != nil {
		return nil, nil, err
	}
	files.Saved, _ = blockserver.OpenSaved(m.process, savedPath) // the daemon also starts a block server without it

	file, label, err := files.Mirror(maxBytes)
	return file, label, m.outcome(err)
}

// endReplication changes the label without a block server, and removes the key, as for a volume that keeps one copy.
func (m *mirror) endReplication() error {
	var next *logv1.CopyLabel
	err := blockserver.UpdateLabel(m.process, copyDir, func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
		m.checkRecovered(proto.CloneOf(label))
		next = replica.MarkChanged(label, replica.Config{Size: maxBytes, Region: regionBytes, MaxLogged: maxLogged})
		m.labels = append(m.labels, next)
		m.key = nil
		return next, blockserver.RemoveKey(m.process, copyDir)
	})

	if m.outcome(err) == nil {
		m.labels = []*logv1.CopyLabel{next}
		m.isKeyRemoved = true
	}
	return err
}

func (m *mirror) checkKey() {
	found := m.disk.Content(keyPath)
	if m.key != nil && !bytes.Equal(found, m.key) {
		m.Failf(Kept, "the copy has lost the key that a block server has used")
	}
	if m.isKeyRemoved && found != nil {
		m.Failf(Kept, "the removed key of the copy has returned")
	}
}

// checkRecovered checks a label that a process has read, and the disk beside it.
func (m *mirror) checkRecovered(label *logv1.CopyLabel) {
	if m.process.IsKilled {
		return
	}
	if !slices.ContainsFunc(m.labels, func(l *logv1.CopyLabel) bool { return proto.Equal(l, label) }) {
		m.Failf(Kept, "the label is neither the acknowledged one nor one of the %d later ones", len(m.labels)-1)
		return
	}
	m.labels = []*logv1.CopyLabel{label}

	content := make([]byte, maxBytes)
	if size := copy(content, m.disk.Content(diskPath)); uint64(size) < label.SizeBytes {
		m.Failf(Kept, "the disk has %d bytes, and its label has %d", size, label.SizeBytes)
	}

	since := label.Log.GetSince().GetCount()
	for i := range maxSectors {
		sector := sectorAt(content, i)
		if !slices.Contains(m.versions[i], string(sector)) {
			m.Failf(Kept, "sector %d has neither its flushed version nor a later one", i)
		}
		if !isLogged(label.Log, i) && !bytes.Equal(sector, sectorAt(m.checkpoints[since], i)) {
			m.Failf(Marked, "sector %d has changed since checkpoint %d, and is not in the log", i, since)
		}
	}
}

func isLogged(log *logv1.ActivityLog, sector int) bool {
	if log.GetRegionBytes() == 0 {
		return false
	}
	region := sector * sectorBytes / int(log.RegionBytes)
	bitmap := log.GetBitmap()
	return region/8 < len(bitmap) && bitmap[region/8]&(1<<(region%8)) != 0
}

// observedFile records what a receiver stores in its files.
type observedFile struct {
	replica.Mirror
	model *mirror
}

func (f observedFile) LoadLabel() (*logv1.CopyLabel, error) {
	label, err := f.Mirror.LoadLabel()
	if err == nil {
		f.model.checkRecovered(label)
	}
	return label, err
}

func (f observedFile) StoreLabel(label *logv1.CopyLabel) error {
	m := f.model
	m.labels = append(m.labels, label)
	if err := m.outcome(f.Mirror.StoreLabel(label)); err != nil {
		return err
	}
	m.labels = []*logv1.CopyLabel{label}
	return nil
}

func (f observedFile) SaveBeforeImage(offset, length uint64, data []byte) error {
	m := f.model
	err := m.outcome(f.Mirror.SaveBeforeImage(offset, length, data))
	m.saves = append(m.saves, save{entry: newEntry(offset, length, data), isAcknowledged: err == nil})
	return err
}

func (m *mirror) checkDamage() {
	m.run(strictfs.Faults{}, m.runProcess)
	if m.HasFailed {
		return
	}

	damaged := m.flipBit(labelPath, 0, len(m.disk.Content(labelPath)))
	m.withDamage("a wrong bit", labelPath, damaged, func() error {
		_, label, err := m.open()
		if err == nil && !proto.Equal(label, m.labels[0]) {
			m.Failf(Reported, "the copy opens with another label after damage of one bit")
		}
		return nil
	})
	m.damageArchive()
}
