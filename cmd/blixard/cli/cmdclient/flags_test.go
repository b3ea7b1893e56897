package cmdclient

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestParseServersAddsDefaultPort(t *testing.T) {
	t.Parallel()
	for given, want := range map[string]string{
		"n1": "n1:7946", "10.0.0.1": "10.0.0.1:7946", "n1:80": "n1:80", " n1:80 ": "n1:80", ":80": ":80",
		"[fd00::1]:80": "[fd00::1]:80", "fd00::1": "[fd00::1]:7946", "[fd00::1]": "[fd00::1]:7946",
		"unix:///run/x.sock": "unix:///run/x.sock",
	} {
		if got, err := ParseServers([]string{"", given}); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("%q: %q, %v", given, got, err)
		}
	}
	for _, bad := range []string{"", " ", "http://n1:80", "n1:", "n1:0", "n1:99999", "n1:x", "a b", "unix://x.sock", "unix:/x.sock"} {
		if got, err := ParseServers([]string{bad}); err == nil {
			t.Errorf("%q is taken as %q", bad, got)
		}
	}
}

func TestCAWithoutCertificateHasAdvice(t *testing.T) {
	t.Parallel()
	_, _, err := (&Flags{TLSCA: "ca.pem"}).credentials(Demand{})
	if err == nil || !strings.Contains(failure.AsFailure(err).Next, "unset BLIXARD_TLS_CA") {
		t.Errorf("got %#v", err)
	}
}
