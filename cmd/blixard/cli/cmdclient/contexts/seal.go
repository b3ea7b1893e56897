package contexts

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"

	"github.com/blixard/blixard/vmm/durable"
)

const sealKeyFile = ".seal-key"

// SealKey returns a secret of this user on this machine, which no cluster gets. The first call creates it.
func (s Store) SealKey() ([]byte, error) {
	path := s.Path(sealKeyFile)
	if key, err := os.ReadFile(path); !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}

	key := rand.Text()
	candidate := path + "-" + rand.Text()
	if err := durable.MkdirAll(s.Path(), 0o700); err != nil {
		return nil, err
	}
	if err := durable.WriteFile(candidate, []byte(key), 0o600); err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(candidate) }() // a leftover is never read

	// A link replaces nothing, so commands that run at the same time get the same key.
	if err := os.Link(candidate, path); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return os.ReadFile(path)
}
