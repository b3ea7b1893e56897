package mtls

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"slices"
	"time"
)

// A former server has the key of the old CA, so that CA can't introduce the new one. The old CA can only
// end the trust in itself. So it signs a notice, which each later certificate of a server contains.

// ErrReplaced is the error of a client whose CA was replaced.
var ErrReplaced = errors.New("the cluster's CA was replaced")

const (
	// noticeName can't be the name of a node or a user, which begins with commonPrefix.
	noticeName = "replaced"
	// maxNotices bounds the size of certificates.
	maxNotices = 4
	// surveyTimeout is how long the servers may take to show their certificates.
	surveyTimeout = time.Second
)

// noticesExtension is below the arc that RFC 5612 reserves, which no other program interprets.
var noticesExtension = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 32473, 7946, 1}

// Fingerprint returns the SHA-256 of the CA's certificate.
func (a Authority) Fingerprint() string { return hash(a.Certificate) }

// FingerprintOf returns the fingerprint of the CA in a result of Issue, or "" for any other text.
func FingerprintOf(certificates []byte) string {
	leaf, rest := pem.Decode(certificates)
	ca, _ := pem.Decode(rest)
	if leaf == nil || ca == nil {
		return ""
	}

	// Install skips blocks of other types, so such a block could hide another CA.
	if leaf.Type != "CERTIFICATE" || ca.Type != "CERTIFICATE" {
		return ""
	}
	return hash(ca.Bytes)
}

// Renew is Install for a client that has verified the sender only by its CA. Such a sender can't introduce another CA.
func (t *TLS) Renew(certificates []byte) error {
	if t.replaced.Load() || FingerprintOf(certificates) != t.Fingerprint() {
		return ErrReplaced
	}
	return t.Install(certificates)
}

// Retire returns Authority.Notices for the CA that follows a. A notice is the certificate of a CA, and one that it has signed.
func (a Authority) Retire(next Authority) ([][]byte, error) {
	ca, signer, err := a.parse()
	if err != nil {
		return nil, err
	}
	successor, err := x509.ParseCertificate(next.Certificate)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{Subject: pkix.Name{CommonName: noticeName}}
	statement, err := x509.CreateCertificate(rand.Reader, template, ca, ca.PublicKey, signer)
	if err != nil {
		return nil, err
	}
	notice := slices.Concat(a.Certificate, statement)
	notices := append(slices.Clone(a.Notices), notice)

	// The notices contain the public keys of the earlier CAs.
	if bytes.Contains(slices.Concat(notices...), successor.RawSubjectPublicKeyInfo) {
		return nil, errors.New("the cluster has used the key of this CA before, so former servers have it")
	}

	excess := max(0, len(notices)-maxNotices)
	return notices[excess:], nil
}

// retires reports whether a certificate contains the notice of the CA with a fingerprint.
func retires(c *x509.Certificate, fingerprint string) bool {
	for _, extension := range c.Extensions {
		if extension.Id.Equal(noticesExtension) && hasNotice(extension.Value, fingerprint) {
			return true
		}
	}
	return false
}

// hasNotice reports whether the value of a noticesExtension has a valid notice of the CA with a fingerprint.
func hasNotice(extension []byte, fingerprint string) bool {
	var notices []byte
	if _, err := asn1.Unmarshal(extension, &notices); err != nil {
		return false
	}
	certificates, err := x509.ParseCertificates(notices)
	if err != nil {
		return false
	}

	// Each notice is two certificates. The sender is not verified, so it must not cause any number of checks.
	for i := range min(len(certificates)/2, maxNotices) {
		ca := certificates[2*i]
		statement := certificates[2*i+1]
		// Without the name, the certificate of any node or user would pass as a notice.
		claimsRetirement := hash(ca.Raw) == fingerprint && statement.Subject.CommonName == noticeName
		if claimsRetirement && statement.CheckSignatureFrom(ca) == nil {
			return true
		}
	}
	return false
}

// Fingerprint returns that of the CA that the credentials trust, or "".
func (t *TLS) Fingerprint() string {
	if t.token != nil {
		return t.token.CA
	}
	if ca := t.CA(); ca != nil {
		return hash(ca.Raw)
	}
	return ""
}

