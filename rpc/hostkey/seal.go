package hostkey

import "bytes"

// The labels of the backups' credentials and of the webhook's URL. No VM or secret has such a label.
const (
	BackupLabel  = "setting/backup"
	WebhookLabel = "setting/webhook"
)

// SecretLabel returns the label under which the value of a secret is sealed. No VM has such a name.
func SecretLabel(name string) string { return "secret/" + name }

// Seal encrypts a value with the first line of the keyring. The result begins with the id of that line. Open
// requires the same label, so the bytes of one record can't be decrypted as those of another.
func (r *Keyring) Seal(label string, value []byte) ([]byte, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return nil, err
	}
	first := ciphers[0]
	return first.Seal(first.id, nil, value, []byte(label)), nil // appends to the id; the cipher chooses the nonce
}

// Open returns a value that was sealed under a label, with any line of the keyring. The error is ErrNoSecret if no
// line decrypts the value.
func (r *Keyring) Open(label string, sealed []byte) ([]byte, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return nil, err
	}

	for _, line := range ciphers {
		encrypted, hasID := bytes.CutPrefix(sealed, line.id)
		if !hasID {
			continue
		}
		if value, err := line.Open(nil, nil, encrypted, []byte(label)); err == nil {
			return value, nil
		}
	}
	return nil, ErrNoSecret
}
