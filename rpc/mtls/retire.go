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

// FingerprintOf returns the fingerprint of the CA in a result of Issue.
func FingerprintOf(certificates []byte) string {
	leaf, rest := pem.Decode(certificates)
	// Install skips blocks of other types, so such a block could hide another CA.
	if ca, _ := pem.Decode(rest); leaf != nil && ca != nil && leaf.Type == "CERTIFICATE" && ca.Type == leaf.Type {
		return hash(ca.Bytes)
	}
	return ""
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
	ca, errOld := x509.ParseCertificate(a.Certificate)
	successor, errNew := x509.ParseCertificate(next.Certificate)
	signer, errKey := parseKey(a.PrivateKey)
	if err := errors.Join(errOld, errNew, errKey); err != nil {
		return nil, err
	}
	notice, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{Subject: pkix.Name{CommonName: noticeName}}, ca, ca.PublicKey, signer)
	if err != nil {
		return nil, err
	}
	notices := append(slices.Clone(a.Notices), slices.Concat(a.Certificate, notice))
	if bytes.Contains(slices.Concat(notices...), successor.RawSubjectPublicKeyInfo) {
		return nil, errors.New("the cluster has used the key of this CA before, so former servers have it")
	}
	return notices[max(0, len(notices)-maxNotices):], nil
}

// retires reports whether a certificate contains the notice of the CA with a fingerprint.
func retires(c *x509.Certificate, fingerprint string) bool {
	for _, e := range c.Extensions {
		var notices []byte
		if _, err := asn1.Unmarshal(e.Value, &notices); err != nil || !e.Id.Equal(noticesExtension) {
			continue
		}
		list, _ := x509.ParseCertificates(notices)
		for i := 0; i+1 < min(len(list), 2*maxNotices); i += 2 {
			ca := list[i]
			notice := list[i+1]
			if hash(ca.Raw) == fingerprint && notice.Subject.CommonName == noticeName && notice.CheckSignatureFrom(ca) == nil {
				return true
			}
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
	for _, s := range servers {
		go func() { results <- t.ask(ctx, s) }()
	}
	var answers []answer
	own := t.Fingerprint()
	confirmed := 0
	for range servers {
		a := <-results
		if a.ca != "" {
			answers = append(answers, a)
		}
		if a.ca == own {
			confirmed++
			if 2*confirmed > len(servers) {
				break
			}
		}
	}
	return answers
}

func (t *TLS) ask(ctx context.Context, s Contact) answer {
	if s.Key != "" && s.Key == t.Key() {
		return answer{t.Certificate(), t.Fingerprint()}
	}
	conn, err := t.DialKey(ctx, s.Address, s.Key)
	if err != nil {
		return answer{}
	}
	defer conn.Close()
	chain := conn.(*tls.Conn).ConnectionState().PeerCertificates
	if len(chain) != 2 || chain[0].CheckSignatureFrom(chain[1]) != nil {
		return answer{}
	}
	return answer{chain[0], hash(chain[1].Raw)}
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

// Replaced reports whether a server has shown the notice of the client's CA.
func (t *TLS) Replaced() bool {
	t.confirmed.Do(func() {
		if len(t.witnesses) > 1 && !t.replaced.Load() {
			for _, a := range t.survey(t.witnesses) {
				t.noteNotice(a.certificate)
			}
		}
	})
	return t.replaced.Load()
}

// noteNotice ends the trust in the CA if a certificate has its notice, also for later commands.
func (t *TLS) noteNotice(c *x509.Certificate) {
	if retires(c, t.Fingerprint()) && !t.replaced.Swap(true) && t.dir != "" {
		_ = t.writeFile(replacedFile, nil) // otherwise the next command asks again
	}
}

// WithKeys returns credentials with the key of t, for a client that trusts these servers and no CA.
func (t *TLS) WithKeys(servers []Contact) *TLS {
	c := t.WithToken(nil)
	c.VerifyNode = func(_ context.Context, address, key string) error {
		if !slices.ContainsFunc(servers, func(s Contact) bool { return s.Key == key }) {
			return errors.New("the node at " + address + " does not have the key of a server that this context has recorded")
		}
		return nil
	}
	return c
}

// WithCA returns credentials with the key of t, for a client that trusts the CA with a fingerprint.
func (t *TLS) WithCA(fingerprint string) *TLS { return t.WithToken(&Token{CA: fingerprint}) }
