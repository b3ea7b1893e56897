package daemon

import "testing"

func TestDetectedAddressFollowsItsInterface(t *testing.T) {
	for name, test := range map[string]struct{ file, want string }{
		"a chosen address stays":                {"198.51.100.9:7946\n", "198.51.100.9:7946"},
		"a lost address is replaced":            {"198.51.100.9:7946\ndetected lo\n", "127.0.0.1:7946"},
		"an address of the machine stays":       {"127.0.0.2:7946\ndetected lo\n", "127.0.0.2:7946"},
		"a name stays":                          {"n1.example.org:1\ndetected lo\n", "n1.example.org:1"},
		"the address of a late interface stays": {"198.51.100.9:7946\ndetected zt0\n", "198.51.100.9:7946"},
	} {
		if got := currentAddress(test.file); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
