package mtls

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
)

// TokenPrefix begins each token.
const TokenPrefix = "blx1."

// Token is an invitation or an API token. The state has its role and its expiry.
type Token struct {
	// Addresses are those of the servers when the token was created.
	Addresses []string `json:"a"`
	// CA is the SHA-256 of the CA's certificate. A client sends the secret only to servers of this CA.
	CA     string `json:"c"`
	Secret string `json:"s"`
}

// NewToken returns a token with a random secret of 128 bits.
func NewToken(ca Authority, addresses []string) *Token {
	return &Token{Addresses: addresses, CA: ca.Fingerprint(), Secret: rand.Text()}
}

// ParseToken reads the result of Token.String. Errors do not contain the text.
func ParseToken(text string) (*Token, error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), TokenPrefix)
	if !ok {
		return nil, errors.New("the token does not begin with '" + TokenPrefix + "'")
	}
	t := &Token{}
	b, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(b, t) != nil || t.CA == "" || t.Secret == "" || len(t.Addresses) == 0 {
		return nil, errors.New("the token is incomplete or damaged")
	}
	return t, nil
}

// String returns the token as users copy it.
func (t *Token) String() string {
	b, _ := json.Marshal(t) // only strings
	return TokenPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// Hash returns what the state stores in place of the secret.
func (t *Token) Hash() string { return hash([]byte(t.Secret)) }

// TLS returns the credentials of a client that has only this token.
func (t *Token) TLS() *TLS { return &TLS{token: t} }
