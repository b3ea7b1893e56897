package blockserver

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Files in the directory of a copy.
const (
	DiskFile  = "disk"
	LabelFile = "label"
	keyFile   = "key" // the seed of an Ed25519 key
)

// The label file has two slots, which are written in turn. So a process with only a descriptor can replace the label
// atomically, and needs no free space. A slot has a CRC-32 of the rest, a number, a length, and the label.
const (
	slotBytes  = 4096
	slotHeader = 4 + 8 + 2
)

var be = binary.BigEndian

var errLabelDamaged = errors.New("the label is damaged")

func encodeSlot(number uint64, label *logv1.CopyLabel) ([]byte, error) {
	data, err := proto.Marshal(label)
	slot := make([]byte, slotBytes)
	be.PutUint64(slot[4:], number)
	be.PutUint16(slot[12:], uint16(len(data)))
	copy(slot[slotHeader:], data)
	sealSlot(slot)
	return slot, err
}

func sealSlot(slot []byte) { be.PutUint32(slot, crc32.ChecksumIEEE(slot[4:])) }

// readSlots returns the newest complete label of a file, and its number.
func readSlots(f io.ReaderAt) (label *logv1.CopyLabel, number uint64, err error) {
	var b [2 * slotBytes]byte
	if _, err := f.ReadAt(b[:], 0); errors.Is(err, io.EOF) {
		return nil, 0, errLabelDamaged
	} else if err != nil {
		return nil, 0, err
	}
	err = errLabelDamaged
	for i, slot := range [][]byte{b[:slotBytes], b[slotBytes:]} {
		n := be.Uint64(slot[4:])
		end := slotHeader + int(be.Uint16(slot[12:]))
		if be.Uint32(slot) == crc32.ChecksumIEEE(slot[4:]) && end <= slotBytes && n%2 == uint64(i) && n >= number {
			number = n
			label, err = replica.DecodeLabel(slot[slotHeader:end])
		}
	}
	if err != nil {
		return nil, 0, errLabelDamaged
	}
	return label, number, nil
}

// EncodeLabel returns the content of a new label file.
func EncodeLabel(label *logv1.CopyLabel) ([]byte, error) {
	slot, err := encodeSlot(0, label)
	return append(slot, make([]byte, slotBytes)...), err
}

// CreateLabel gives the copy in a directory a label, unless it has one, even a damaged one.
func CreateLabel(dir string, label *logv1.CopyLabel) error {
	path := filepath.Join(dir, LabelFile)
	if hostfs.Exists(path) {
		return nil
	}

	content, err := EncodeLabel(label)
	if err != nil {
		return err
	}
	return durable.WriteFile(path, content, 0o600)
}

// CreateKey makes the copy in a directory one of several, unless it is already.
func CreateKey(dir string) error {
	if IsReplicated(dir) {
		return nil
	}

	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed) // never fails
	return durable.WriteFile(filepath.Join(dir, keyFile), seed, 0o600)
}

// RemoveKey undoes CreateKey.
func RemoveKey(dir string) error {
	if !IsReplicated(dir) {
		return nil
	}

	if err := os.Remove(filepath.Join(dir, keyFile)); err != nil {
		return err
	}
	return durable.SyncDir(dir)
}

// ErrServed means that a block server has a copy, so no other process may change its label.
var ErrServed = errors.New("the block server of the volume has not ended")

// UpdateLabel durably replaces the label in a directory with the result of change, which gets a label that it may modify.
func UpdateLabel(dir string, change func(*logv1.CopyLabel) (*logv1.CopyLabel, error)) error {
	f, err := os.OpenFile(filepath.Join(dir, LabelFile), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrServed
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	// Closing is not enough: a child that is being forked has a copy of the descriptor until its exec.
	defer func() { _ = unix.Flock(int(f.Fd()), unix.LOCK_UN) }()

	label, number, err := readSlots(f)
	if err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	next, err := change(proto.CloneOf(label))
	if err != nil {
		return err
	}

	file := &copyFile{label: f, labelNumber: number, stored: label, onLabel: func() {}}
	return file.StoreLabel(next)
}

// MarkChanged waits until no block server has the copy in a directory, and logs its first size bytes as changed. The next
// session then compares them with each mirror. The caller must keep the Supervisor from starting a block server.
func MarkChanged(ctx context.Context, dir string, size uint64) error {
	for {
		err := UpdateLabel(dir, func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
			return replica.MarkChanged(label, replica.DefaultConfig(size)), nil
		})
		if !errors.Is(err, ErrServed) {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%s: %w: %w", dir, err, ctx.Err())
		}
		time.Sleep(pollInterval)
	}
}

// IsReplicated reports whether the copy in a directory has a key. Only a block server may write such a copy.
func IsReplicated(dir string) bool { return hostfs.Exists(filepath.Join(dir, keyFile)) }

// ReadLabel returns the label of the copy in a directory.
func ReadLabel(dir string) (*logv1.CopyLabel, error) {
	f, err := os.Open(filepath.Join(dir, LabelFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	label, _, err := readSlots(f)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w; if you delete the file, Blixard writes a new one, and treats the copy as outdated", f.Name(), err)
	}
	return label, nil
}

// ReadPublicKey returns the key with which the copy in a directory accepts streams.
func ReadPublicKey(dir string) (ed25519.PublicKey, error) {
	key, err := readKey(dir)
	if err != nil {
		return nil, err
	}
	return key.Public().(ed25519.PublicKey), nil
}

func readKey(dir string) (ed25519.PrivateKey, error) {
	path := filepath.Join(dir, keyFile)
	seed, err := vmdir.ReadFile(path, 2*ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is not a key; if you delete the file, Blixard writes a new one", path)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}
