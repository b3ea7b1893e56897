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
	key, der, err := newKey()
	if err != nil {
		return Authority{}, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Blixard CA " + rand.Text()[:8]}, NotBefore: time.Unix(0, 0), NotAfter: now.Add(caLifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return Authority{Certificate: certificate, PrivateKey: der}, err
}

func importAuthority(pem []byte, now time.Time) (Authority, error) {
	pair, err := tls.X509KeyPair(pem, pem)
	if err != nil {
		return Authority{}, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return Authority{}, err
	}
	a := Authority{Certificate: pair.Leaf.Raw, PrivateKey: der}
	// A trial finds dates, usages and name constraints that would lock all users out.
	trial, err := a.issue(Subject{Kind: Server, Name: "trial"}, pair.Leaf.PublicKey, now)
	if err != nil {
		return Authority{}, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	if _, err := trial.Verify(x509.VerifyOptions{Roots: roots, DNSName: ServerName, CurrentTime: now}); err != nil {
		return Authority{}, fmt.Errorf("the CA can't issue a certificate for %s: %w", ServerName, err)
	}
	return a, nil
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
	s := c.Subject
	generation, _ := strconv.ParseUint(s.SerialNumber, 10, 64)
	return Subject{
		Kind: Kind(strings.Join(s.OrganizationalUnit, "")), Name: strings.TrimPrefix(s.CommonName, commonPrefix),
		Cluster: strings.Join(s.Organization, ""), Generation: generation, Address: strings.Join(s.Locality, ""),
	}
}

// commonPrefix keeps clients from taking a common name for a DNS name.
const commonPrefix = "@"

// Issue returns a certificate for a key, followed by the CA's; PEM.
func (a Authority) Issue(s Subject, key crypto.PublicKey, now time.Time) ([]byte, error) {
	c, err := a.issue(s, key, now)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for %s: %w", s.Name, err)
	}
	return append(encodePEM("CERTIFICATE", c.Raw), a.PEM()...), nil
}

func (a Authority) issue(s Subject, key crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	ca, err := x509.ParseCertificate(a.Certificate)
	if err != nil {
		return nil, err
	}
	signer, err := parseKey(a.PrivateKey)
	if err != nil {
		return nil, err
	}
	c := &x509.Certificate{
		Subject: pkix.Name{
			CommonName: commonPrefix + s.Name, OrganizationalUnit: []string{string(s.Kind)},
			Organization: []string{s.Cluster}, SerialNumber: strconv.FormatUint(s.Generation, 10),
		},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(certificateLifetime), BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if s.Kind == Server {
		c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		c.DNSNames = []string{ServerName}
	}
	if s.Kind == Server && len(a.Notices) > 0 {
		value, err := asn1.Marshal(slices.Concat(a.Notices...))
		if err != nil {
			return nil, err
		}
		c.ExtraExtensions = []pkix.Extension{{Id: noticesExtension, Value: value}}
	}
	if host, _, err := net.SplitHostPort(s.Address); s.Kind == Server && err == nil { // a server may have no port
		c.Subject.Locality = []string{s.Address}
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = []net.IP{ip}
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, c, ca, key, signer)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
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
