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
	clusterHash := sha256.Sum256([]byte("blixard key\x00" + cluster))
	id := Identity{
		machine: sha256.Sum256([]byte("blixard machine\x00" + cluster + "\x00" + uid)),
		key:     binary.BigEndian.Uint64(clusterHash[:]),
	}

	generationText, indexText, _ := strings.Cut(uid, "-")
	generation, generationErr := strconv.ParseUint(generationText, 10, 64)
	index, indexErr := strconv.ParseUint(indexText, 10, 64)
	if generationErr != nil || indexErr != nil {
		// MachineID shows only the first half of the hash.
		generation = binary.BigEndian.Uint64(id.machine[16:])
		index = binary.BigEndian.Uint64(id.machine[24:])
	}

	id.generation = generation
	id.index = index
	return id
}

// MachineID returns a UUID of version 8 (custom), for the guest's machine-id and SMBIOS.
func (id Identity) MachineID() string {
	uuid := id.machine
	uuid[6] = uuid[6]&0x0f | 0x80 // the version
	uuid[8] = uuid[8]&0x3f | 0x80 // the variant of RFC 9562
	return fmt.Sprintf("%x-%x-%x-%x-%x", uuid[0:4], uuid[4:6], uuid[6:8], uuid[8:10], uuid[10:16])
}

// number returns the low bits of the generation, followed by the low bits of the index.
func (id Identity) number(generationBits, indexBits uint) uint64 {
	return lowBits(id.generation, generationBits)<<indexBits | lowBits(id.index, indexBits)
}

// networkNumber returns number, followed by the four bits of n.
func (id Identity) networkNumber(generationBits, indexBits uint, n int) uint64 {
	return id.number(generationBits, indexBits)<<4 | lowBits(uint64(n), 4)
}

// lowBits returns v modulo 2^bits, for bits up to 64.
func lowBits(v uint64, bits uint) uint64 { return v & (uint64(1)<<bits - 1) }

// TapID returns the tap name of the n-th network, for n < 16. The name has 15 characters, the limit
// of Linux.
func (id Identity) TapID(n int) string {
	const (
		generationBits = 16
		indexBits      = 44
		digits         = "abcdefghijklmnopqrstuvwxyz234567"
	)
	value := permuteBits(id.networkNumber(generationBits, indexBits, n), 64, id.key)

	var name [13]byte // 64 bits in base 32
	for i := len(name) - 1; i >= 0; i-- {
		name[i] = digits[value%32]
		value /= 32
	}
	return "bx" + string(name[:])
}

// MAC returns the address of the n-th network, for n < 16. The address is unicast and locally
// administered, so no real device has it.
func (id Identity) MAC(n int) string {
	const (
		generationBits = 8
		indexBits      = 34
		localUnicast   = 0b10 // the two low bits of the first byte, which leave 46 bits
	)
	value := permuteBits(id.networkNumber(generationBits, indexBits, n), 46, id.key)

	first := byte(value>>40)<<2 | localUnicast
	return fmt.Sprintf("%02x:%02x:%02x:%02x:%02x:%02x",
		first, byte(value>>32), byte(value>>24), byte(value>>16), byte(value>>8), byte(value))
}

// VsockCID returns the guest's vsock address.
func (id Identity) VsockCID() uint32 {
	const (
		generationBits = 4
		indexBits      = 28
	)
	value := id.number(generationBits, indexBits)

	// The values 0 to 2 and 2^32-1 are reserved. Cycle walking skips them, and keeps the mapping
	// one-to-one.
	for {
		value = permuteBits(value, 32, id.key)
		if value > 2 && value < 1<<32-1 {
			return uint32(value)
		}
	}
}

// permuteBits is a keyed bijection on numbers of the given width. Each step is invertible: an odd
// multiplication, an addition and an xorshift.
func permuteBits(v uint64, bits uint, key uint64) uint64 {
	const oddMultiplier = 0x9e3779b97f4a7c15
	for range 3 {
		v = lowBits(v*oddMultiplier+key, bits)
		v ^= v >> (bits/2 + 1)
		key = key<<13 | key>>51 // each round has another key
	}
	return v
}
