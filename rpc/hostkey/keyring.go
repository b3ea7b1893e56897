package hostkey

import (
	"bytes"
	"cmp"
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

// ErrNoSecret reports that the keyring lacks the secret for a key.
var ErrNoSecret = errors.New("the file " + KeyringFile + " does not have the secret that the key is encrypted with")

// Keyring is a file with AES-256 secrets, each a line of hexadecimal digits. The file has one secret, unless a
// cluster was restored without the file. Servers merge their files in any order, and the state decides which
// secret comes first, and which ones are deleted.
type Keyring struct {
	path string
	mu   sync.Mutex
}

// NewKeyring returns the keyring in a directory. The file is read at each use.
func NewKeyring(dir string) *Keyring { return &Keyring{path: filepath.Join(dir, KeyringFile)} }

func newCipher(secret string) (cipher.AEAD, error) {
	b, err := hex.DecodeString(secret)
	if err != nil || len(b) != 32 {
		return nil, errors.New("a secret must be 64 hexadecimal digits")
	}
	block, err := aes.NewCipher(b)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Secrets returns the lines of the file.
func (r *Keyring) Secrets() ([]string, error) {
	b, err := os.ReadFile(r.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.Fields(string(b)), err
}

// EnsureSecret creates a secret if the keyring has none.
func (r *Keyring) EnsureSecret() error {
	if secrets, err := r.Secrets(); err != nil || len(secrets) > 0 {
		return err
	}
	_, err := r.CreateSecret()
	return err
}

// CreateSecret adds a random secret, and returns its id.
func (r *Keyring) CreateSecret() ([]byte, error) {
	random := Generate()
	secret := hex.EncodeToString(random[:])
	return idOf(secret), r.AddSecrets([]string{secret})
}

// idOf returns the id of a secret, with which each value begins that the secret has encrypted.
func idOf(secret string) []byte {
	sum := sha256.Sum256([]byte("blixard-secret-id " + strings.ToLower(secret)))
	return sum[:8]
}

// HasID reports whether a list has an id.
func HasID(list [][]byte, id []byte) bool {
	return slices.ContainsFunc(list, func(b []byte) bool { return bytes.Equal(b, id) })
}

// IDs returns the ids of the lines of the file.
func (r *Keyring) IDs() (ids [][]byte, err error) {
	secrets, err := r.Secrets()
	for _, secret := range secrets {
		ids = append(ids, idOf(secret))
	}
	return ids, err
}

// Arrange moves the secret with the id present to the first line, moves the retired ones to the end, and deletes the unused ones.
func (r *Keyring) Arrange(present []byte, retired, unused [][]byte) error {
	rank := func(secret string) int {
		switch id := idOf(secret); {
		case bytes.Equal(id, present):
			return 0
		case HasID(retired, id):
			return 2
		}
		return 1
	}
	return r.edit(func(all []string) []string {
		slices.SortStableFunc(all, func(a, b string) int { return rank(a) - rank(b) })
		return slices.DeleteFunc(all, func(secret string) bool { return rank(secret) == 2 && HasID(unused, idOf(secret)) })
	})
}

// AddSecrets stores secrets durably.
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

func (r *Keyring) edit(change func([]string) []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	before, err := r.Secrets()
	if err != nil {
		return err
	}
	after := change(slices.Clone(before))
	if slices.Equal(before, after) {
		return nil
	}
	return durable.WriteFile(r.path, []byte(strings.Join(after, "\n")+"\n"), 0o600)
}

// lineCipher is the cipher of one line of the file.
type lineCipher struct {
	cipher.AEAD
	id []byte
}

func (r *Keyring) loadCiphers() (list []lineCipher, err error) {
	secrets, err := r.Secrets()
	for i, secret := range secrets {
		c, err := newCipher(secret)
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", r.path, i+1, err)
		}
		list = append(list, lineCipher{c, idOf(secret)})
	}
	if err == nil && len(list) == 0 {
		err = ErrNoSecret
	}
	return list, err
}

// Encrypt encrypts the key of a VM with the first secret.
func (r *Keyring) Encrypt(vm string, k Key) ([]byte, error) { return r.Seal(vm, k[:]) }

// Decrypt returns a key that was encrypted for this VM with any of the secrets.
func (r *Keyring) Decrypt(vm string, encrypted []byte) (Key, error) {
	seed, err := r.Open(vm, encrypted)
	if err != nil || len(seed) != len(Key{}) {
		return Key{}, cmp.Or(err, ErrNoSecret)
	}
	return Key(seed), nil
}
