package boot

import (
	"strings"
	"testing"
)

func TestParseSearchDomains(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"a list":                   {"nameserver 192.0.2.1\nsearch lan corp.example.\n", "lan corp.example"},
		"the last line counts":     {"search a\ndomain b\n", "b"},
		"comments":                 {"search a # b\n; search c\n", "a"},
		"none in systemd-resolved": {"search .\n", ""},
	} {
		if got := strings.Join(parseSearchDomains(c.text), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
