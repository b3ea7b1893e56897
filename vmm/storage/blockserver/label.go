package blockserver

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"
	"sync"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Files in the directory of a copy.
const (
	DiskFile  = "disk"
	LabelFile = "label"
	keyFile   = "key" // the seed of an Ed25519 key
)

// The label file has two pairs of slots, which are written in turn. So a process with only a descriptor can replace the
// label atomically, and needs no free space. A slot has a CRC-32 of the rest, a number, a length, and the label.
//
// The slots of a pair are equal. Damage of a single slot would pass for a torn write, and bring the previous label back.
const (
	slotBytes = 4096
	pairBytes = 2 * slotBytes

	// The offsets in a slot, after the checksum.
	slotNumberAt = 4
	slotLengthAt = slotNumberAt + 8
	slotLabelAt  = slotLengthAt + 2
)

var be = binary.BigEndian

var errLabelDamaged = errors.New("the label is damaged")

// pairOffset returns where the label with a number belongs in the file.
func pairOffset(number uint64) int64 { return int64(number%2) * pairBytes }

func encodePair(number uint64, label *logv1.CopyLabel) ([]byte, error) {
	data, err := proto.Marshal(label)
	if err != nil {
		return nil, err
	}

	slot := make([]byte, slotBytes)
	be.PutUint64(slot[slotNumberAt:], number)
	be.PutUint16(slot[slotLengthAt:], uint16(len(data)))
	copy(slot[slotLabelAt:], data)
	sealSlot(slot)
	return bytes.Repeat(slot, 2), nil
}

func slotChecksum(slot []byte) uint32 { return crc32.ChecksumIEEE(slot[slotNumberAt:]) }

func sealSlot(slot []byte) { be.PutUint32(slot, slotChecksum(slot)) }

// decodeSlot returns the number and the encoded label of a slot. isComplete is false after a torn write or damage.
func decodeSlot(slot []byte) (number uint64, data []byte, isComplete bool) {
	end := slotLabelAt + int(be.Uint16(slot[slotLengthAt:]))
	if be.Uint32(slot) != slotChecksum(slot) || end > slotBytes {
		return 0, nil, false
	}
	return be.Uint64(slot[slotNumberAt:]), slot[slotLabelAt:end], true
}

// slots is the content of a label file.
type slots struct {
	label    *logv1.CopyLabel // the newest complete one
	number   uint64           // of that label
	isIntact bool             // each slot is valid, and equal to its twin
}

// labelBuffers has the buffers of readSlots, because each operation on a volume reads its label several times.
var labelBuffers = sync.Pool{New: func() any { return new([2 * pairBytes]byte) }}

func readSlots(file io.ReaderAt) (slots, error) {
	content := labelBuffers.Get().(*[2 * pairBytes]byte)
	defer labelBuffers.Put(content)

	_, err := file.ReadAt(content[:], 0)
	if errors.Is(err, io.EOF) {
		return slots{}, errLabelDamaged
	}
	if err != nil {
		return slots{}, err
	}

	found := slots{isIntact: true}
	var newest []byte
	for offset := int64(0); offset < int64(len(content)); offset += slotBytes {
		slot := content[offset:][:slotBytes]
		pairStart := offset / pairBytes * pairBytes
		number, data, isComplete := decodeSlot(slot)
		isValid := isComplete && pairOffset(number) == pairStart

		if !isValid || !bytes.HasPrefix(content[pairStart:], slot) {
			found.isIntact = false
		}
		if isValid && number >= found.number {
			found.number = number
			newest = data
		}
	}
	if newest == nil {
		return slots{}, errLabelDamaged
	}

	found.label, err = replica.DecodeLabel(newest)
	if err != nil {
		return slots{}, errLabelDamaged
	}
	return found, nil
}

// EncodeLabel returns the content of a new label file.
func EncodeLabel(label *logv1.CopyLabel) ([]byte, error) {
	var content []byte
	for number := range uint64(2) {
		pair, err := encodePair(number, label)
		if err != nil {
			return nil, err
		}
		content = append(content, pair...)
	}
	return content, nil
}

// CreateLabel gives the copy in a directory a label, unless it has one, even a damaged one.
func CreateLabel(fsys vfs.FS, dir string, label *logv1.CopyLabel) error {
	path := filepath.Join(dir, LabelFile)
	if exists, err := vfs.Exists(fsys, path); err != nil || exists {
		return err
	}

	content, err := EncodeLabel(label)
	if err != nil {
		return err
	}
	return durable.WriteFileIn(fsys, path, content, 0o600)
}

