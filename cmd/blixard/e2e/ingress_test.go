package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

const (
	shopDomain = "x-blixard: {domains: [shop.example.org]}"
	chatDomain = "x-blixard: {domains: ['chat.example.org:8000']}"
	// These are in the log of pebble.
	orderAdded        = "Added order"
	certificateIssued = "Issued certificate"
)

// Three hosts with root, a floating address, Debian's Caddy and the CA pebble.
func TestIngressServesTwoProjectsThroughUpdatesAndPowerCuts(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	d := startMachines(t, &logv1.Settings{})
	s := newSites(d.overlay, floatingAddresses[0], testImage{base: "caddy"})
	ca := s.startCA(14000, 90*24*time.Hour)
	wantCount := func(text string, want int) {
		t.Helper()
		if got := ca.count(text); got != want {
			t.Errorf("the log of the CA has %q %d times, want %d", text, got, want)
		}
	}

	const shop = shopDomain + ", deploy: {replicas: 2}"
	s.Must("address", "create", s.address)
	t.Log(s.Must(append([]string{"ingress", "enable", "--yes", "--email", "ops@example.org", "--image", "my-caddy"}, ca.flags...)...))
	s.expectOutput("https://chat.example.org is ready", s.deployArgs("chat", chatDomain)...)
	socket := s.openWebSocket("chat.example.org")
	s.expectOutput("https://shop.example.org is ready", s.deployArgs("shop", shop)...)
	t.Log(s.Must("ingress", "status"))

	visitor := "for " + netnstest.Address(overlayClient)
	s.wantCurl("-H 'X-Forwarded-For: 10.0.0.1' https://shop.example.org", visitor)
	s.checkProtocols("shop.example.org")
	s.checkIsClosed(s.vmOf("shop"))
	s.checkUpdateUnderLoad(shop)
	s.wantEcho(socket)
	wantCount(orderAdded, 2)

	t.Log("the power is cut under load")
	stop := s.startLoad("shop.example.org")
	s.cutIngress(d, func() {})
	stop()
	s.wantCurl("https://shop.example.org", visitor)
	wantCount(certificateIssued, 2)

	t.Log("the power is cut during an order, just after another certificate was stored")
	s.cutIngress(d, func() {
		s.Must("vm", "update", s.vmOf("chat"), "--domain", "chat.example.org,early.example.org")
		s.awaitSite("early.example.org")
		s.Must("vm", "update", s.vmOf("chat"), "--domain", "chat.example.org,early.example.org,late.example.org")
		s.Eventually(time.Minute, "an order", func() error {
			if _, err := s.curl("--max-time 0.5 https://late.example.org"); !ca.validatesLate.Load() {
				return errors.Join(errors.New("the CA validates nothing"), err)
			}
			return nil
		})
	})
	s.awaitSite("early.example.org")
	s.awaitSite("late.example.org")
	wantCount(certificateIssued, 4)
	s.expectOutput(`^\s*$`, "exec", "ingress", "find", "/data", "-type", "f", "-size", "0")

	s.checkOrderFailures(s.vmOf("chat"))
	s.checkRenewal()
}

// cutIngress cuts the power of the ingress's host after prepare, waits for the sites, and starts the host again.
func (s *sites) cutIngress(d *database, prepare func()) {
	s.AwaitReady()
	blog{d}.awaitCopy("ingress")
	lost := s.HostOf("ingress")
	prepare()

	cut := time.Now()
	d.cutPower(lost)
	s.awaitSite("shop.example.org")
	s.awaitSite("chat.example.org")
	s.t.Logf("both sites are back after %v, at a load of %s", time.Since(cut).Round(time.Second), loadAverage())
	d.powerOn(lost)
}

func (s *sites) vmOf(project string) string {
	return orPanic(s.Client().API.VM.ListVMs(testContext(s.t), &blixardv1.ListVMsRequest{Project: project})).Vms[0].Name
}

// awaitBrokenDomain waits until 'ingress status' prints a problem, and fails because of it.
func (s *sites) awaitBrokenDomain(problem string) {
	s.t.Helper()
	s.Eventually(time.Minute, "ingress status reports "+problem, func() error {
		if r := s.Run("ingress", "status"); r.code != failure.ExitPartial || !strings.Contains(r.out, problem) {
			return fmt.Errorf("got %v", r)
		}
		return nil
	})
}

