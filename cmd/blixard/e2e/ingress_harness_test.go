package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/miekg/dns"

	"github.com/blixard/blixard/vmm/network/netnstest"
)

// sites is a cluster with the image site, and a visitor with curl.
type sites struct {
	*overlay
	address string // to which the visitor resolves each name
	dir     string // has roots.pem, with the CAs that the visitor trusts
}

// cachedFile returns the path of a file that scripts/setup has unpacked or built.
func cachedFile(t testing.TB, path string) string {
	kernel, _ := guestFiles(t)
	path = filepath.Join(filepath.Dir(kernel), path)
	if !fileExists(path) {
		t.Skipf("%s does not exist: 'scripts/setup --slow' installs it", path)
	}
	return path
}

func newSites(o *overlay, address string, caddy testImage) *sites {
	s := &sites{overlay: o, address: address, dir: o.t.TempDir()}
	program := filepath.Join(s.dir, "site")
	build := exec.Command("go", "build", "-o", program, "./testdata/site")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}

	site := testImage{
		programs: map[string]string{"site": string(orPanic(os.ReadFile(program)))},
		config:   v1.Config{Cmd: []string{"/site"}, ExposedPorts: map[string]struct{}{"8000/tcp": {}}},
	}
	s.Must("image", "load", "-i", site.writeLayout(s.t), "--name", "site")
	s.Must("image", "load", "-i", caddy.writeLayout(s.t), "--name", "my-caddy")
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Log(s.Run("--timeout", "10s", "logs", "-n", "30", "ingress"))
		}
	})
	return s
}

// write returns the path of a new file.
func (s *sites) write(name, content string) string {
	path := filepath.Join(s.dir, name)
	orPanic(0, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// deployArgs returns the command that deploys a project with one service, whose keys are in the flow style of YAML.
func (s *sites) deployArgs(project, keys string) []string {
	const file = "services:\n  web: {image: site, restart: always, mem_limit: 64m, cpus: 1, %s}\nnetworks: {default: {internal: %t}}\n"
	isInternal := !strings.Contains(keys, "ports:")
	return []string{"deploy", "--yes", "-p", project, "-f", s.write(project+".yaml", fmt.Sprintf(file, keys, isInternal))}
}

func (s *sites) curl(args string) (string, error) {
	return s.client.Try("curl -sS --noproxy '*' --max-time 200 --cacert %s/roots.pem --connect-to ::%s: %s", s.dir, s.address, args)
}

// wantCurl checks that the output of curl, or its error, has a text.
func (s *sites) wantCurl(args, want string) {
	s.t.Helper()
	if out, _ := s.curl(args); !strings.Contains(out, want) {
		s.t.Errorf("curl %s: got %q, want %q", args, out, want)
	}
}

func (s *sites) awaitSite(name string) {
	s.t.Helper()
	s.Eventually(bootTimeout, name+" answers", func() error {
		time.Sleep(300 * time.Millisecond)
		_, err := s.curl("-f --connect-timeout 3 https://" + name)
		return err
	})
}

// startLoad sends requests with new and with kept connections. stop returns their number, and the errors.
func (s *sites) startLoad(name string) (stop func() (int, []string)) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var clients sync.WaitGroup
	var mu sync.Mutex
	var answers int
	var failures []string
	for _, args := range []string{"https://%s/", "--http1.1 -d order 'https://%s/[1-100]'", "--http2 -d order 'https://%s/[1-100]'"} {
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
				out, err := s.curl("--fail --fail-early " + fmt.Sprintf(args, name))
				mu.Lock()
				answers += strings.Count(out, " for ")
				if err != nil {
					failures = append(failures, args+": "+out[max(strings.Index(out, "curl:"), 0):])
				}
				mu.Unlock()
			}
		})
	}
	return func() (int, []string) {
		cancel()
		clients.Wait()
		return answers, failures
	}
}

