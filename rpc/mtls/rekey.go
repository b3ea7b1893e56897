package mtls

import "os"

// Rekey replaces the credentials of Open with a new key, and a self-signed certificate.
func (t *TLS) Rekey() error {
	if err := os.RemoveAll(t.dir); err != nil {
		return err
	}
	fresh, err := Open(t.dir)
	if err != nil {
		return err
	}
	t.pair.Store(fresh.pair.Load())
	t.endorsements.Store(fresh.endorsements.Load())
	return nil
}
