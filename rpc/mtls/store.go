package mtls

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/durable"
)

// The files in the directory of a node's or user's credentials.
const (
	keyFile          = "key.pem"
	certificateFile  = "cert.pem" // also has the CA's certificate, so that both change at once
	endorsementsFile = "endorsements"
	replacedFile     = "ca-replaced" // exists once a client has seen the notice of its CA
)

// Open reads the credentials in a directory, and creates a key if it is missing. The certificate
// is self-signed until Install is called.
func Open(dir string) (*TLS, error) {
	t := &TLS{dir: dir}
	key, err := t.readOrCreate(keyFile, newKeyPEM)
	if err != nil {
		return nil, err
	}
	certificates, err := t.readOrCreate(certificateFile, func() ([]byte, error) { return selfSign(key) })
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(certificates, key)
	if err != nil {
		return nil, fmt.Errorf("read the credentials in %s: %w", dir, err)
	}
	t.pair.Store(&pair)
	t.storedPair.Store(&pair)

	endorsements, err := os.ReadFile(filepath.Join(dir, endorsementsFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	t.endorsements.Store(new(string(endorsements)))

	_, err = os.Stat(filepath.Join(dir, replacedFile))
	t.replaced.Store(err == nil)
	return t, nil
}

// Install stores the result of Authority.Issue, and uses it for new connections.
func (t *TLS) Install(certificates []byte) error {
	key, err := os.ReadFile(filepath.Join(t.dir, keyFile))
	if err != nil {
		return fmt.Errorf("read the key for the new certificate: %w", err)
	}
	pair, err := tls.X509KeyPair(certificates, key)
	if err != nil {
		return fmt.Errorf("check the new certificate: %w", err)
	}

	// The new certificate is used even if the disk is full.
	t.pair.Store(&pair)
	if err := t.writeFile(certificateFile, certificates); err != nil {
		return fmt.Errorf("store the new certificate: %w", err)
	}
	t.storedPair.Store(&pair)

	// The credentials now trust the CA of this certificate, so the notice of an earlier one no longer applies.
	t.replaced.Store(false)
	if err := os.RemoveAll(filepath.Join(t.dir, replacedFile)); err != nil {
		return fmt.Errorf("remove the mark of the replaced CA: %w", err)
	}
	return nil
}

// Certificate returns the present certificate.
func (t *TLS) Certificate() *x509.Certificate { return t.pair.Load().Leaf }

// Key returns the hash of the public key.
func (t *TLS) Key() string { return KeyOf(t.Certificate()) }

// CA returns the certificate of the CA that issued the present certificate, or nil.
func (t *TLS) CA() *x509.Certificate {
	if t == nil || t.pair.Load() == nil {
		return nil
	}

	chain := t.pair.Load().Certificate
	if len(chain) < 2 { // self-signed
		return nil
	}
	ca, _ := x509.ParseCertificate(chain[1]) // nil after an error
	return ca
}

// HasStoredCA reports whether the credentials trust the CA with a fingerprint, and would do so after a restart.
func (t *TLS) HasStoredCA(fingerprint string) bool {
	return t.Fingerprint() == fingerprint && t.pair.Load() == t.storedPair.Load()
}

// NeedsRenewal reports whether the certificate has another subject, is not valid yet, or has
// passed two thirds of its life.
func (t *TLS) NeedsRenewal(want Subject, now time.Time) bool {
	present := t.Certificate()
	if SubjectOf(present) != want {
		return true
	}

	lifetime := present.NotAfter.Sub(present.NotBefore)
	renewAt := present.NotAfter.Add(-lifetime / 3)
	return now.Before(present.NotBefore) || now.After(renewAt)
}

// IssuedToNode reports whether the CA of t has issued a certificate to a node, at any time.
func (t *TLS) IssuedToNode(c *x509.Certificate) bool {
	kind := SubjectOf(c).Kind
	if kind != Server && kind != Host {
		return false
	}
	ca := t.CA()
	return ca != nil && c.CheckSignatureFrom(ca) == nil
}

// newKey returns a new key, and its PKCS #8 encoding.
func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, der, err
}

func newKeyPEM() ([]byte, error) {
	_, der, err := newKey()
	if err != nil {
		return nil, err
	}
	return encodePEM("PRIVATE KEY", der), nil
}

// selfSign returns a certificate that only proves a key, as PEM.
func selfSign(keyPEM []byte) ([]byte, error) {
	block, _ := pem.Decode(keyPEM)
	if block == nil {
		return nil, errors.New(keyFile + " is not a PEM file")
	}
	key, err := parseKey(block.Bytes)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(certificateLifetime)}
	template.Subject.CommonName = "not in a cluster"
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return encodePEM("CERTIFICATE", der), err
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// readOrCreate returns the content of a file in t.dir. A missing file is written with the result of create.
func (t *TLS) readOrCreate(name string, create func() ([]byte, error)) ([]byte, error) {
	content, err := os.ReadFile(filepath.Join(t.dir, name))
	if !errors.Is(err, os.ErrNotExist) {
		return content, err
	}

	content, err = create()
	if err != nil {
		return nil, err
	}
	return content, t.writeFile(name, content)
}

// writeFile replaces a file atomically and durably. Only its owner can read it.
func (t *TLS) writeFile(name string, content []byte) error {
	if err := durable.MkdirAll(t.dir, 0o700); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(t.dir, name), content, 0o600)
}
