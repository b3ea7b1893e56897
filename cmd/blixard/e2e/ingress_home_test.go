package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/blixard/blixard/cmd/blixard/failure"
	guestdns "github.com/blixard/blixard/vmm/network/dns"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// withEachCaddy runs a test on one host with root, for the oldest version of Caddy and for the default one.
func withEachCaddy(t *testing.T, test func(*sites)) {
	testtier.SkipUnlessSlow(t)
	for _, version := range []string{"2.6", "2.11"} {
		t.Run(version, func(t *testing.T) {
			o := newOverlay(t, "root")
			image := testImage{base: "caddy"}
			if version == "2.11" {
				program := string(orPanic(os.ReadFile(cachedFile(t, "caddy-2.11.2/bin/caddy"))))
				image = testImage{base: "debian", programs: map[string]string{"usr/bin/caddy": program}}
			}
			o.startForImages(tolerantLease())
			test(newSites(o, netnstest.Address(1), image))
		})
	}
}

// deployPaths returns the command that deploys the project shop. The service web has a name, and api has some domains.
func (s *sites) deployPaths(ofAPI string) []string {
	const service = "  %s: {image: site, mem_limit: 64m, expose: [8000], environment: {WORD: %[1]s}, x-blixard: {domains: [%s]}}\n"
	file := "services:\n" + fmt.Sprintf(service, "web", "shop.example.org, 'http://plain.example.org'") + fmt.Sprintf(service, "api", ofAPI)
	return []string{"deploy", "--yes", "-p", "shop", "-f", s.write("shop.yaml", file)}
}

func TestIngressServesPathsAndPlainDomains(t *testing.T) {
	withEachCaddy(t, func(s *sites) {
		ca := s.startCA(14000, 90*24*time.Hour)

		// Like a DNS provider, this option changes Caddy's default policy for certificates.
		options := s.write("options", "key_type p384")
		s.Must("secret", "create", "--project", "blixard-ingress", "dns-key", s.write("key", "hush"))
		s.Must(append([]string{"ingress", "enable", "--yes", "--image", "my-caddy", "--global-config", options, "--secret", "dns-key"}, ca.flags...)...)
		s.expectOutput("hush", "exec", "ingress", "cat", "/run/secrets/dns-key")

		s.Fails(failure.ExitConflict, []string{"both have the domain shop.example.org"}, s.deployPaths("shop.example.org/")...)

		const ofAPI = "shop.example.org/api, shop.example.org/.well-known/a_b, shop.example.org/echo, " +
			"'http://plain.example.org/api', 'http://bare.example.org', 'http://part.example.org/api'"
		s.expectOutput("http://plain.example.org/api is ready", s.deployPaths(ofAPI)...)
		s.t.Log(s.Must("ingress", "status"))
		s.checkPaths()
		s.checkProxies()
		if got := ca.count(orderAdded); got != 1 {
			s.t.Errorf("the CA has got %d orders, want one for shop.example.org", got)
		}
	})
}

func (s *sites) checkPaths() {
	visitor := " for " + netnstest.Address(overlayClient) + "\n="
	owners := map[string]string{
		"/": "web", "/api": "api", "/API/": "api", "/api?a=/b": "api", "/api/a%20b/c-": "api", "/apiary": "web", "/api%20": "web", "/api_s": "web",
		"/a/api": "web", "/.well-known/a_b/c": "api", "/.well-known/a": "web", "/%7Benv.HOME%7D": "web", "/%ff%0a": "web",
		"/api/" + strings.Repeat("a-", 500): "api", "/" + strings.Repeat("-", 100): "web", "/api" + strings.Repeat("-", 70) + "/x": "web",
	}
	for path, owner := range owners {
		s.wantCurl("-w = -H 'Blixard-Path: /api' 'https://shop.example.org"+path+"'", owner+visitor)
	}
	s.wantCurl("-w =%{http_code} --path-as-is https://shop.example.org/api/%2e%2e/x", "=400")
	s.wantCurl("-o /dev/null -w =%{http_code} --path-as-is http://part.example.org//api", "=307") // the program itself merges the slashes
	s.wantCurl("-w '%{http_code} %{redirect_url}' 'http://shop.example.org/api?a'", "308 https://shop.example.org/api?a")
	s.wantCurl("-N https://shop.example.org/stream | head -n 2", "line 1")
	s.wantEcho(s.openWebSocket("shop.example.org"))

	thief := s.deployArgs("thief", "x-blixard: {domains: [shop.example.org/login]}")
	s.t.Log(s.Fails(failure.ExitConflict, []string{"only the services and VMs of one project can share a name"}, thief...))
}

