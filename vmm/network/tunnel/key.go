package tunnel

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/blixard/blixard/vmm/durable"
)

// LoadKey returns the private key in a file, which has the format of 'wg genkey'. A missing file is created.
func LoadKey(path string) ([32]byte, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return createKey(path)
	}
	if err != nil {
		return [32]byte{}, fmt.Errorf("read the WireGuard key: %w", err)
	}

	key, err := wgtypes.ParseKey(strings.TrimSpace(string(text)))
	if err != nil {
		return key, fmt.Errorf("%s is not a WireGuard key: delete the file to get a new key", path)
	}
	return key, nil
}

func createKey(path string) ([32]byte, error) {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, fmt.Errorf("create the WireGuard key: %w", err)
	}
	if err := durable.WriteFile(path, []byte(key.String()+"\n"), 0o600); err != nil {
		return key, fmt.Errorf("store the WireGuard key: %w", err)
	}
	return key, nil
}

// PublicKey returns the public key of a private one.
func PublicKey(private [32]byte) []byte {
	public := wgtypes.Key(private).PublicKey()
	return public[:]
}
