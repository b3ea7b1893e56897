package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/rpc/mtls"
)

func TestReadTokenAcceptsWhatInvitePrints(t *testing.T) {
	token := mtls.NewToken(mtls.Authority{}, []string{"a:1"}).String()
	for input, isValid := range map[string]bool{
		token: true,
		"Run this on one other machine:\r\nblixard cluster join " + token + "\r\n": true,
		"{\n  \"secret\": \"" + token + "\",\n}":                                   true,
		"blixard login " + token:                                                   false,
		token[:20] + "\n" + token[20:]:                                             false,
		"":                                                                         false,
	} {
		got, err := ReadToken(&output.Terminal{In: strings.NewReader(input)}, "-", JoinCommand)
		if (err == nil) != isValid || (isValid && got.String() != token) {
			t.Errorf("%q: %v, %v", input, got, err)
		}
	}
}
