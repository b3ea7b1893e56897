package egress

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
)

func TestOnlyOtherMachinesOfTheInternetArePublic(t *testing.T) {
	ownAddresses = func() ([]net.Addr, error) { return []net.Addr{&net.IPNet{IP: net.ParseIP("203.0.113.7")}}, nil }
	defer func() { ownAddresses = net.InterfaceAddrs }()
	for want, addresses := range map[bool]string{
		true: "203.0.113.8 2001:db8::1 64:ff9b::203.0.113.8",
		false: "203.0.113.7 ::ffff:203.0.113.7 127.0.0.2 0.0.0.0 0.1.2.3 :: ::1 ::127.0.0.1 169.254.169.254 168.63.129.16 192.0.0.192 100.100.100.200 " +
			"10.0.0.1 198.18.0.1 fd00:ec2::254 fec0::1%eth0 64:ff9b::10.0.0.1 2002:7f00:1::",
	} {
		for a := range strings.FieldsSeq(addresses) {
			if IsPublic(netip.MustParseAddr(a)) != want {
				t.Errorf("%s is public: %v", a, !want)
			}
		}
	}
}

func TestProxyIsNoWayToTheLoopback(t *testing.T) {
	proxy := httptest.NewServer(http.NotFoundHandler())
	defer proxy.Close()
	c := &http.Client{Transport: Allowed{}.Transport(func(r *http.Request) (*url.URL, error) {
		if r.URL.Path == "/direct" {
			return nil, nil
		}
		return url.Parse(proxy.URL)
	})}
	if resp, err := c.Get("http://203.0.113.8/"); err != nil {
		t.Fatal(err)
	} else {
		resp.Body.Close()
	}
	for _, to := range []string{proxy.URL + "/direct", "http://127.1", "http://0x7f000001", "http://2130706433", "https://a.localhost", "http://[::1]"} {
		if _, err := c.Get(to); !errors.Is(err, ErrAddress) {
			t.Errorf("%s: %v", to, err)
		}
	}
}
