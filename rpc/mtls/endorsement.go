package mtls

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"
)

// Endorsement is a server's signature, with its own key, under the admission of another server.
// core.Endorsement describes the purpose.
type Endorsement struct {
	Node, Since uint64
	// PublicKey is the signer's; DER.
	PublicKey, Signature []byte
}

// maxEndorsements bounds a chain. The oldest admissions are dropped.
const maxEndorsements = 32

// Signer returns the hash of the signer's key.
func (e Endorsement) Signer() string { return hash(e.PublicKey) }

func (e Endorsement) digest(cluster string, generation uint64, key string) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "blixard endorsement %q %d %d %d %q", cluster, generation, e.Node, e.Since, key))
	return sum[:]
}

// Endorse returns the chain for a new server: this server's signature, followed by its own chain.
func (t *TLS) Endorse(cluster string, generation, node, since uint64, key string) (string, error) {
	pair := t.pair.Load()
	e := Endorsement{Node: node, Since: since, PublicKey: pair.Leaf.RawSubjectPublicKeyInfo}
	var err error
	e.Signature, err = pair.PrivateKey.(crypto.Signer).Sign(rand.Reader, e.digest(cluster, generation, key), crypto.SHA256)
	if err != nil {
		return "", err
	}
	chain := append([]Endorsement{e}, VerifyEndorsements(t.Endorsements(), cluster, generation, t.Key())...)
	b, err := json.Marshal(chain[:min(len(chain), maxEndorsements)])
	return string(b), err
}

// VerifyEndorsements returns the chain of a key, up to the first invalid signature.
func VerifyEndorsements(text, cluster string, generation uint64, key string) []Endorsement {
	var chain []Endorsement
	if len(text) > 512*maxEndorsements || json.Unmarshal([]byte(text), &chain) != nil {
		return nil
	}
	for i, e := range chain {
		if !verifySignature(e.PublicKey, e.digest(cluster, generation, key), e.Signature) {
			return chain[:i]
		}
		key = e.Signer()
	}
	return chain
}

func verifySignature(publicKey, digest, signature []byte) bool {
	parsed, _ := x509.ParsePKIXPublicKey(publicKey)
	signer, ok := parsed.(*ecdsa.PublicKey)
	return ok && ecdsa.VerifyASN1(signer, digest, signature)
}

// Endorsements returns this node's chain.
func (t *TLS) Endorsements() string {
	if t == nil || t.endorsements.Load() == nil {
		return ""
	}
	return *t.endorsements.Load()
}

// SetEndorsements stores this node's chain.
func (t *TLS) SetEndorsements(chain string) error {
	t.endorsements.Store(&chain)
	return t.writeFile(endorsementsFile, []byte(chain))
}