// checkUpdateUnderLoad deploys a new version of the project shop.
func (s *sites) checkUpdateUnderLoad(keys string) {
	stop := s.startLoad("shop.example.org")
	s.expectOutput("https://shop.example.org is ready", s.deployArgs("shop", keys+", environment: {WORD: new}")...)
	answers, failures := stop()
	s.t.Logf("%d requests were answered during the update", answers)
	if answers == 0 || len(failures) > 0 {
		s.t.Errorf("requests have failed during the update: %q", failures)
	}
	s.wantCurl("https://shop.example.org", "new for")
}

// openWebSocket is not curl, because that of Debian 12 has no WebSockets.
func (s *sites) openWebSocket(name string) net.Conn {
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(_ context.Context, network, _ string) (net.Conn, error) {
			return s.client.Dial(network, nil, s.address+":443", time.Minute)
		},
	}
	socket, _, err := websocket.Dial(s.t.Context(), "wss://"+name+"/echo", &websocket.DialOptions{HTTPClient: &http.Client{Transport: transport}})
	if err != nil {
		s.t.Fatal(err)
	}
	return websocket.NetConn(s.t.Context(), socket, websocket.MessageBinary)
}

func (s *sites) wantEcho(conn net.Conn) {
	s.t.Helper()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	defer conn.SetDeadline(time.Time{})
	_, _ = conn.Write([]byte("x")) // the read fails too
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		s.t.Errorf("the WebSocket has ended: %v", err)
	}
}

// checkIsClosed checks that visitors reach only domains, and the ingress only their ports. vm has the domain shop.example.org.
func (s *sites) checkIsClosed(vm string) {
	upstream := s.addressesOf(vm)[0]
	hosts := []string{
		"other.example.org", "www.shop.example.org", vm, upstream + ":8000", "127.0.0.1:9200", "localhost:2019", "*.example.org",
		upstream + "._address", "shop.example.org._order", strings.Repeat("a.", 125) + "org",
	}
	for _, host := range hosts {
		for _, scheme := range []string{"https", "http"} {
			s.wantCurl(fmt.Sprintf("-w '=%%{http_code}' -H 'Host: %s' %s://shop.example.org", host, scheme), "=404")
		}
	}
	s.wantCurl("https://other.example.org", "curl: (35)")

	const connect = "for port in 8000 8001; do timeout 5 bash -c \"</dev/tcp/%s/$port\" && echo open $port; done; true"
	s.expectOutput(`^open 8000\s*$`, "exec", "ingress", "sh", "-c", fmt.Sprintf(connect, upstream))

	const listenersExceptLoopback = `awk '$4 == "0A" && $2 !~ /^0100007F:2[345]/ {print substr($2, length($2) - 3)}' /proc/net/tcp* | sort`
	s.expectOutput(`^0050\n01BB\s*$`, "exec", "ingress", "sh", "-c", listenersExceptLoopback)
}

// checkProtocols checks what applications need of a proxy.
func (s *sites) checkProtocols(name string) {
	s.wantCurl("-w '%{http_code} %{redirect_url}' 'http://"+name+"/a?b'", "308 https://"+name+"/a?b")
	s.wantCurl("-w 'HTTP/%{http_version}' https://"+name, "HTTP/2")
	s.wantCurl("-N https://"+name+"/stream | head -n 2", "line 1")

	for _, header := range []string{"X-Forwarded-For", "X_Forwarded_For", "X-Forwarded_For", "X-Real-IP", "Forwarded"} {
		if got, err := s.curl("-f -H '" + header + ": forged' https://" + name + "/headers"); err != nil || strings.Contains(got, "forged") {
			s.t.Errorf("a visitor has sent %s, and the site got %q: %v", header, got, err)
		}
	}

	upload := filepath.Join(s.dir, "upload")
	hash := s.client.Run("head -c 64M /dev/urandom | tee %s | sha256sum | cut -c 1-64", upload)
	const untilStall = "--max-time 900 --speed-time 60 --speed-limit 1 -w 'sent %{size_upload}'" // an emulated guest decrypts about 1 MB/s
	s.wantCurl(untilStall+" -T "+upload+" https://"+name+"/upload", hash)
}

