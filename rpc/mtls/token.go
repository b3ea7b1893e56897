package mtls

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"regexp"
	"strings"
)

// TokenPrefix begins each token. Versions that can't share a cluster have different prefixes, so that neither
// accepts an invitation of the other.
const TokenPrefix = "blx4."

// anyTokenPrefix matches the prefixes of all versions.
var anyTokenPrefix = regexp.MustCompile(`blx\d\.`)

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

	content, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		return nil, errDamagedToken
	}
	token := &Token{}
	if err := json.Unmarshal(content, token); err != nil {
		return nil, errDamagedToken
	}

	isComplete := token.CA != "" && token.Secret != "" && len(token.Addresses) > 0
	if !isComplete {
		return nil, errDamagedToken
	}
	return token, nil
}

// FindToken is ParseToken for the first token in a text, such as the whole output of 'blixard node invite'.
func FindToken(text string) (*Token, error) {
	start := strings.Index(text, TokenPrefix)
	if start < 0 {
		return ParseToken(text) // for the error
	}
	word := strings.Fields(text[start:])[0]
	token, _, _ := strings.Cut(word, `"`) // -o json has quotes
	return ParseToken(token)
}

// HasToken reports whether a text contains the beginning of a token of any version.
func HasToken(text string) bool { return anyTokenPrefix.MatchString(text) }

var errDamagedToken = errors.New("the token is incomplete or damaged")

// String returns the token as users copy it.
func (t *Token) String() string {
	b, _ := json.Marshal(t) // can't fail, because a token has only strings
	return TokenPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// Hash returns what the state stores in place of the secret.
func (t *Token) Hash() string { return hash([]byte(t.Secret)) }

// TLS returns the credentials of a client that has only this token.
func (t *Token) TLS() *TLS { return &TLS{token: t} }
