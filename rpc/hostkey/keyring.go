package hostkey

import (
	"crypto/aes"
	"crypto/cipher"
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
// cluster was restored without the file. Secrets are only added, so servers can merge their files in any order.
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
	secret := Generate()
	return r.AddSecrets([]string{hex.EncodeToString(secret[:])})
}

// AddSecrets stores secrets durably.
func (r *Keyring) AddSecrets(secrets []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	all, err := r.Secrets()
	if err != nil {
		return err
	}
	before := len(all)
	for _, secret := range secrets {
		if _, err := newCipher(secret); err != nil {
			return err
		}
		if !slices.Contains(all, secret) {
			all = append(all, secret)
		}
	}
	if len(all) == before {
		return nil
	}
	return durable.WriteFile(r.path, []byte(strings.Join(all, "\n")+"\n"), 0o600)
}

func (r *Keyring) loadCiphers() (list []cipher.AEAD, err error) {
	secrets, err := r.Secrets()
	for i, secret := range secrets {
		c, err := newCipher(secret)
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", r.path, i+1, err)
		}
		list = append(list, c)
	}
	if err == nil && len(list) == 0 {
		err = ErrNoSecret
	}
	return list, err
}

// Encrypt encrypts the key of a VM with the first secret.
func (r *Keyring) Encrypt(vm string, k Key) ([]byte, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return nil, err
	}
	return ciphers[0].Seal(nil, nil, k[:], []byte(vm)), nil
}

// Decrypt returns a key that was encrypted for this VM with any of the secrets.
func (r *Keyring) Decrypt(vm string, encrypted []byte) (Key, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return Key{}, err
	}
	for _, c := range ciphers {
		if seed, err := c.Open(nil, nil, encrypted, []byte(vm)); err == nil && len(seed) == len(Key{}) {
			return Key(seed), nil
		}
	}
	return Key{}, ErrNoSecret
}
