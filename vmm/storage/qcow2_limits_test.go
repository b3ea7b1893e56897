package storage

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// qcow2Header is the beginning of an image of version 3.
type qcow2Header struct {
	Magic                                  [4]byte
	Version                                uint32
	_                                      [12]byte
	ClusterBits                            uint32
	Size                                   uint64
	_                                      uint32
	L1Entries                              uint32
	L1At                                   uint64
	_                                      [12]byte
	Snapshots                              uint32
	SnapshotsAt, Features                  uint64
	_                                      [16]byte
	RefcountOrder, Length                  uint32
	FirstExtensionType, FirstExtensionSize uint32
}

func TestQcow2HeadersUnderCaps(t *testing.T) {
	const (
		cpuSeconds   = 30
		clusterBytes = 64 << 10
		l2Coverage   = clusterBytes / 8 * clusterBytes
		diskBytes    = 1 << 40
	)
	for name, c := range map[string]struct {
		change func(*qcow2Header)
		// l2At is the value of each entry of the L1 table. The table at that place maps all its clusters to itself.
		l2At    uint64
		refusal string
	}{
		"an empty disk of 1 TiB":     {change: func(*qcow2Header) {}},
		"4 billion snapshots":        {change: func(h *qcow2Header) { h.Snapshots = 1<<32 - 1; h.SnapshotsAt = clusterBytes }},
		"an extension of 4 GiB":      {change: func(h *qcow2Header) { h.FirstExtensionType = 1; h.FirstExtensionSize = 1<<32 - 1 }},
		"a disk of 8 EiB":            {change: func(h *qcow2Header) { h.Size = 1 << 63 }, refusal: "claims a disk"},
		"a disk beyond its volume":   {change: func(h *qcow2Header) { h.Size = 1 << 54 }, refusal: "the image holds a disk"},
		"an L1 table of 32 GiB":      {change: func(h *qcow2Header) { h.L1Entries = 1<<32 - 1 }, refusal: "impossible size"},
		"an L1 table beyond its end": {change: func(h *qcow2Header) { h.L1Entries = 4 << 20 }, refusal: "L1 table"},
		"clusters of 1 TiB":          {change: func(h *qcow2Header) { h.ClusterBits = 40 }, refusal: "impossible size"},
		"1 TiB from one cluster":     {change: func(*qcow2Header) {}, l2At: 2 * clusterBytes, refusal: "no space"},
	} {
		t.Run(name, func(t *testing.T) {
			testtier.SkipUnlessSlow(t)
			if !testtier.RunsUnderCaps(t, cpuSeconds) {
				return
			}

			header := qcow2Header{
				Magic: [4]byte{'Q', 'F', 'I', 0xfb}, Version: 3, ClusterBits: 16, Size: diskBytes,
				L1Entries: diskBytes / l2Coverage, L1At: clusterBytes, RefcountOrder: 4, Length: 104,
			}
			c.change(&header)
			content := make([]byte, 3*clusterBytes)
			_, err := binary.Encode(content, binary.BigEndian, header)
			mustSucceed(t, err)
			for at := clusterBytes; at < len(content); at += 8 {
				binary.BigEndian.PutUint64(content[at:], c.l2At)
			}

			image := newArchiveFile(t)
			mustSucceed(t, os.WriteFile(image.Name(), content, 0o600))
			checkSpace := func(bytes int64) error {
				if bytes > 1<<30 {
					return fmt.Errorf("no space for %d bytes", bytes)
				}
				return nil
			}
			_, err = unpackImage(t.Context(), image, newArchiveFile(t), diskBytes, checkSpace)
			if (err != nil) != (c.refusal != "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
				t.Errorf("got %v, want %q", err, c.refusal)
			}
		})
	}
}
