package vmspec

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestPoolExcludesNetworkBroadcastAndGateway(t *testing.T) {
	const base = 0x0a010208
	for gateway, want := range map[string][]uint32{"": {2, 3, 4, 5, 6}, "10.1.2.11": {1, 2, 4, 5, 6}} {
		p := PoolOf(&logv1.NetworkSpec{Cidr: "10.1.2.8/29", Gateway: gateway})
		for i := range uint32(9) {
			wantEqual(t, p.Has(base+i), slices.Contains(want, i))
		}
		wantEqual(t, p.Size(), 5)
	}
}

func TestPoolsOverlapIfTheyShareAddress(t *testing.T) {
	p := Pool{First: 10, Last: 20, Gateway: 15}
	for o, want := range map[Pool]bool{{1, 9, 5}: false, {1, 10, 5}: true, {1, 30, 5}: true, {20, 30, 25}: true, {21, 30, 25}: false} {
		wantEqual(t, []bool{p.Overlaps(o), o.Overlaps(p)}, []bool{want, want})
	}
}
