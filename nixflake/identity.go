package nixflake

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
)

// Identity derives the addresses and ids of a VM from its uid. They are the same on every host and
// in every build.
//
// A uid is "GENERATION-INDEX" of the log entry that created the VM, so it is unique. Each value is a
// permutation of a number that contains the uid, and needs no allocation table. Two VMs have the
// same
//
//	tap        only if their indexes are equal modulo 2^44 (and generations modulo 2^16)
//	MAC        only if their indexes are equal modulo 2^34 (and generations modulo 2^8)
//	vsock cid  only if their indexes are equal modulo 2^28 (and generations modulo 2^4)
//	machine id never: it is a hash
//
// Within a generation, a collision needs 268 million log entries between two existing VMs, so
// collisions are not handled. The permutation is keyed by the cluster id, so two clusters on one
// bridge or machine collide only by chance.
//
// A uid of another form, as in an offline rendering, is hashed.
type Identity struct {
	machine    [32]byte
	key        uint64
	generation uint64
	index      uint64
}

// Identify derives the identity of the VM with a uid in a cluster.
func Identify(cluster, uid string) Identity {
	id := Identity{machine: sha256.Sum256([]byte("blixard machine\x00" + cluster + "\x00" + uid))}
	k := sha256.Sum256([]byte("blixard key\x00" + cluster))
	id.key = binary.BigEndian.Uint64(k[:])
	if g, i, ok := strings.Cut(uid, "-"); ok {
		generation, err1 := strconv.ParseUint(g, 10, 64)
		index, err2 := strconv.ParseUint(i, 10, 64)
		if err1 == nil && err2 == nil {
			id.generation = generation
			id.index = index
			return id
		}
	}
	id.generation, id.index = binary.BigEndian.Uint64(id.machine[16:]), binary.BigEndian.Uint64(id.machine[24:])
	return id
}

// MachineID returns a UUID of version 8 (custom), for the guest's machine-id and SMBIOS.
func (id Identity) MachineID() string {
	b := id.machine
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[0:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// TapID returns the tap name of the n-th network, for n < 16. The name has 15 characters, the limit
// of Linux.
func (id Identity) TapID(n int) string {
	const digits = "abcdefghijklmnopqrstuvwxyz234567"
	v := permuteBits(id.generation<<48|id.index<<20>>16|uint64(n)&15, 64, id.key)
	b := []byte("bx-------------")
	for i := len(b) - 1; i > 1; i-- {
		b[i] = digits[v&31]
		v >>= 5
	}
	return string(b)
}

// MAC returns the address of the n-th network, for n < 16. The address is unicast and locally
// administered, so no real device has it.
func (id Identity) MAC(n int) string {
	v := permuteBits(id.generation&0xff<<38|id.index&(1<<34-1)<<4|uint64(n)&15, 46, id.key)
	return fmt.Sprintf("%02x:%02x:%02x:%02x:%02x:%02x", byte(v>>40)<<2|2, byte(v>>32), byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
}

// VsockCID returns the guest's vsock address.
func (id Identity) VsockCID() uint32 {
	v := id.generation&15<<28 | id.index&(1<<28-1)
	// The values 0 to 2 and 2^32-1 are reserved. Cycle walking skips them, and keeps the mapping
	// one-to-one.
	for {
		v = permuteBits(v, 32, id.key)
		if v > 2 && v < 1<<32-1 {
			return uint32(v)
		}
	}
}

// permuteBits is a keyed bijection on numbers of the given width. Each step is invertible: an odd
// multiplication, an addition and an xorshift.
func permuteBits(v uint64, bits uint, key uint64) uint64 {
	mask := uint64(1)<<bits - 1
	if bits == 64 {
		mask = ^uint64(0)
	}
	for range 3 {
		v = (v*0x9e3779b97f4a7c15 + key) & mask
		v ^= v >> (bits/2 + 1)
		key = key<<13 | key>>51
	}
	return v
}
