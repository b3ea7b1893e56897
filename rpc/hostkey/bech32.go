package hostkey

import "slices"

// Bech32 (BIP 173) writes a prefix, a separator, and then data and a checksum with one character for each group of five bits.
const (
	bech32Alphabet  = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
	bech32Separator = "1"

	groupBits      = 5
	groupMask      = 1<<groupBits - 1
	checksumGroups = 6
)

// encodeBech32 returns data as text with a prefix and a checksum.
func encodeBech32(prefix string, data []byte) string {
	groups := splitIntoGroups(data)
	groups = append(groups, bech32Checksum(prefix, groups)...)

	text := []byte(prefix + bech32Separator)
	for _, group := range groups {
		text = append(text, bech32Alphabet[group])
	}
	return string(text)
}

// splitIntoGroups divides data into groups of five bits, the highest bit first. Zeros fill the last group.
func splitIntoGroups(data []byte) []byte {
	bits := 8 * len(data)
	groups := make([]byte, (bits+groupBits-1)/groupBits)
	for i := range bits {
		bit := (data[i/8] >> (7 - i%8)) & 1
		groups[i/groupBits] |= bit << (groupBits - 1 - i%groupBits)
	}
	return groups
}

// bech32Checksum is the function bech32_create_checksum of BIP 173.
func bech32Checksum(prefix string, groups []byte) []byte {
	var highBits, lowBits []byte
	for _, c := range []byte(prefix) {
		highBits = append(highBits, c>>groupBits)
		lowBits = append(lowBits, c&groupMask)
	}

	checksum := make([]byte, checksumGroups)
	sum := bech32Polymod(slices.Concat(highBits, []byte{0}, lowBits, groups, checksum)) ^ 1
	for i := range checksum {
		shift := groupBits * (checksumGroups - 1 - i)
		checksum[i] = byte(sum>>shift) & groupMask
	}
	return checksum
}

// bech32Polymod is the function bech32_polymod of BIP 173, which has the constants.
func bech32Polymod(groups []byte) uint32 {
	generators := []uint32{0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3}
	sum := uint32(1)
	for _, group := range groups {
		top := sum >> 25
		sum = ((sum & 0x1ffffff) << groupBits) ^ uint32(group)
		for i, generator := range generators {
			if (top>>i)&1 == 1 {
				sum ^= generator
			}
		}
	}
	return sum
}
