package container

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/guest/boot"
)

func TestHostNameHasAddressOfGuest(t *testing.T) {
	bridge := boot.Net{Addr: netip.MustParsePrefix("10.0.0.5/24"), Gateway: netip.MustParseAddr("10.0.0.1")}
	routed := bridge
	routed.Network = "shop"
	routed.Addr6 = netip.MustParsePrefix("fd00::5/64")
	for _, c := range []struct {
		options Options
		nets    []boot.Net
		want    string
	}{
		{Options{}, nil, "127.0.1.1\tweb\n"},
		{Options{}, []boot.Net{bridge}, "10.0.0.5\tweb\n"},
		{Options{}, []boot.Net{routed}, "10.0.0.5\tweb.shop.blixard.internal web\n"},
		{Options{FixedHostname: true, ExtraHosts: [][2]string{{"", "host"}}}, []boot.Net{routed}, "10.0.0.1\thost\n10.0.0.5\tweb\n"},
		{Options{DomainName: "test"}, []boot.Net{routed}, "10.0.0.5\tweb.test web\n"},
	} {
		if _, got, _ := strings.Cut((&Container{Options: c.options}).hosts("web", c.nets), "ip6-allrouters\n"); got != c.want {
			t.Errorf("%+v: got %q, want %q", c.options, got, c.want)
		}
	}
}
