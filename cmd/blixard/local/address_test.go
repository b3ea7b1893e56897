package local

import (
	"net"
	"testing"
)

// The ports must also be outside the ephemeral range.
func TestFreeAddressesAreDistinct(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for range 500 {
		address, err := FreeAddress()
		if err != nil {
			t.Fatal(err)
		}
		a, err := net.ResolveTCPAddr("tcp", address)
		if err != nil || !a.IP.IsLoopback() || a.Port < 10_000 || a.Port >= 20_000 || seen[address] {
			t.Fatalf("%s (%v), after %d others", address, err, len(seen))
		}
		seen[address] = true
	}
}
