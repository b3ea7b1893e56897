package cluster

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The test visits every set of used addresses in a small network, with each gateway. The networks
// before and after it in the indexes have the adjacent ranges.
func TestFreeRunsAreThePoolWithoutUsedAddresses(t *testing.T) {
	address := func(n int) string { return fmt.Sprint("10.1.2.", n) }
	for _, gateway := range []int{9, 11, 14} {
		s := New()
		attach := func(network string, n int) {
			s.lastTx().putRecord(vmKey(address(n)), &logv1.VM{Name: address(n), Uid: fmt.Sprint(n), Attachments: []*logv1.Attachment{{Network: network, Address: address(n), Mac: fmt.Sprint(n)}}})
		}
		for name, spec := range map[string]*logv1.NetworkSpec{"la": {Cidr: "10.1.2.16/29"}, "lan": {Cidr: "10.1.2.8/29", Gateway: address(gateway)}, "wan": {Cidr: "10.1.2.0/29"}} {
			s.lastTx().putRecord(networkKey(name), &logv1.ClusterNetwork{Name: name, Spec: spec})
		}
		attach("la", 20)
		attach("wan", 4)
		pool := slices.DeleteFunc([]int{9, 10, 11, 12, 13, 14}, func(n int) bool { return n == gateway })
		isFree := func(n int) bool { return slices.Contains(pool, n) && s.VM(address(n)) == nil }
		for step := range uint(32) { // a Gray code, which ends with the empty set
			if n := pool[min(bits.TrailingZeros(step+1), 4)]; isFree(n) {
				attach("lan", n)
			} else {
				s.lastTx().deleteRecord(vmKey(address(n)))
			}
			var runs, used []string
			first := 0
			for _, n := range pool {
				if !isFree(n - 1) {
					first = n
				}
				if !isFree(n) {
					used = append(used, address(n))
				} else if !isFree(n + 1) {
					runs = append(runs, address(first)+"-"+address(n))
				}
			}
			wantValues(t, runsOf(s), runs...)
			wantValues(t, listOf(func(f func(string) bool) { s.Addresses("lan", func(a, _ string) bool { return f(a) }) }), used...)
			wantEqual(t, fmt.Sprint(s.NetworkUse("lan")), fmt.Sprint(len(pool), len(used)))
			wantEqual(t, loadRecords(t, s.Encode().Records).idx.FreeRanges.String(), s.idx.FreeRanges.String())
		}
		s.lastTx().deleteRecord(networkKey("lan"))
		wantValues(t, runsOf(s))
	}
}

func TestNewAddressesFillTheLowestGaps(t *testing.T) {
	s := newSite(t)
	s.addNetwork("lan", "10.1.2.0/29")
	s.createWithInterfaces("db", fixedInterface("10.1.2.3", ""))
	lan := networkInterface("lan")
	s.refuse(createCmd("web", imageSpec(lan, lan, lan, lan, lan)), codeExhausted, text.NetworkFull, "lan", 5)
	s.accept(createCmd("web", imageSpec(lan, lan, lan, fixedInterface("10.1.2.4", ""))))
	for i, want := range []string{"10.1.2.2", "10.1.2.5", "10.1.2.6", "10.1.2.4"} {
		wantEqual(t, s.addressOf("web", i), want)
	}
}

func TestSameAttachmentsComparesOwnerAndAddresses(t *testing.T) {
	vm := func(uid, network, address, mac string) *logv1.VM {
		return &logv1.VM{Uid: uid, Attachments: []*logv1.Attachment{{Network: network, Address: address, Mac: mac}}}
	}
	all := []*logv1.VM{nil, vm("u", "n", "a", "m"), vm("x", "n", "a", "m"), vm("u", "x", "a", "m"), vm("u", "n", "x", "m"), vm("u", "n", "a", "x")}
	for _, a := range all {
		for _, b := range all {
			wantEqual(t, sameAttachments(a, clone(b)), a == b)
		}
	}
}
