package vmspec

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDomainGetsTheOnlyPort(t *testing.T) {
	cases := []struct{ name, domain, exposed, want string }{
		{"without any port", "Shop.org", "", "shop.org:80"},
		{"UDP does not count", "shop.org", "8000/tcp 53/udp", "shop.org:8000"},
		{"the port precedes the path", "http://shop.org/.well-known/API/", "8000", "http://shop.org:8000/.well-known/api"},
		{"several are refused", "shop.org", "22/tcp 3000/tcp", ""},
		{"unless the domain names one", "shop.org:3000", "22/tcp 3000/tcp", "shop.org:3000"},
	}
	for _, c := range cases {
		got, err := ResolveDomains(&blixardv1.VMSpec{Domains: []string{c.domain}}, strings.Fields(c.exposed))
		if strings.Join(got, "") != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: got %q and %v, want %q", c.name, got, err, c.want)
		}
	}
}

func TestInvalidDomainsAreRefused(t *testing.T) {
	for _, domain := range []string{
		"", "shop", "10.0.0.1", "https://shop.org", "shop.org.", "shop.org:0", "shop.org:65536",
		"*.org", "a.*.shop.org", "a._order.org", "bücher.org", "shop.org\n", strings.Repeat("a.", 100) + "org",
		"http://", "http://http://shop.org", "/api", "shop.org/api:80", "shop.org/api/*", "shop.org//", "shop.org/a//b", "shop.org/..", "shop.org/a/./b",
		"shop.org/a b", "shop.org/a\n}", "shop.org/{env.KEY}", "shop.org/a%2f", "shop.org/a?b", "shop.org/" + strings.Repeat("a", 59),
	} {
		if checkDomains(&blixardv1.VMSpec{Domains: []string{domain}}) == nil {
			t.Errorf("%q is accepted", domain)
		}
	}
}
