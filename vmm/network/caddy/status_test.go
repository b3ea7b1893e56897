package caddy

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/blixard/blixard/proto/vocab"
)

func TestCertificateIsExpiringOnlyAfterItsRenewalWasDue(t *testing.T) {
	const day = 24 * time.Hour
	cases := []struct {
		name           string
		lifetime, left time.Duration
		want           vocab.DomainReason
	}{
		{"Caddy begins to renew", 90 * day, 29 * day, ""},
		{"and has failed for two weeks", 90 * day, 14 * day, vocab.DomainExpiring},
		{"the internal CA signs for hours", 12 * time.Hour, 3 * time.Hour, ""},
		{"an owner's certificate has a month", 365 * day, 30 * day, ""},
		{"and then less than three weeks", 365 * day, 20 * day, vocab.DomainExpiring},
		{"it is too late", 90 * day, -day, vocab.DomainExpired},
	}
	now := time.Now()
	for _, c := range cases {
		certificate := &x509.Certificate{NotBefore: now.Add(c.left - c.lifetime), NotAfter: now.Add(c.left)}
		if got := statusOf("shop.org", certificate, "", now); got.Reason != string(c.want) {
			t.Errorf("%s: got %v, want the reason %q", c.name, got, c.want)
		}
	}
}

func TestSettingsCannotAddLinesToTheCaddyfile(t *testing.T) {
	for _, s := range []Settings{{Email: "a@b.org\nadmin :2019"}, {Email: "{$HOME}@b.org"}, {CA: "https://ca }"}, {CA: "http://ca"}} {
		if s.Validate() == nil {
			t.Errorf("%+v is accepted", s)
		}
	}
}

func TestRepetitionWithoutOrderKeepsTheReason(t *testing.T) {
	const log = `{"msg":"obtaining certificate","identifier":"shop.org"}
{"msg":"could not get certificate from issuer","identifier":"shop.org","error":"no such name"}
{"msg":"obtaining certificate","identifier":"shop.org"}
{"msg":"HTTP request failed; retrying","error":"Get https://127.0.0.1:1/: connection refused"}
{"msg":"could not get certificate from issuer","identifier":"shop.org","error":"Get https://127.0.0.1:1/: connection refused"}
`
	if got := orderResults([]byte(log))["shop.org"]; got != "no such name" {
		t.Errorf("got %q, want the reason of the real order", got)
	}
}
