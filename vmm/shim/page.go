package shim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

// Page is the content of a lease page: the holder of the lease, and its deadline.
//
// The layout must never change, because running shims read it across upgrades of the daemon.
// Integers are little-endian.
//
//	offset size
//	     0    8  magic "BLXLEASE"
//	     8    4  version, 1
//	    12    4  zero
//	    16    8  generation of the cluster
//	    24    8  epoch of the host
//	    32   16  boot id, as bytes
//	    48    1  length of the host id, 1 to 63
//	    49   63  host id, padded with zeros
//	   112    8  L, the length of the lease, in ns
//	   120    4  zero
//	   124    4  CRC-32C of bytes 0 to 123
//	   128    8  deadline, CLOCK_BOOTTIME in ns
//	   136    8  the last deadline that had passed before it was extended, or 0
//	   144 3952  zero; a reader ignores them
//
// Only the two deadlines ever change, each by one atomic 8-byte store.
// A deadline of 0 means that no lease was granted, and counts as passed.
type Page struct {
	Host     Host   `json:"host"`
	Lease    uint64 `json:"leaseNs"`
	Deadline uint64 `json:"deadlineNs"`
	// LapsedAt explains why a shim has died without a record, although the lease is valid again.
	LapsedAt uint64 `json:"lapsedAtNs,omitempty"`
}

const (
	PageSize    = 4096
	PageVersion = 1
	DeadlineAt  = 128 // offset of the deadline
	LapseAt     = 136 // offset of Page.LapsedAt
	pageMagic   = "BLXLEASE"
)

// The other offsets in a page; see the table at Page.
const (
	versionAt    = 8
	firstZeroAt  = 12
	generationAt = 16
	epochAt      = 24
	bootAt       = 32
	hostLengthAt = 48
	hostIDAt     = 49
	leaseAt      = 112
	secondZeroAt = 120
	checksumAt   = 124
)

// ErrPage means that the data are not a valid lease page.
var ErrPage = errors.New("bad lease page")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// EncodePage returns the bytes of a page.
func EncodePage(p Page) ([]byte, error) {
	if err := p.Host.validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrPage, err)
	}
	boot, err := parseBoot(p.Host.Boot)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrPage, err)
	}

	b := make([]byte, PageSize)
	le := binary.LittleEndian
	copy(b, pageMagic)
	le.PutUint32(b[versionAt:], PageVersion)
	le.PutUint64(b[generationAt:], p.Host.Generation)
	le.PutUint64(b[epochAt:], p.Host.Epoch)
	copy(b[bootAt:], boot[:])
	b[hostLengthAt] = byte(len(p.Host.ID))
	copy(b[hostIDAt:], p.Host.ID)
	le.PutUint64(b[leaseAt:], p.Lease)
	le.PutUint32(b[checksumAt:], crc32.Checksum(b[:checksumAt], castagnoli))
	le.PutUint64(b[DeadlineAt:], p.Deadline)
	le.PutUint64(b[LapseAt:], p.LapsedAt)
	return b, nil
}

// DecodePage reads a page, and refuses whatever EncodePage cannot have written.
func DecodePage(b []byte) (Page, error) {
	bad := func(why string) (Page, error) { return Page{}, fmt.Errorf("%w: %s", ErrPage, why) }
	le := binary.LittleEndian

	if len(b) != PageSize {
		return bad(fmt.Sprintf("%d bytes, not %d", len(b), PageSize))
	}
	if string(b[:len(pageMagic)]) != pageMagic {
		return bad("wrong magic number")
	}
	if version := le.Uint32(b[versionAt:]); version != PageVersion {
		return bad(fmt.Sprintf("version %d, not %d", version, PageVersion))
	}
	if le.Uint32(b[checksumAt:]) != crc32.Checksum(b[:checksumAt], castagnoli) {
		return bad("checksum")
	}

	idLength := int(b[hostLengthAt])
	paddedID := b[hostIDAt : hostIDAt+maxHostID]
	if idLength > len(paddedID) || !allZero(paddedID[idLength:]) {
		return bad("host id")
	}
	if le.Uint32(b[firstZeroAt:]) != 0 || le.Uint32(b[secondZeroAt:]) != 0 {
		return bad("reserved bytes in use")
	}

	p := Page{
		Host: Host{
			ID:         string(paddedID[:idLength]),
			Generation: le.Uint64(b[generationAt:]),
			Boot:       formatBoot([16]byte(b[bootAt:])),
			Epoch:      le.Uint64(b[epochAt:]),
		},
		Lease:    le.Uint64(b[leaseAt:]),
		Deadline: le.Uint64(b[DeadlineAt:]),
		LapsedAt: le.Uint64(b[LapseAt:]),
	}
	if err := p.Host.validate(); err != nil {
		return bad(err.Error())
	}
	return p, nil
}

func allZero(b []byte) bool { return len(bytes.Trim(b, "\x00")) == 0 }

// PageName is the name of the page's file. A host has one page for each of its
// epochs and lease lengths; two of them never share a name.
func PageName(p Page) string {
	return fmt.Sprintf("g%d-%s-e%d-%dns.lease", p.Host.Generation, p.Host.Boot, p.Host.Epoch, p.Lease)
}
