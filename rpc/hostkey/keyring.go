package hostkey

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/blixard/blixard/vmm/durable"
)

// KeyringFile is the name of a server's keyring in its data directory.
const KeyringFile = "secrets.key"

const (
	secretBytes = 32 // AES-256
	idBytes     = 8
)

// ErrNoSecret reports that the keyring lacks the secret for a key.
var ErrNoSecret = errors.New("the file " + KeyringFile + " does not have the secret that the key is encrypted with")

// Keyring is a file with AES-256 secrets, each a line of hexadecimal digits. The file has one secret, unless a
// cluster was restored without the file. Servers merge their files in any order, and the state decides which
// secret comes first, and which ones are deleted.
type Keyring struct {
	path string
	mu   sync.Mutex

	hasFailedWrite bool // guarded by mu: the file may not be durable
}

// NewKeyring returns the keyring in a directory. The file is read at each use.
func NewKeyring(dir string) *Keyring { return &Keyring{path: filepath.Join(dir, KeyringFile)} }

func newCipher(secret string) (cipher.AEAD, error) {
	key, err := hex.DecodeString(secret)
	if err != nil || len(key) != secretBytes {
		return nil, errors.New("a secret must be 64 hexadecimal digits")
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Secrets returns the lines of the file. A missing file has none.
func (r *Keyring) Secrets() ([]string, error) {
	content, err := os.ReadFile(r.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the keyring: %w", err)
	}
	return strings.Fields(string(content)), nil
}

// EnsureSecret creates a secret if the keyring has none.
func (r *Keyring) EnsureSecret() error {
	secrets, err := r.Secrets()
	if err != nil {
		return err
	}
	if len(secrets) > 0 {
		return nil
	}
	_, err = r.CreateSecret()
	return err
}

// CreateSecret adds a random secret, and returns its id.
func (r *Keyring) CreateSecret() ([]byte, error) {
	random := Generate()
	secret := hex.EncodeToString(random[:])
	return idOf(secret), r.AddSecrets([]string{secret})
}

// idOf returns the id of a secret. Each value that the secret has encrypted begins with that id.
func idOf(secret string) []byte {
	sum := sha256.Sum256([]byte("blixard-secret-id " + strings.ToLower(secret)))
	return sum[:idBytes]
}

// HasID reports whether a list has an id.
func HasID(list [][]byte, id []byte) bool {
	return slices.ContainsFunc(list, func(b []byte) bool { return bytes.Equal(b, id) })
}

// IDs returns the ids of the lines of the file.
func (r *Keyring) IDs() (ids [][]byte, err error) {
	secrets, err := r.Secrets()
	if err != nil {
		return nil, err
	}
	for _, secret := range secrets {
		ids = append(ids, idOf(secret))
	}
	return ids, nil
}

// Arrange moves the secret with the id present to the first line, and the retired ones to the end. A retired secret
// that is also in unused is deleted. All other secrets stay, because the state might not name a new one yet.
func (r *Keyring) Arrange(present []byte, retired, unused [][]byte) error {
	return r.edit(func(all []string) []string {
		var first, middle, last []string
		for _, secret := range all {
			ref := idOf(secret)
			switch {
			case bytes.Equal(ref, present):
				first = append(first, secret)
			case !HasID(retired, ref):
				middle = append(middle, secret)
			case !HasID(unused, ref):
				last = append(last, secret)
			}
		}
		return slices.Concat(first, middle, last)
	})
}

// AddSecrets appends the secrets that the file lacks, durably. If any secret is not valid, none is stored.
func (r *Keyring) AddSecrets(secrets []string) error {
	for _, secret := range secrets {
		if _, err := newCipher(secret); err != nil {
			return err
		}
	}

	return r.edit(func(all []string) []string {
		for _, secret := range secrets {
			if !slices.Contains(all, secret) {
				all = append(all, secret)
			}
		}
		return all
	})
}

// edit replaces the lines of the file with the result of change, atomically and durably.
func (r *Keyring) edit(change func([]string) []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	before, err := r.Secrets()
	if err != nil {
		return err
	}

	after := change(slices.Clone(before))
	switch {
	case !slices.Equal(before, after):
		err = durable.WriteFile(r.path, []byte(strings.Join(after, "\n")+"\n"), 0o600)
	case r.hasFailedWrite: // if only its last sync has failed, the file has the new lines, and a power cut can take them back
		err = durable.SyncDir(filepath.Dir(r.path))
	}
	r.hasFailedWrite = err != nil
	if err != nil {
		return fmt.Errorf("store the keyring: %w", err)
	}
	return nil
}

// lineCipher is the cipher of one line of the file.
type lineCipher struct {
	cipher.AEAD
	id []byte
}

// loadCiphers returns the ciphers in the order of the file. For an empty keyring, the error is ErrNoSecret.
func (r *Keyring) loadCiphers() ([]lineCipher, error) {
	secrets, err := r.Secrets()
	if err != nil {
		return nil, err
	}
	if len(secrets) == 0 {
		return nil, ErrNoSecret
	}

	var ciphers []lineCipher
	for i, secret := range secrets {
		aead, err := newCipher(secret)
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", r.path, i+1, err)
		}
		ciphers = append(ciphers, lineCipher{aead, idOf(secret)})
	}
	return ciphers, nil
}

// Encrypt encrypts the key of a VM with the first secret.
func (r *Keyring) Encrypt(vm string, k Key) ([]byte, error) { return r.Seal(vm, k[:]) }

// Decrypt returns a key that was encrypted for this VM with any of the secrets, or else ErrNoSecret.
func (r *Keyring) Decrypt(vm string, encrypted []byte) (Key, error) {
	seed, err := r.Open(vm, encrypted)
	if err != nil {
		return Key{}, err
	}
	if len(seed) != len(Key{}) {
		return Key{}, ErrNoSecret
	}
	return Key(seed), nil
}
