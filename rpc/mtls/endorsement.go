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

const (
	// maxEndorsements bounds a chain. The oldest admissions are dropped.
	maxEndorsements = 32
	// maxChainBytes bounds the text of a chain, and so the signatures that a stranger can make a node verify.
	maxChainBytes = 512 * maxEndorsements
)

// Signer returns the hash of the signer's key.
func (e Endorsement) Signer() string { return hash(e.PublicKey) }

func (e Endorsement) digest(cluster string, generation uint64, key string) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "blixard endorsement %q %d %d %d %q", cluster, generation, e.Node, e.Since, key))
	return sum[:]
}

// Endorse returns the chain for a new server with a key: this server's signature, followed by its own chain.
// node and since are the id and the ServerSince of the new server.
func (t *TLS) Endorse(cluster string, generation, node, since uint64, key string) (string, error) {
	endorsement := Endorsement{Node: node, Since: since}
	var err error
	endorsement.PublicKey, endorsement.Signature, err = t.sign(endorsement.digest(cluster, generation, key))
	if err != nil {
		return "", fmt.Errorf("sign the admission of node %d: %w", node, err)
	}

	ownChain := VerifyEndorsements(t.Endorsements(), cluster, generation, t.Key())
	chain := append([]Endorsement{endorsement}, ownChain...)
	if len(chain) > maxEndorsements {
		chain = chain[:maxEndorsements]
	}
	text, err := json.Marshal(chain)
	return string(text), err
}

// VerifyEndorsements returns the chain of a key, up to the first invalid signature. The caller must decide whether
// it trusts any of the signers.
func VerifyEndorsements(text, cluster string, generation uint64, key string) []Endorsement {
	if len(text) > maxChainBytes {
		return nil
	}
	var chain []Endorsement
	if err := json.Unmarshal([]byte(text), &chain); err != nil {
		return nil
	}

	// The first link endorses the key, and each further one the signer of the link before it.
	endorsed := key
	for i, link := range chain {
		if !verifySignature(link.PublicKey, link.digest(cluster, generation, endorsed), link.Signature) {
			return chain[:i]
		}
		endorsed = link.Signer()
	}
	return chain
}

// sign signs a SHA-256 digest with the node's own key. publicKey is DER.
func (t *TLS) sign(digest []byte) (publicKey, signature []byte, err error) {
	pair := t.pair.Load()
	signature, err = pair.PrivateKey.(crypto.Signer).Sign(rand.Reader, digest, crypto.SHA256)
	return pair.Leaf.RawSubjectPublicKeyInfo, signature, err
}

func verifySignature(publicKey, digest, signature []byte) bool {
	parsed, _ := x509.ParsePKIXPublicKey(publicKey) // nil after an error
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
	if err := t.writeFile(endorsementsFile, []byte(chain)); err != nil {
		return fmt.Errorf("store the endorsements: %w", err)
	}
	return nil
}
