package listeners

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestInodeAtPrefersListenerOfSameFamily(t *testing.T) {
	testtier.SkipIfQuick(t, "the network")
	program, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	at := netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(program.Addr().(*net.TCPAddr).Port))
	want := InodeAt(netplan.TCP, at)

	router, err := net.Listen("tcp6", fmt.Sprint("[::1]:", at.Port()))
	if err != nil {
		t.Skip("no IPv6: ", err)
	}
	defer router.Close()

	for range 100 { // the order of List is random
		if got := InodeAt(netplan.TCP, at); got != want {
			t.Fatalf("got the socket %d, want that of the program, %d", got, want)
		}
	}
}