// checkProxies sends the headers of a proxy that ends TLS, from a named address and from others.
func (s *sites) checkProxies() {
	const headers = "-f -H 'X-Forwarded-For: 6.6.6.6' -H 'X-Forwarded-For: 203.0.113.7' -H 'X-Forwarded-Proto: https' -H 'X-Forwarded-Port: 443' " +
		"-H 'X-Real-IP: 6.6.6.6' "
	proxy := netnstest.Address(overlayClient)
	wantHeaders := func(got string, lines ...string) {
		s.t.Helper()
		found := regexp.MustCompile(`(?m)^(X-Forwarded-(For|Port|Proto)|X-Real-Ip|Blixard-Path): [^\r\n]*`).FindAllString(got, -1)
		if strings.Join(found, "\n") != strings.Join(lines, "\n") {
			s.t.Errorf("the site got %q, want %q", got, lines)
		}
	}

	urls := []string{"http://bare.example.org/headers", "http://plain.example.org/headers"} // without paths, and with them
	for _, url := range urls {
		got, _ := s.curl(headers + url)
		wantHeaders(got, "X-Forwarded-For: "+proxy, "X-Forwarded-Proto: http", "X-Real-Ip: "+proxy)
	}

	s.t.Log(s.Fails(failure.ExitUsage, []string{"forge"}, "ingress", "enable", "--yes", "--trusted-proxy", "0.0.0.0/0"))
	for _, ofPublicClients := range []string{"247.210.255.254", "240.0.0.0/4", "2001:2::/48"} {
		s.Fails(failure.ExitUsage, []string{"forge"}, "ingress", "enable", "--yes", "--trusted-proxy", ofPublicClients)
	}
	s.Fails(failure.ExitUsage, []string{"neither"}, "ingress", "enable", "--yes", "--trusted-proxy", "1.1.1.1\nadmin :2019")
	ofTunnel := regexp.MustCompile(`"cidr":\s*"(.*?)"`).FindStringSubmatch(s.Must("network", "get", "blixard-ingress", "-o", "json"))[1]
	s.Must("ingress", "enable", "--yes", "--trusted-proxy", proxy, "--trusted-proxy", ofTunnel)

	for _, url := range append(urls, "https://shop.example.org/headers") {
		got, _ := s.curl(headers + url)
		wantHeaders(got, "X-Forwarded-For: 6.6.6.6, 203.0.113.7, "+proxy, "X-Forwarded-Port: 443", "X-Forwarded-Proto: https", "X-Real-Ip: 203.0.113.7")
	}

	s.t.Log("a program of the host, and a VM at the published port, are not the proxy")
	const request = `exec 3<>/dev/tcp/%s/80; printf 'GET /headers HTTP/1.0\r\nHost: bare.example.org\r\nX-Forwarded-For: 203.0.113.7\r\n\r\n' >&3; cat <&3`
	ofHost := s.machines[s.Node(1)].Run("curl -sS --noproxy '*' --connect-to ::%s: %s%s", s.address, headers, urls[0])
	ofVM := s.Must("run", "--rm", "-m", "64m", "my-caddy", "bash", "-c", fmt.Sprintf(request, s.address))
	for _, got := range []string{ofHost, ofVM} {
		if !strings.Contains(got, "X-Real-Ip") || strings.Contains(got, "203.0.113.7") {
			s.t.Errorf("the site got %q", got)
		}
	}

	s.t.Log("a tunnel on the network of the ingress is")
	tunnel := s.write("tunnel.yaml", "services: {tunnel: {image: my-caddy, entrypoint: [sleep, infinity], init: true, mem_limit: 64m, networks: [blixard-ingress]}}\n"+
		"networks: {blixard-ingress: {external: true}}")
	s.Must("deploy", "--yes", "-p", "tunnel", "-f", tunnel)
	s.expectOutput("X-Real-Ip: 203.0.113.7", "exec", s.vmOf("tunnel"), "bash", "-c", fmt.Sprintf(request, "ingress"))
}