// checkOrderFailures gives a VM of the project chat three names that get no certificate, and takes them away again.
func (s *sites) checkOrderFailures(vm string) {
	reasons := []string{
		"banned.example.org has no certificate: the CA has refused",
		"closed.example.org has no certificate: port 80 is closed",
		"nowhere.example.org has no certificate: the name does not point to this cluster",
	}
	const domains = "x-blixard: {domains: [chat.example.org, banned.example.org, closed.example.org, nowhere.example.org]}"
	s.t.Log(s.Fails(failure.ExitError, reasons, s.deployArgs("chat", domains)...))
	s.awaitBrokenDomain(reasons[2])
	s.AwaitOutput("CertificateMissing", "alert", "list")
	s.Must("vm", "update", vm, "--domain", "chat.example.org")
}

// checkRenewal changes to a CA with short-lived certificates, and waits for a renewal without any visitor.
func (s *sites) checkRenewal() {
	ca := s.startCA(15000, 90*time.Second)
	s.Must(append([]string{"ingress", "enable", "--yes"}, ca.flags...)...)

	var expiries []float64
	s.Eventually(bootTimeout, "a renewal", func() error {
		time.Sleep(2 * time.Second)
		expiry, found := metricValue(s.Node(1).scrapeMetrics(), "blixard_domain_certificate_expiry_timestamp_seconds", "domain", "chat.example.org")
		isShortLived := found && expiry < float64(time.Now().Add(time.Hour).Unix())
		if isShortLived && !slices.Contains(expiries, expiry) {
			expiries = append(expiries, expiry)
		}
		if len(expiries) < 2 {
			return fmt.Errorf("the certificates so far expire at %.0f", expiries)
		}
		return nil
	})
	s.awaitSite("chat.example.org")
}

// Two hosts without root, and the version of Caddy that is the default.
func TestIngressAtHome(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := newOverlay(t, "rootless", "rootless")
	program := string(orPanic(os.ReadFile(cachedFile(o.t, "caddy-2.11.2/bin/caddy"))))
	o.startForImages(tolerantLease())
	s := newSites(o, netnstest.Address(1), testImage{base: "debian", programs: map[string]string{"usr/bin/caddy": program}})
	enable := func(flags ...string) []string { return append([]string{"ingress", "enable", "--yes"}, flags...) }

	s.Must(enable("--ca", "internal", "--image", "my-caddy")...)
	s.write("roots.pem", s.Must("ingress", "ca")+"\n")
	s.expectOutput("https://shop.example.org is ready", s.deployArgs("shop", shopDomain)...)
	s.checkProtocols("shop.example.org")
	s.checkIsClosed(s.vmOf("shop"))
	s.checkUpdateUnderLoad(shopDomain)

	t.Log("what is refused changes nothing")
	socket := s.openWebSocket("shop.example.org")
	s.Fails(failure.ExitConflict, []string{"shop.example.org already belongs to shop/web"}, s.deployArgs("thief", shopDomain)...)
	t.Log(s.Fails(failure.ExitConflict, []string{"domains: [www.example.org:8000]"}, s.deployArgs("proxy", "ports: ['80:8000']")...))
	moved := s.write("shop.yaml", "services: {api: {image: site, "+shopDomain+"}, web: {image: site}}\nnetworks: {default: {internal: true}}")
	s.Fails(failure.ExitConflict, []string{"while web has it"}, "deploy", "--yes", "-p", "shop", "-f", moved)
	s.Fails(failure.ExitConflict, []string{"WebSockets"}, "ingress", "enable", "--email", "ops@example.org")
	t.Log(s.Fails(failure.ExitUsage, []string{"hedaer", "nothing was changed"}, enable("--site-config", s.write("lines", "hedaer X-Expert yes"))...))
	s.Must(enable()...)

	t.Log("the sites need no daemon")
	host := s.HostOf("ingress")
	host.Stop()
	s.wantCurl("https://shop.example.org", "new for")
	host.Start().Await()
	s.AwaitReady()
	s.wantEcho(socket)

	t.Log("a wildcard needs its owner's certificate")
	s.Must("run", "-d", "--name", "pages", "-m", "64m", "-e", "WORD=pages", "--domain", "*.pages.example.org", "site")
	s.wantCurl("-k https://a.pages.example.org", "curl: (35)")
	s.awaitBrokenDomain("Wildcard")
	certificate, key := s.selfSigned("DNS:*.pages.example.org")
	s.Must("secret", "create", "--project", "blixard-ingress", "pages", s.write("bundle", s.client.Run("cat %s %s", certificate, key)))
	t.Log(s.Must(enable("--certificate", "pages", "--site-config", s.write("lines", "header X-Expert yes"))...))
	s.wantCurl("https://a.pages.example.org", "pages for")
	s.wantCurl("-i https://shop.example.org", "x-expert: yes")

	t.Log("a bad secret affects only its own names, and half of a renewal is repeated")
	s.Must("exec", "ingress", "sh", "-c", "cd /data/caddy; cp pki/authorities/local/root.key certificates/local/shop.example.org/*.key")
	s.Must("exec", "ingress", "sh", "-c", ": >/data/caddy/pki/authorities/local/intermediate.key")
	s.Must("secret", "create", "--replace", "pages", s.write("bundle", "nonsense"))
	s.Must("restart", "ingress")
	s.awaitSite("shop.example.org")
	s.Must("stop", s.vmOf("shop"))
	s.wantCurl("https://shop.example.org", "This site is not running.")

	t.Log("this version of Caddy also has the reasons in its log")
	s.Must(enable(append(s.startCA(14000, time.Hour).flags, "--certificate", "none")...)...)
	s.Must(s.deployArgs("chat", chatDomain)...)
	s.checkOrderFailures(s.vmOf("chat"))

	s.Must("ingress", "disable", "--yes")
	s.awaitBrokenDomain("No domain is served")
}

