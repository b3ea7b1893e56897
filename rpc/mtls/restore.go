package mtls

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"slices"
	"strconv"
)

// proofName can't be the name of a node or a user, which begins with commonPrefix.
const proofName = "restored"

// ProveRestore returns the CA's statement that a restore has begun a generation of a cluster.
//
// The statement stays true, so it has no expiry, and anyone may pass it on. The CA of the backup signs it once,
// because the old machines don't have a CA that replaces this one later.
func (a Authority) ProveRestore(cluster string, generation uint64) ([]byte, error) {
	ca, signer, err := a.parse()
	if err != nil {
		return nil, err
	}

	subject := pkix.Name{
		CommonName:   proofName,
		Organization: []string{cluster},
		SerialNumber: strconv.FormatUint(generation, 10),
	}
	return x509.CreateCertificate(rand.Reader, &x509.Certificate{Subject: subject}, ca, ca.PublicKey, signer)
}

// IsSuperseded reports whether proof is the statement of this node's CA that its cluster has a newer generation.
func (t *TLS) IsSuperseded(proof []byte, cluster string, generation uint64) bool {
	// The CA has also signed the certificates of nodes and users, which state a generation too.
	statement, err := x509.ParseCertificate(proof)
	if err != nil || statement.Subject.CommonName != proofName {
		return false
	}

	// Anyone can repeat an old proof, so it must not stop the generation that it has begun.
	subject := SubjectOf(statement)
	if subject.Cluster != cluster || subject.Generation <= generation {
		return false
	}

	ca := t.CA()
	return ca != nil && statement.CheckSignatureFrom(ca) == nil
}

// HasMissedNewCA reports whether one of a node's stored servers shows that their generation has replaced the node's CA.
// The call may block for a second.
//
// A server of a later generation does not count, because a restored cluster may replace the CA that has signed its proof.
func (t *TLS) HasMissedNewCA(stored []Contact, generation uint64) bool {
	own := t.Fingerprint()
	return slices.ContainsFunc(t.survey(stored), func(a answer) bool {
		return SubjectOf(a.certificate).Generation == generation && retires(a.certificate, own)
	})
}
