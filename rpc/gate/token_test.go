package gate

import (
	"testing"

	"github.com/blixard/blixard/rpc/mtls"
)

func TestTokensOnOneConnectionKeepTheirOwnHashes(t *testing.T) {
	ctx := ConnContext(t.Context(), nil)
	ann := &mtls.Token{Addresses: []string{"a:1"}, CA: "c", Secret: "ann"}
	ben := &mtls.Token{Addresses: []string{"a:1"}, CA: "c", Secret: "ben"}
	for _, token := range []*mtls.Token{ann, ann, ben, ann} {
		if hash, err := hashToken(ctx, token.String()); err != nil || hash != token.Hash() {
			t.Errorf("the token of %s has the hash %q: %v", token.Secret, hash, err)
		}
	}
	if _, err := hashToken(ctx, ann.String()[:20]); err == nil {
		t.Error("a part of the last token is accepted")
	}
}
