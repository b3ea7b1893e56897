package network

import (
	"fmt"
	"math/bits"
	"net"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func wantEqual[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func vmAt(address string) *logv1.VM {
	return &logv1.VM{Name: address, Attachments: []*logv1.Attachment{{Network: "lan", Address: address, Mac: address}}}
}

// The test visits every set of used addresses in a small network, with several gateways. The adjacent ranges
// are in use, too.
func TestFreeAddressesAreThePoolWithoutUsedOnes(t *testing.T) {
	address := func(n int) string { return fmt.Sprint("10.1.2.", n) }
	for _, gateway := range []int{9, 11, 14} {
		spec := &logv1.NetworkSpec{Cidr: "10.1.2.8/29", Gateway: address(gateway)}
		var x Index
		x.UpdateVM(nil, vmAt(address(6)))
		x.UpdateVM(nil, vmAt(address(17)))
		empty := x.String()
		all := slices.DeleteFunc([]int{9, 10, 11, 12, 13, 14}, func(n int) bool { return n == gateway })
		used := map[int]bool{}
		for step := range uint(32) { // a Gray code, which ends with the empty set
			n := all[min(bits.TrailingZeros(step+1), 4)]
			used[n] = !used[n]
			if used[n] {
				x.UpdateVM(nil, vmAt(address(n)))
			} else {
				x.UpdateVM(vmAt(address(n)), nil)
			}
			free := slices.DeleteFunc(slices.Clone(all), func(n int) bool { return used[n] })
			lowest, ok := x.lowestFree(poolOf(spec), nil)
			wantEqual(t, ok, len(free) > 0)
			if ok {
				wantEqual(t, addressOf(lowest).String(), address(free[0]))
			}
			wantEqual(t, fmt.Sprint(x.Use(spec)), fmt.Sprint(5, 5-len(free)))
			count := 0
			for a, owner := range x.Owners(spec) {
				wantEqual(t, owner.VM, a)
				count++
			}
			wantEqual(t, count, 5-len(free))
		}
		wantEqual(t, x.String(), empty)
	}
}

func TestHostsGetTheHighestAddresses(t *testing.T) {
	n := &logv1.ClusterNetwork{Name: "default", Spec: &logv1.NetworkSpec{Cidr: "10.1.2.0/29", Cidr6: "fd00::/64"}}
	var x Index
	x.UpdateVM(nil, vmAt("10.1.2.4"))
	for i, want := range []string{"10.1.2.6", "10.1.2.5", "10.1.2.3", "10.1.2.2"} {
		got, _ := x.HostAddress(n)
		wantEqual(t, got, want)
		x.UpdateNode(nil, &logv1.Node{Id: uint64(i + 1), Host: &logv1.HostState{TunnelAddress: got}})
	}
	_, err := x.HostAddress(n)
	wantEqual(t, err.GetReason(), "NetworkFull")
	wantEqual(t, hostAddress6(n.Spec, "10.1.2.6"), "fd00::a01:206")
}

func TestCopyIgnoresLaterChanges(t *testing.T) {
	var x Index
	x.UpdateVM(nil, vmAt("10.1.2.4"))
	frozen := x.Copy()
	want := x.String()
	x.UpdateVM(vmAt("10.1.2.4"), nil)
	wantEqual(t, frozen.String(), want)
}

// The example is that of RFC 2464, section 4.
func TestIPv6AddressIsTheEUI64OfTheMAC(t *testing.T) {
	wantEqual(t, guestAddress6("fd00:1:2:3::/64", "34:56:78:9a:bc:de"), "fd00:1:2:3:3656:78ff:fe9a:bcde")
}

// Clusters on one LAN do not compare their addresses, so each of the 40 bits must count.
func TestDerivedMACsAreLocalAndHaveIndependentBits(t *testing.T) {
	columns := make([]uint64, 40)
	for i := range 64 {
		mac, err := net.ParseMAC(deriveMAC(fmt.Sprint("7-", i), 0, 0))
		if err != nil || mac[0] != 2 {
			t.Fatal(mac, err)
		}
		for bit := range columns {
			columns[bit] |= uint64(mac[1+bit/8]>>(bit%8)&1) << i
		}
	}
	slices.Sort(columns)
	wantEqual(t, len(slices.Compact(columns)), 40)
}
