package mtls

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

// signedTicket is the JSON in the header of a request.
type signedTicket struct {
	Ticket []byte
	// PublicKey is the signer's; DER.
	PublicKey []byte
	Signature []byte
}

func (s signedTicket) digest(cluster string, generation uint64) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "blixard ticket %q %d %x", cluster, generation, s.Ticket))
	return sum[:]
}

// SignTicket returns an encoded ticket with a signature, as the value of a header. The node's own
// key signs, because each former server has the CA's key.
func (t *TLS) SignTicket(cluster string, generation uint64, ticket []byte) (string, error) {
	signed := signedTicket{Ticket: ticket}
	var err error
	signed.PublicKey, signed.Signature, err = t.sign(signed.digest(cluster, generation))
	if err != nil {
		return "", fmt.Errorf("sign a ticket: %w", err)
	}
	text, err := json.Marshal(signed)
	return string(text), err
}

// VerifyTicket returns the ticket in a result of SignTicket, and the hash of the signer's key. ok reports whether the
// signature is valid for this cluster and generation. The caller must still decide whether it trusts the signer.
func VerifyTicket(text, cluster string, generation uint64) (ticket []byte, signer string, ok bool) {
	var signed signedTicket
	if err := json.Unmarshal([]byte(text), &signed); err != nil {
		return nil, "", false
	}
	if !verifySignature(signed.PublicKey, signed.digest(cluster, generation), signed.Signature) {
		return nil, "", false
	}
	return signed.Ticket, hash(signed.PublicKey), true
}