func TestIngressServesFlakeAndPod(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := newOverlay(t, "root")
	o.startForImages(tolerantLease())
	s := newSites(o, netnstest.Address(1), testImage{base: "caddy"})
	c := restartWithNix(t, o)
	s.Must("ingress", "enable", "--yes", "--ca", "internal", "--image", "my-caddy")
	s.write("roots.pem", s.Must("ingress", "ca"))

	s.expectOutput("https://db.example.org is ready", "deploy", "-y", c.recordsFlake(t, `vms.db.domains = [ "db.example.org" ];`))
	s.wantCurl("https://db.example.org", "records")

	const service = "  %s: {image: site, mem_limit: 64m, environment: {WORD: %[1]s}, x-blixard: {%s domains: [%[1]s.example.org]}}\n"
	file := s.write("pod.yaml", "services:\n"+fmt.Sprintf(service, "left", "")+fmt.Sprintf(service, "right", "pod: left,"))
	s.expectOutput("https://right.example.org is ready", "deploy", "--yes", "-p", "pod", "-f", file)
	s.wantCurl("https://left.example.org", "left for")
	s.wantCurl("https://right.example.org", "right for")

	t.Log("a site behind a closed firewall is not called ready")
	s.machines[s.Node(1)].Run("nft 'add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }'")
	s.AwaitOutput("but a firewall blocks visitors", "deploy", "--yes", "-p", "pod", "-f", file)

	t.Log("a CA that does not answer is the reason for each name")
	s.Must("ingress", "enable", "--yes", "--ca", "https://"+netnstest.Address(overlayClient)+"/dir")
	const reason = ".example.org has no certificate: the ingress can't use the CA"
	s.Fails(failure.ExitError, []string{"left" + reason, "right" + reason}, "deploy", "--yes", "-p", "pod", "-f", file)
}

// This Caddy opens port 80 at once, which makes its VM healthy. Port 443 stays closed until the file /data/open exists.
const lateCaddy = `#!/bin/sh
if [ "$1" = run ] && [ ! -e /data/open ]; then
	real-caddy respond --listen :80 &
	until [ -e /data/open ]; do sleep 1; done
	kill -9 $!
fi
[ "$1" = start ] || exec real-caddy "$@"
`

func TestIngressEnableSucceedsOnlyIfCaddyListens(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := newOverlay(t, "rootless")
	program := string(orPanic(os.ReadFile(cachedFile(t, "caddy-2.11.2/bin/caddy"))))
	o.startForImages(tolerantLease())
	image := testImage{base: "debian", programs: map[string]string{"usr/bin/real-caddy": program, "usr/bin/caddy": lateCaddy}}
	o.Must("image", "load", "-i", image.writeLayout(t), "--name", "my-caddy")
	enable := []string{"ingress", "enable", "--yes", "--ca", "internal", "--image", "my-caddy"}

	ended := make(chan result, 1)
	go func() { ended <- o.Run(enable...) }()
	o.Eventually(bootTimeout, "the command waits for port 443", func() error {
		if len(ended) > 0 {
			t.Fatalf("the command has ended before Caddy listens: %v", <-ended)
		}
		time.Sleep(time.Second)
		if vm, _ := o.VM("ingress"); vm == nil {
			return errors.New("the ingress does not exist")
		}

		// A second command gets the lock when the first one has deployed the VM, and finds nothing to change.
		r := o.Run("ingress", "enable", "--timeout", "5s")
		if r.code != failure.ExitTimeout || !strings.Contains(r.err, "accepts no connection") {
			return errors.New(r.String())
		}
		return nil
	})
	o.Must("exec", "ingress", "touch", "/data/open")
	if r := <-ended; r.code != 0 || !strings.Contains(r.out, "The ingress runs on") {
		t.Fatal(r)
	}

	o.Must("stop", "ingress")
	o.expectOutput("The ingress runs on", enable...)
}
