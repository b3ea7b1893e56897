package cloudhv

import (
	"errors"
	"hash/maphash"
	"io"

	"golang.org/x/sys/unix"
)

// pageFilter passes on those pages of a guest that differ from what the target of its migration has.
//
// It compares hashes of 64 bits, which take 2 MiB for each GiB of memory. The seed is random, so that a guest can't
// construct a collision. The target's memory begins as zeros, so unused pages are never sent.
type pageFilter struct {
	seed     maphash.Seed
	zeroHash uint64
	// blocks has the hash of each page XOR zeroHash, by the address divided by blockBytes.
	blocks    map[uint64]*[blockPages]uint64
	maxBlocks int
	buffer    []byte
}

const (
	// blockPages is the number of pages that are read and compared at a time. They fit into the processor's cache.
	blockPages = 64
	blockBytes = blockPages * pageBytes
)

func newPageFilter() *pageFilter {
	// The hypervisor is not trusted, and could send ranges without end. No guest has twice the memory of its host.
	var host unix.Sysinfo_t
	_ = unix.Sysinfo(&host) // fails only for an invalid pointer
	hostBytes := (host.Totalram + host.Totalswap) * uint64(host.Unit)

	seed := maphash.MakeSeed()
	buffer := make([]byte, blockBytes)
	return &pageFilter{
		seed:      seed,
		zeroHash:  maphash.Bytes(seed, buffer[:pageBytes]),
		blocks:    map[uint64]*[blockPages]uint64{},
		maxBlocks: int(2 * hostBytes / blockBytes),
		buffer:    buffer,
	}
}

// copyChanged reads the content of ranges, and writes the changed pages as requests. It calls onBlock with the number
// of bytes that it has just read, and of those that it has written.
func (f *pageFilter) copyChanged(to io.Writer, from io.Reader, ranges []memoryRange, onBlock func(read, written uint64)) error {
	for _, r := range ranges {
		end := r.Address + r.Length
		for address := r.Address; address < end; {
			length := min(end-address, blockBytes-address%blockBytes)
			written, err := f.copyBlock(to, from, memoryRange{address, length})
			if err != nil {
				return err
			}
			onBlock(length, written)
			address += length
		}
	}
	return nil
}

// copyBlock is copyChanged for a range within one block.
func (f *pageFilter) copyBlock(to io.Writer, from io.Reader, r memoryRange) (written uint64, _ error) {
	content := f.buffer[:r.Length]
	if _, err := io.ReadFull(from, content); err != nil {
		return 0, err
	}
	changed, err := f.findChanged(r.Address, content)
	if err != nil || len(changed) == 0 {
		return 0, err
	}

	if err := memoryRequest(changed).writeTo(to); err != nil {
		return 0, err
	}
	for _, part := range changed {
		if _, err := to.Write(content[part.Address-r.Address:][:part.Length]); err != nil {
			return 0, err
		}
		written += part.Length
	}
	return written, nil
}

// findChanged returns the ranges of content whose hashes have changed, and stores the new hashes.
func (f *pageFilter) findChanged(start uint64, content []byte) (changed []memoryRange, _ error) {
	hashes := f.blocks[start/blockBytes]
	if hashes == nil {
		if len(f.blocks) >= f.maxBlocks {
			return nil, errors.New("the guest has more memory than its host")
		}
		hashes = new([blockPages]uint64)
		f.blocks[start/blockBytes] = hashes
	}

	for offset := 0; offset < len(content); offset += pageBytes {
		address := start + uint64(offset)
		hash := maphash.Bytes(f.seed, content[offset:][:pageBytes]) ^ f.zeroHash
		known := &hashes[address%blockBytes/pageBytes]
		if hash == *known {
			continue
		}
		*known = hash

		if last := len(changed) - 1; last >= 0 && changed[last].Address+changed[last].Length == address {
			changed[last].Length += pageBytes
		} else {
			changed = append(changed, memoryRange{address, pageBytes})
		}
	}
	return changed, nil
}