func TestIngressOrdersOnceBeforeSwitchOfDNSAndOnceAfter(t *testing.T) {
	withEachCaddy(t, func(s *sites) {
		ca := s.startCA(14000, 90*24*time.Hour)
		resolver := guestdns.HostResolvers("/etc/resolv.conf")()[0]
		address, _, _ := net.SplitHostPort(resolver)
		host := s.machines[s.Node(1)]
		host.Run("ip address replace %s dev lo", address)
		_, udp := host.Listen(resolver)
		go dns.ActivateAndServe(nil, udp, s.publicDNS(ca))

		s.Must(append([]string{"ingress", "enable", "--yes", "--image", "my-caddy"}, ca.flags...)...)
		deploy := s.deployArgs("shop", "x-blixard: {domains: [moved.example.org]}")
		s.t.Log(s.Fails(failure.ExitError, []string{"port 80 is closed"}, deploy...))
		orders := ca.count(orderAdded)
		s.t.Logf("the first attempt has made %d orders", orders)

		s.t.Log("neither the repetition of Caddy, nor visitors, nor restarts cause an order")
		s.Eventually(bootTimeout, "Caddy repeats the order", func() error {
			time.Sleep(2 * time.Second)
			if !strings.Contains(s.Run("logs", "ingress").String(), "127.0.0.1:1/") {
				return errors.New("the log has no repetition")
			}
			return nil
		})
		for range 2 {
			s.Must("restart", "ingress")
			s.Must("ingress", "enable")
			s.wantCurl("https://moved.example.org", "curl: (35)")
		}
		s.awaitBrokenDomain("port 80 is closed")
		if got := ca.count(orderAdded); got != orders {
			s.t.Errorf("the CA has got %d orders, want %d", got, orders)
		}

		ca.isSwitched.Store(true)
		s.awaitSite("moved.example.org")

		s.t.Log("the limit is used up, but does not keep Caddy from loading the certificate")
		time.Sleep(3 * time.Second) // the last permission ends
		s.Must("restart", "ingress")
		s.expectOutput("Ready", "ingress", "enable")
		s.wantCurl("https://moved.example.org", "for ")
	})
}

// A NixOS VM has no service, and shares its name with a VM of a spec file in its project.
func TestIngressSharesNameOfFlake(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := newOverlay(t, "root")
	o.startForImages(tolerantLease())
	s := newSites(o, netnstest.Address(1), testImage{base: "caddy"})
	c := restartWithNix(t, o)
	s.Must("ingress", "enable", "--yes", "--ca", "internal", "--image", "my-caddy")
	s.write("roots.pem", s.Must("ingress", "ca"))

	flake := c.recordsFlake(t, `vms.db.domains = [ "db.example.org" "http://plain.example.org" ];`)
	s.expectOutput("http://plain.example.org is ready", "deploy", "-y", flake)
	s.wantCurl("http://plain.example.org", "records")

	file := s.write("web.blixard.yaml", "kind: project\nname: shop\n---\n"+
		"name: web\nimage: {reference: site, env: {WORD: web}}\nmemory: 64MiB\ndomains: [db.example.org/web]\n")
	s.expectOutput("https://db.example.org/web is ready", "deploy", "-y", "-f", file)
	s.wantCurl("https://db.example.org/web", "web for")
	s.wantCurl("https://db.example.org", "records")
}