// Contact is a server with the hash of its key.
type Contact struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Key     string `json:"key"`
}

// answer is the certificate of a server, and the fingerprint of the CA that has issued it.
type answer struct {
	certificate *x509.Certificate
	ca          string
}

// survey returns the answers of the servers that respond in time. The wait ends early when more than half have the CA of t.
func (t *TLS) survey(servers []Contact) []answer {
	ctx, cancel := context.WithTimeout(context.Background(), surveyTimeout)
	defer cancel()

	results := make(chan answer, len(servers))
	for _, server := range servers {
		go func() { results <- t.ask(ctx, server) }()
	}

	var answers []answer
	own := t.Fingerprint()
	confirmations := 0
	for range servers {
		result := <-results
		if result.ca != "" {
			answers = append(answers, result)
		}
		if result.ca == own {
			confirmations++
		}
		if isMajority(confirmations, len(servers)) {
			break
		}
	}
	return answers
}

// ask returns the certificate that a server shows. The answer is empty if the server does not respond, or has no CA.
func (t *TLS) ask(ctx context.Context, server Contact) answer {
	isSelf := server.Key != "" && server.Key == t.Key()
	if isSelf {
		return answer{t.Certificate(), t.Fingerprint()}
	}

	conn, err := t.DialKey(ctx, server.Address, server.Key)
	if err != nil {
		return answer{}
	}
	defer conn.Close()

	// The certificate of a CA is public, so an evicted server could show the new one after its own.
	chain := conn.(*tls.Conn).ConnectionState().PeerCertificates
	if len(chain) != 2 {
		return answer{}
	}
	leaf := chain[0]
	ca := chain[1]
	if err := leaf.CheckSignatureFrom(ca); err != nil {
		return answer{}
	}
	return answer{leaf, hash(ca.Raw)}
}

// ConfirmWith makes a client ask its servers for the notice of its CA, before its first request. Otherwise
// the client would skip the servers with the new CA, and arrive at the one that was evicted.
func (t *TLS) ConfirmWith(addresses []string) {
	for _, address := range addresses {
		t.witnesses = append(t.witnesses, Contact{Address: address})
	}
}

// Consult asks one server for the notice of the client's CA.
func (t *TLS) Consult(server Contact) {
	ctx, cancel := context.WithTimeout(context.Background(), surveyTimeout)
	defer cancel()
	if a := t.ask(ctx, server); a.ca != "" {
		t.noteNotice(a.certificate)
	}
}

// Replaced reports whether a server has shown the notice of the client's CA. The first call asks the servers of
// ConfirmWith, and may block for a second.
func (t *TLS) Replaced() bool {
	t.confirmed.Do(t.askWitnesses)
	return t.replaced.Load()
}

func (t *TLS) askWitnesses() {
	// A single server shows its certificate anyway when the client connects.
	if len(t.witnesses) <= 1 || t.replaced.Load() {
		return
	}
	for _, a := range t.survey(t.witnesses) {
		t.noteNotice(a.certificate)
	}
}

// noteNotice ends the trust in the CA if a certificate has its notice, also for later commands.
func (t *TLS) noteNotice(c *x509.Certificate) {
	if !retires(c, t.Fingerprint()) {
		return
	}

	wasKnown := t.replaced.Swap(true)
	if !wasKnown && t.dir != "" {
		_ = t.writeFile(replacedFile, nil) // after a failure, the next command asks again
	}
}

// WithKeys returns credentials with the key of t, for a client that trusts these servers and no CA.
func (t *TLS) WithKeys(servers []Contact) *TLS {
	credentials := t.WithToken(nil)
	credentials.VerifyNode = func(_ context.Context, address, key string) error {
		for _, server := range servers {
			if server.Key == key {
				return nil
			}
		}
		return errors.New("the node at " + address + " does not have the key of a server that this context has recorded")
	}
	return credentials
}

// WithCA returns credentials with the key of t, for a client that trusts the CA with a fingerprint.
func (t *TLS) WithCA(fingerprint string) *TLS { return t.WithToken(&Token{CA: fingerprint}) }