// CreateKey makes the copy in a directory one of several, unless it is already.
func CreateKey(fsys vfs.FS, dir string, random io.Reader) error {
	path := filepath.Join(dir, keyFile)
	if exists, err := vfs.Exists(fsys, path); err != nil || exists {
		return err
	}

	seed := make([]byte, ed25519.SeedSize)
	if _, err := io.ReadFull(random, seed); err != nil {
		return err
	}
	return durable.WriteFileIn(fsys, path, seed, 0o600)
}

// RemoveKey durably undoes CreateKey.
func RemoveKey(fsys vfs.FS, dir string) error {
	path := filepath.Join(dir, keyFile)
	if exists, err := vfs.Exists(fsys, path); !exists {
		return err
	}

	if err := fsys.Remove(path); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// ErrServed means that a block server has a copy, so no other process may change its label.
var ErrServed = errors.New("the block server of the volume has not ended")

// UpdateLabel durably replaces the label in a directory with the result of change, which gets a label that it may modify.
// It returns ErrServed while a block server has the copy.
func UpdateLabel(fsys vfs.FS, dir string, change func(*logv1.CopyLabel) (*logv1.CopyLabel, error)) error {
	labelFile, err := openLabel(fsys, dir)
	if err != nil {
		return err
	}
	defer labelFile.Close() // the sync in StoreLabel reports the errors of the write

	// Closing is not enough: a child that is being forked has a copy of the descriptor until its exec.
	defer labelFile.Unlock()

	file := &copyFile{label: labelFile, onLabel: func() {}}
	if err := file.loadLabel(); err != nil {
		return fmt.Errorf("read %s: %w", filepath.Join(dir, LabelFile), err)
	}
	next, err := change(proto.CloneOf(file.stored))
	if err != nil {
		return err
	}
	return file.StoreLabel(next)
}

// SettleLabel makes the label in a directory read as it would after a power cut.
func SettleLabel(fsys vfs.FS, dir string) error {
	label, err := fsys.OpenRead(filepath.Join(dir, LabelFile))
	if err != nil {
		return err
	}
	defer label.Close() // nothing was written
	return settleFile(label)
}

// MarkChanged logs the first size bytes of the copy in a directory as changed, or returns ErrServed. The next
// session then compares them with each mirror.
func MarkChanged(fsys vfs.FS, dir string, size uint64) error {
	return UpdateLabel(fsys, dir, func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
		return replica.MarkChanged(label, replica.DefaultConfig(size)), nil
	})
}

// IsReplicated reports whether the copy in a directory has a key. Only a block server may write such a copy.
func IsReplicated(fsys vfs.FS, dir string) (bool, error) {
	return vfs.Exists(fsys, filepath.Join(dir, keyFile))
}

// ReadLabel returns the label of the copy in a directory.
func ReadLabel(fsys vfs.FS, dir string) (*logv1.CopyLabel, error) {
	f, err := fsys.OpenRead(filepath.Join(dir, LabelFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()

	found, err := readSlots(f)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w; if you delete the file, Blixard writes a new one, and treats the copy as outdated",
			f.Name(), err)
	}
	return found.label, nil
}

// ReadPublicKey returns the key with which the copy in a directory accepts streams.
func ReadPublicKey(fsys vfs.FS, dir string) (ed25519.PublicKey, error) {
	return new(KeyCache).ReadPublicKey(fsys, dir)
}

// KeyCache has the last key of a copy, because deriving it takes longer than reading all other files of the copy.
type KeyCache struct{ key ed25519.PrivateKey }

// ReadPublicKey is like the function of that name, and derives the key only after a change of its file.
func (c *KeyCache) ReadPublicKey(fsys vfs.FS, dir string) (ed25519.PublicKey, error) {
	seed, err := readSeed(fsys, dir)
	if err != nil {
		return nil, err
	}
	if c.key == nil || !bytes.Equal(c.key.Seed(), seed) {
		c.key = ed25519.NewKeyFromSeed(seed)
	}
	return c.key.Public().(ed25519.PublicKey), nil
}

func readKey(fsys vfs.FS, dir string) (ed25519.PrivateKey, error) {
	seed, err := readSeed(fsys, dir)
	if err != nil {
		return nil, err
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

func readSeed(fsys vfs.FS, dir string) ([]byte, error) {
	path := filepath.Join(dir, keyFile)
	seed, err := vfs.ReadFile(fsys, path, 2*ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is not a key; if you delete the file, Blixard writes a new one", path)
	}
	return seed, nil
}
