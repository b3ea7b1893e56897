package mtls

import (
	"errors"
	"testing"
)

func TestTokensOfAllOlderBuildsAreRecognized(t *testing.T) {
	for _, token := range []string{"blx1.AAAA", "blx2.AAAA"} {
		if _, err := ParseToken(token); !errors.Is(err, ErrOlderToken) {
			t.Errorf("ParseToken(%q) returns %v, want ErrOlderToken", token, err)
		}
	}
}