// selfSigned returns the files of a certificate that the visitor trusts. name is as in a subjectAltName of OpenSSL.
func (s *sites) selfSigned(name string) (certificate, key string) {
	dir := s.t.TempDir()
	s.client.Run("cd %s; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=Own -addext 'subjectAltName=%s' "+
		"-keyout key -out certificate; cat certificate >>%s/roots.pem", dir, name, s.dir)
	return dir + "/certificate", dir + "/key"
}

// testCA is pebble, on the visitor's machine.
type testCA struct {
	// flags are those of 'ingress enable'.
	flags []string
	log   string
	// validatesLate is set when the CA first looks up late.example.org.
	validatesLate atomic.Bool
	// isSwitched makes moved.example.org lead to the cluster.
	isSwitched atomic.Bool
}

func (ca *testCA) count(text string) int {
	return strings.Count(string(orPanic(os.ReadFile(ca.log))), text)
}

// startCA starts a CA that refuses banned.example.org. It uses the port, and the next two.
func (s *sites) startCA(port int, lifetime time.Duration) *testCA {
	host := netnstest.Address(overlayClient)
	address := func(offset int) string { return fmt.Sprintf("%s:%d", host, port+offset) }
	certificate, key := s.selfSigned("IP:" + host)
	ca := &testCA{flags: []string{"--ca", "https://" + address(0) + "/dir", "--ca-root", certificate}, log: key + ".log"}

	tcp, udp := s.client.Listen(address(2))
	go dns.ActivateAndServe(nil, udp, s.publicDNS(ca))
	go dns.ActivateAndServe(tcp, nil, s.publicDNS(ca))

	root := pebble{
		address: address(0), management: address(1), nameServer: address(2),
		certificate: certificate, key: key, log: ca.log, lifetime: lifetime,
	}.start(s.t, s.client)
	s.client.Run("echo '%s' >>%s/roots.pem", root, s.dir)
	return ca
}

// pebble has the settings of a CA that refuses banned.example.org.
type pebble struct {
	address, management, nameServer string // HOST:PORT
	certificate, key, log           string // paths
	lifetime                        time.Duration
}

// start runs the CA until the end of the test, and returns the root of its certificates as PEM.
func (p pebble) start(t testing.TB, machine *netnstest.Namespace) string {
	config := filepath.Join(t.TempDir(), "pebble.json")
	orPanic(0, os.WriteFile(config, orPanic(json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress": p.address, "managementListenAddress": p.management, "certificate": p.certificate, "privateKey": p.key,
		"httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": p.lifetime.Seconds(), "domainBlocklist": []string{"banned.example.org"},
	}})), 0o600))

	cmd := exec.CommandContext(t.Context(), cachedFile(t, "pebble/usr/bin/pebble"), "-config", config, "-dnsserver", p.nameServer)
	cmd.Env = []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"}
	cmd.Stdout = orPanic(os.Create(p.log))
	cmd.Stderr = cmd.Stdout
	orPanic(0, machine.Do(cmd.Start))
	t.Cleanup(func() { _ = cmd.Wait() })

	return machine.Run("curl -sfk --noproxy '*' --retry 120 --retry-delay 1 --retry-connrefused https://%s/roots/0", p.management) + "\n"
}

// publicDNS leads all names to the cluster, except a few.
func (s *sites) publicDNS(ca *testCA) dns.HandlerFunc {
	return func(w dns.ResponseWriter, request *dns.Msg) {
		question := request.Question[0]
		address := s.address
		switch question.Name {
		case "nowhere.example.org.":
			address = ""
		case "closed.example.org.":
			address = netnstest.Address(overlayClient)
		case "moved.example.org.":
			if !ca.isSwitched.Load() {
				address = netnstest.Address(overlayClient)
			}
		case "late.example.org.":
			if isFirst := !ca.validatesLate.Swap(true); isFirst {
				return // the order can't end before the test has reacted
			}
		}

		reply := new(dns.Msg).SetReply(request)
		if question.Qtype == dns.TypeA && address != "" {
			reply.Answer = []dns.RR{orPanic(dns.NewRR(question.Name + " 0 A " + address))}
		}
		_ = w.WriteMsg(reply)
	}
}
