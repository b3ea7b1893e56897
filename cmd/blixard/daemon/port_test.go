package daemon

import "testing"

func TestDetectedAddressFollowsTheMachine(t *testing.T) {
	for file, want := range map[string]string{
		"198.51.100.9:7946\n":                        "198.51.100.9:7946",
		"198.51.100.9:7946\ndetected 127.0.0.1:1\n":  "127.0.0.1:7946",
		"[2001:db8::9]:7946\ndetected 127.0.0.1:1\n": "[2001:db8::9]:7946",
		"127.0.0.2:7946\ndetected 127.0.0.1:1\n":     "127.0.0.2:7946",
		"n1.example.org:1\ndetected 127.0.0.1:1\n":   "n1.example.org:1",
	} {
		if got := currentAddress(file); got != want {
			t.Errorf("%q: got %s, want %s", file, got, want)
		}
	}
}
