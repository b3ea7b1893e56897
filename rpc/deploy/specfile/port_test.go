package specfile

import (
	"strings"
	"testing"
)

func TestParsePortAcceptsRangesAndIPv6(t *testing.T) {
	for text, want := range map[string]string{
		"8080:80":                 "8080:80",
		"80-80:81":                "80:81",
		"5000-5010:6000-6010/udp": "5000-5010:6000-6010/udp",
		"127.0.0.1:53:53/tcp":     "127.0.0.1:53:53/tcp",
		"[FD00::0001]:80:80":      "[fd00::1]:80:80",
		"::1:80:80":               "[::1]:80:80",
		"80":                      "not a pair of ports",
		"5000-5010:80":            "5000-5010 and 80 have different numbers of ports",
		"90-80:90-80":             "not a range of ports",
		"65536:80":                "not a port",
		"localhost:80:80":         "not an IP address",
		"80:80/sctp":              "neither tcp nor udp",
	} {
		if p, err := ParsePort(text); (err != nil && !strings.Contains(err.Error(), want)) || (err == nil && formatPort(p) != want) {
			t.Errorf("%s: got %v, %v, want %s", text, p, err, want)
		}
	}
}
