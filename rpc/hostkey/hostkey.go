// Package hostkey creates the SSH host keys of VMs, and encrypts them for the replicated state.
package hostkey

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha512"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
)

// Key is the seed of an Ed25519 key.
type Key [ed25519.SeedSize]byte

// Generate returns a random key.
func Generate() (k Key) {
	rand.Read(k[:]) // never fails
	return k
}

const keyType = "ssh-ed25519"

// appendStrings appends strings as in RFC 4251.
func appendStrings(b []byte, list ...[]byte) []byte {
	for _, s := range list {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
	}
	return b
}

func (k Key) publicBlob() []byte {
	return appendStrings(nil, []byte(keyType), ed25519.NewKeyFromSeed(k[:])[ed25519.SeedSize:])
}

// Public returns the public key as in known_hosts.
func (k Key) Public() string {
	return keyType + " " + base64.StdEncoding.EncodeToString(k.publicBlob())
}

// PrivateFile returns the key in the format of OpenSSH's PROTOCOL.key. Unlike x/crypto/ssh, it
// always returns the same bytes.
func (k Key) PrivateFile() []byte {
	checkNumbers := make([]byte, 8)
	private := appendStrings(append(checkNumbers, k.publicBlob()...), ed25519.NewKeyFromSeed(k[:]), nil)
	for pad := byte(1); len(private)%8 != 0; pad++ {
		private = append(private, pad)
	}
	b := appendStrings([]byte("openssh-key-v1\x00"), []byte("none"), []byte("none"), nil)
	b = appendStrings(binary.BigEndian.AppendUint32(b, 1), k.publicBlob(), private)
	return pem.EncodeToMemory(&pem.Block{Type: "OPENSSH PRIVATE KEY", Bytes: b})
}

// AgeRecipient returns the recipient that ssh-to-age prints for the key.
func (k Key) AgeRecipient() string {
	scalar := sha512.Sum512(k[:])
	private, err := ecdh.X25519().NewPrivateKey(scalar[:32])
	if err != nil {
		panic(err) // any 32 bytes are a key
	}
	return encodeBech32("age", private.PublicKey().Bytes())
}

// encodeBech32 returns data as text with a prefix and a checksum, in the format of BIP 173.
func encodeBech32(prefix string, data []byte) string {
	groups := make([]byte, (len(data)*8+4)/5+6) // of five bits; the last six are the checksum
	for bit := range len(data) * 8 {
		groups[bit/5] |= data[bit/8] >> (7 - bit%8) & 1 << (4 - bit%5)
	}
	checked := make([]byte, 2*len(prefix)+1)
	for i, c := range []byte(prefix) {
		checked[i] = c >> 5
		checked[len(prefix)+1+i] = c & 31
	}
	sum := uint32(1)
	for _, group := range append(checked, groups...) {
		top := sum >> 25
		sum = sum&0x1ffffff<<5 ^ uint32(group)
		for i, generator := range []uint32{0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3} {
			sum ^= top >> i & 1 * generator
		}
	}
	for i := range 6 {
		groups[len(groups)-1-i] = byte((sum ^ 1) >> (5 * i) & 31)
	}
	for i, group := range groups {
		groups[i] = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"[group]
	}
	return prefix + "1" + string(groups)
}
