package hostkey

import "bytes"

// SecretLabel returns the label under which the value of a secret is sealed. No VM has such a name.
func SecretLabel(name string) string { return "secret/" + name }

// Seal encrypts a value with the first line of the keyring. Open requires the same label.
func (r *Keyring) Seal(label string, value []byte) ([]byte, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return nil, err
	}
	return ciphers[0].Seal(ciphers[0].id, nil, value, []byte(label)), nil
}

// Open returns a value that was sealed under a label, with any line of the keyring.
func (r *Keyring) Open(label string, sealed []byte) ([]byte, error) {
	ciphers, err := r.loadCiphers()
	if err != nil {
		return nil, err
	}
	for _, c := range ciphers {
		if rest, ok := bytes.CutPrefix(sealed, c.id); ok {
			if value, err := c.Open(nil, nil, rest, []byte(label)); err == nil {
				return value, nil
			}
		}
	}
	return nil, ErrNoSecret
}
