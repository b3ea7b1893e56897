package mtls

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

type signedTicket struct {
	// PublicKey is the signer's; DER.
	Ticket, PublicKey, Signature []byte
}

func (s signedTicket) digest(cluster string, generation uint64) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "blixard ticket %q %d %x", cluster, generation, s.Ticket))
	return sum[:]
}

// SignTicket returns an encoded ticket with a signature, as the value of a header. The node's own
// key signs, because each former server has the CA's key.
func (t *TLS) SignTicket(cluster string, generation uint64, ticket []byte) (string, error) {
	pair := t.pair.Load()
	s := signedTicket{Ticket: ticket, PublicKey: pair.Leaf.RawSubjectPublicKeyInfo}
	var err error
	s.Signature, err = pair.PrivateKey.(crypto.Signer).Sign(rand.Reader, s.digest(cluster, generation), crypto.SHA256)
	if err != nil {
		return "", err
	}
	b, err := json.Marshal(s)
	return string(b), err
}

// VerifyTicket returns the ticket in a result of SignTicket, and the hash of the signer's key.
func VerifyTicket(text, cluster string, generation uint64) (ticket []byte, signer string, ok bool) {
	var s signedTicket
	if json.Unmarshal([]byte(text), &s) != nil || !verifySignature(s.PublicKey, s.digest(cluster, generation), s.Signature) {
		return nil, "", false
	}
	return s.Ticket, hash(s.PublicKey), true
}
