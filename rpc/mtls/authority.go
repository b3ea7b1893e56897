package mtls

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	day                 = 24 * time.Hour
	caLifetime          = 20 * 365 * day
	certificateLifetime = 90 * day
	// backdate lets a machine whose clock is behind accept a new certificate.
	backdate = day
)

// Authority is a CA: its certificate and its PKCS #8 key, both DER.
type Authority struct {
	Certificate, PrivateKey []byte
	// Notices are those of the CAs before this one: see Retire.
	Notices [][]byte
}

// NewAuthority reads the certificate and the key of a CA from PEM. Without PEM, it creates a CA.
func NewAuthority(pem string, now time.Time) (Authority, error) {
	if pem != "" {
		return importAuthority([]byte(pem), now)
	}

	key, keyDER, err := newKey()
	if err != nil {
		return Authority{}, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Blixard CA " + rand.Text()[:8]},
		NotBefore:             time.Unix(0, 0),
		NotAfter:              now.Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return Authority{Certificate: certificate, PrivateKey: keyDER}, err
}

func importAuthority(pem []byte, now time.Time) (Authority, error) {
	pair, err := tls.X509KeyPair(pem, pem)
	if err != nil {
		return Authority{}, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return Authority{}, err
	}
	authority := Authority{Certificate: pair.Leaf.Raw, PrivateKey: keyDER}

	// A trial finds dates, usages and name constraints that would lock all users out.
	trial, err := authority.issue(Subject{Kind: Server, Name: "trial"}, pair.Leaf.PublicKey, now)
	if err != nil {
		return Authority{}, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	if _, err := trial.Verify(x509.VerifyOptions{Roots: roots, DNSName: ServerName, CurrentTime: now}); err != nil {
		return Authority{}, fmt.Errorf("the CA can't issue a certificate for %s: %w", ServerName, err)
	}
	return authority, nil
}

// PEM returns the CA's certificate.
func (a Authority) PEM() []byte { return encodePEM("CERTIFICATE", a.Certificate) }

// Kind is the kind of a certificate's owner.
type Kind string

// The kinds of owners.
const (
	Server Kind = "server"
	Host   Kind = "host"
	User   Kind = "user"
)

// Subject is what a certificate states about its owner.
type Subject struct {
	Kind       Kind
	Name       string
	Cluster    string
	Generation uint64
	// Address is the HOST:PORT of a server. Other certificates are valid for no address.
	Address string
}

// SubjectOf returns what a certificate states, without verifying it.
func SubjectOf(c *x509.Certificate) Subject {
	name := c.Subject
	generation, _ := strconv.ParseUint(name.SerialNumber, 10, 64) // 0 in a self-signed certificate
	return Subject{
		Kind:       Kind(strings.Join(name.OrganizationalUnit, "")),
		Name:       strings.TrimPrefix(name.CommonName, commonPrefix),
		Cluster:    strings.Join(name.Organization, ""),
		Generation: generation,
		Address:    strings.Join(name.Locality, ""),
	}
}

// commonPrefix keeps clients from taking a common name for a DNS name.
const commonPrefix = "@"

// Issue returns a certificate for a key, followed by the CA's, as PEM. The certificate is valid from a day before now
// until 90 days after now.
func (a Authority) Issue(s Subject, key crypto.PublicKey, now time.Time) ([]byte, error) {
	c, err := a.issue(s, key, now)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for %s: %w", s.Name, err)
	}
	return append(encodePEM("CERTIFICATE", c.Raw), a.PEM()...), nil
}

func (a Authority) issue(s Subject, key crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	ca, signer, err := a.parse()
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		Subject: pkix.Name{
			CommonName:         commonPrefix + s.Name,
			OrganizationalUnit: []string{string(s.Kind)},
			Organization:       []string{s.Cluster},
			SerialNumber:       strconv.FormatUint(s.Generation, 10),
		},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(certificateLifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	// Clients send their tokens to any node with such a certificate, so a host or a user must not get one.
	if s.Kind == Server {
		if err := a.addServerFields(template, s.Address); err != nil {
			return nil, err
		}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, ca, key, signer)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// addServerFields makes a certificate valid for a TLS server at an address, and adds the notices of earlier CAs.
func (a Authority) addServerFields(template *x509.Certificate, address string) error {
	template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	template.DNSNames = []string{ServerName}

	if len(a.Notices) > 0 {
		notices, err := asn1.Marshal(slices.Concat(a.Notices...))
		if err != nil {
			return err
		}
		template.ExtraExtensions = []pkix.Extension{{Id: noticesExtension, Value: notices}}
	}

	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil // a server may have no port yet, and so no address
	}
	template.Subject.Locality = []string{address}
	if ip := net.ParseIP(host); ip != nil {
		template.IPAddresses = []net.IP{ip}
	} else {
		template.DNSNames = append(template.DNSNames, host)
	}
	return nil
}

// parse returns the certificate and the key of the CA.
func (a Authority) parse() (*x509.Certificate, crypto.Signer, error) {
	ca, err := x509.ParseCertificate(a.Certificate)
	if err != nil {
		return nil, nil, err
	}
	signer, err := parseKey(a.PrivateKey)
	if err != nil {
		return nil, nil, err
	}
	return ca, signer, nil
}

func parseKey(der []byte) (crypto.Signer, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, errors.New("the key can't sign")
	}
	return signer, nil
}

// KeyOf returns the hash of a certificate's public key, by which the state identifies its owner.
func KeyOf(c *x509.Certificate) string { return hash(c.RawSubjectPublicKeyInfo) }

func hash(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}
