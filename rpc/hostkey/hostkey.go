// Package hostkey creates the SSH host keys of VMs, and encrypts them for the replicated state.
//
// The log and its backups contain only encrypted values. The secrets that decrypt them are in a Keyring, which
// is a file on each server. The same keyring encrypts the secrets of users, the credentials of the backups and
// the URL of the webhook (seal.go).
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

// appendStrings appends strings as in RFC 4251: each has its length in four bytes before it.
func appendStrings(b []byte, list ...[]byte) []byte {
	for _, s := range list {
		b = binary.BigEndian.AppendUint32(b, uint32(len(s)))
		b = append(b, s...)
	}
	return b
}

// publicBlob returns the public key in the wire format of SSH.
func (k Key) publicBlob() []byte {
	public := ed25519.NewKeyFromSeed(k[:]).Public().(ed25519.PublicKey)
	return appendStrings(nil, []byte(keyType), public)
}

// Public returns the public key as in known_hosts.
func (k Key) Public() string {
	return keyType + " " + base64.StdEncoding.EncodeToString(k.publicBlob())
}

// PrivateFile returns the key in the format of OpenSSH's PROTOCOL.key. Unlike x/crypto/ssh, it
// always returns the same bytes.
func (k Key) PrivateFile() []byte {
	const (
		magic      = "openssh-key-v1\x00"
		cipherName = "none"
		kdfName    = "none"
		keyCount   = 1
		blockSize  = 8
	)
	var comment, kdfOptions []byte

	// The private section begins with two equal numbers of four bytes. Other programs choose them at random.
	private := make([]byte, 8)
	private = append(private, k.publicBlob()...)
	private = appendStrings(private, ed25519.NewKeyFromSeed(k[:]), comment)
	for pad := byte(1); len(private)%blockSize != 0; pad++ {
		private = append(private, pad)
	}

	file := appendStrings([]byte(magic), []byte(cipherName), []byte(kdfName), kdfOptions)
	file = binary.BigEndian.AppendUint32(file, keyCount)
	file = appendStrings(file, k.publicBlob(), private)
	return pem.EncodeToMemory(&pem.Block{Type: "OPENSSH PRIVATE KEY", Bytes: file})
}

// AgeRecipient returns the recipient that ssh-to-age prints for the key.
func (k Key) AgeRecipient() string {
	// The scalar of an Ed25519 key is the first half of the hash of its seed (RFC 8032, section 5.1.5).
	hash := sha512.Sum512(k[:])
	private, err := ecdh.X25519().NewPrivateKey(hash[:sha512.Size/2])
	if err != nil {
		panic(err) // any 32 bytes are a key
	}
	return encodeBech32("age", private.PublicKey().Bytes())
}
