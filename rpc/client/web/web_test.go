package web_test

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/client/web"
	"github.com/blixard/blixard/rpc/rpctest"
)

const (
	loginPath = "/blixard.web.v1.WebService/Login"
	getPath   = "/blixard.v1.VMService/GetVM"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

type console struct {
	origin, code, token string
}

// startCluster returns an admin's client of a cluster with the VM db.
func startCluster(t *testing.T) *client.Client {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	must(c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "db", Spec: rpctest.PublicSpec()}))
	return c
}

func startConsole(t *testing.T, c *client.Client) *console {
	server := httptest.NewUnstartedServer(nil)
	page := fstest.MapFS{"index.html": {Data: []byte("{{nonce}}")}}
	handler, url := web.New(web.Config{Address: server.Listener.Addr().String(), Page: page, Client: c, OnLogin: func() {}})
	server.Config.Handler = handler
	server.Start()
	t.Cleanup(server.Close)
	return &console{origin: server.URL, code: strings.TrimPrefix(url, server.URL+"/#login=")}
}

func (c *console) logIn(t *testing.T) *console {
	res := &webv1.LoginResponse{}
	if status, body := c.post(loginPath, `{"code":"`+c.code+`"}`); status != http.StatusOK || protojson.Unmarshal([]byte(body), res) != nil {
		t.Fatalf("the login has failed with %d: %s", status, body)
	}
	c.token = res.Token
	return c
}

// request returns a request as the page sends it.
func (c *console) request(method, path, body string) *http.Request {
	r := must(http.NewRequest(method, c.origin+path, strings.NewReader(body)))
	r.Header = http.Header{"Origin": {c.origin}, "Authorization": {"Bearer " + c.token}, "Content-Type": {"application/json"}}
	return r
}

func (c *console) post(path, body string) (int, string) {
	return send(c.request(http.MethodPost, path, body))
}

func send(r *http.Request) (status int, body string) {
	res := must(http.DefaultClient.Do(r))
	defer res.Body.Close()
	if res.StatusCode == http.StatusSwitchingProtocols {
		return res.StatusCode, ""
	}
	return res.StatusCode, string(must(io.ReadAll(res.Body)))
}

func TestLoginWorksOnce(t *testing.T) {
	c := startConsole(t, startCluster(t))
	expectRefusal := func(path, code string) {
		t.Helper()
		if status, body := c.post(path, `{"code":"`+code+`"}`); status != http.StatusUnauthorized {
			t.Errorf("%s with the code %q: %d %s", path, code, status, body)
		}
	}
	expectRefusal(getPath, "")
	expectRefusal("/blixard.web.v1.WebService/Deploy", "")
	expectRefusal(loginPath, "")
	expectRefusal(loginPath, c.code[1:])
	c.logIn(t)
	expectRefusal(loginPath, c.code)
}

func TestOnlyThePageGetsIn(t *testing.T) {
	cluster := startCluster(t)
	c := startConsole(t, cluster).logIn(t)
	earlier := startConsole(t, cluster).logIn(t)
	host := strings.TrimPrefix(c.origin, "http://")
	rebound := strings.Replace(host, "127.0.0.1", "evil.test", 1)
	for _, test := range []struct {
		name, host, origin, token string
		call, socket              int
	}{
		{"the page", host, c.origin, c.token, 200, 101},
		{"another site", host, "https://evil.test", c.token, 403, 403},
		{"another port", host, earlier.origin, c.token, 403, 403},
		{"a file or a sandbox", host, "null", c.token, 403, 403},
		{"no origin", host, "", c.token, 403, 403},
		{"DNS rebinding", rebound, "http://" + rebound, c.token, 421, 421},
		{"another local user", host, c.origin, "", 401, 401},
		{"the code in the browser's history", host, c.origin, c.code, 401, 401},
		{"the token of another command", host, c.origin, earlier.token, 401, 401},
	} {
		call := c.request(http.MethodPost, getPath, `{"name":"db"}`)
		socket := c.request(http.MethodGet, "/exec", "")
		call.Header.Set("Authorization", "Bearer "+test.token)
		socket.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"},
			"Sec-Websocket-Key": {"AAAAAAAAAAAAAAAAAAAAAA=="}, "Sec-Websocket-Protocol": {"blixard.exec, " + test.token}}
		for r, want := range map[*http.Request]int{call: test.call, socket: test.socket} {
			r.Host = test.host
			r.Header.Set("Origin", test.origin)
			if status, body := send(r); status != want {
				t.Errorf("%s at %s: %d %s, want %d", test.name, r.URL.Path, status, body, want)
			}
		}
	}
}

func TestOnlyTheCallsOfThePageArePassedOn(t *testing.T) {
	used := map[string]bool{}
	source := os.DirFS("../../../web/src")
	call := regexp.MustCompile(`\bapi\.(\w+)\s*\.(\w+)`)
	for _, file := range must(fs.Glob(source, "*/*.ts*")) {
		for _, m := range call.FindAllSubmatch(must(fs.ReadFile(source, file)), -1) {
			used[strings.ToLower(fmt.Sprintf("/blixard.v1.%sService/%s", m[1], m[2]))] = true
		}
	}
	paths := []string{"/v1/watch", "/metrics"}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			for j := 0; j < service.Methods().Len() && f.Package() != "blixard.web.v1"; j++ {
				paths = append(paths, fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(j).Name()))
			}
		}
		return true
	})
	c := startConsole(t, startCluster(t)).logIn(t)
	for _, path := range paths {
		status, _ := c.post(path, "not a message")
		if isUsed := used[strings.ToLower(path)]; isUsed == (status == http.StatusNotFound) {
			t.Errorf("%s has the status %d; the page uses it: %t", path, status, isUsed)
		}
		if status, _ := send(c.request(http.MethodGet, path+"?encoding=json&message={}", "")); status != http.StatusNotFound {
			t.Errorf("GET %s has the status %d", path, status)
		}
	}
}

func TestNoRequestGetsALoginOrALocalFile(t *testing.T) {
	c := startConsole(t, startCluster(t)).logIn(t)
	const share = `"shares":[{"tag":"a","source":"/etc","mountPoint":"/a","user":"0"}]`
	for body, method := range map[string]string{
		`{"kind":"TOKEN_KIND_API","name":"a","role":"ROLE_ADMIN"}`:      "AccessService/CreateToken",
		`{"kind":"TOKEN_KIND_USER","name":"a","role":"ROLE_ADMIN"}`:     "AccessService/CreateToken",
		`{"name":"a","spec":{"image":{"reference":"a"},` + share + `}}`: "VMService/CreateVM",
		`{"kind":"TOKEN_KIND_NODE","lifetime":"86400s"}`:                "AccessService/CreateToken",
		`{"name":"a","spec":{"image":{},"devices":[{}]}}`:               "VMService/CreateVM",
		`{"changes":[{"createSecret":{"name":"a"}}]}`:                   "VMService/PlanVMs",
		`{"name":"n1"}`:                                              "NodeService/ConfirmNodeOff",
		`{"name":"db","spec":{` + share + `}}`:                       "VMService/UpdateVM",
		`{"name":"db","updateMask":["spec"],"spec":{` + share + `}}`: "VMService/UpdateVM",
	} {
		if status, answer := c.post("/blixard.v1."+method, body); status != http.StatusForbidden || !strings.Contains(answer, "web console") {
			t.Errorf("%s %s: %d %s", method, body, status, answer)
		}
	}
	const invitation = `{"kind":"TOKEN_KIND_NODE","nodeRole":"NODE_ROLE_HOST","lifetime":"3600s"}`
	if _, answer := c.post("/blixard.v1.AccessService/CreateToken", invitation); strings.Contains(answer, "web console") {
		t.Errorf("the invitation of the page is rejected: %s", answer)
	}
	for _, path := range []string{"/web.go", "/../web.go", "/%2e%2e/web/web.go", "//etc/passwd"} {
		if status, _ := send(c.request(http.MethodGet, path, "")); status == http.StatusOK {
			t.Errorf("the console serves %s", path)
		}
	}
}

func TestUserKeepsTheirRights(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	c := startConsole(t, rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_VIEWER), n)).logIn(t)
	if status, body := c.post("/blixard.v1.NodeService/GetNode", `{"name":"n1"}`); status != http.StatusOK {
		t.Errorf("a viewer can't read: %d %s", status, body)
	}
	if status, body := c.post("/blixard.v1.NodeService/DrainNode", `{"name":"n1"}`); status != http.StatusForbidden {
		t.Errorf("a viewer's drain: %d %s", status, body)
	}
}

func TestPageHasAStrictPolicy(t *testing.T) {
	c := startConsole(t, startCluster(t))
	res := must(http.Get(c.origin))
	defer res.Body.Close()
	policy := res.Header.Get("Content-Security-Policy")
	nonce := string(must(io.ReadAll(res.Body)))
	for _, want := range []string{"default-src 'none'", "frame-ancestors 'none'", "script-src 'self';", "'nonce-" + nonce + "'"} {
		if !strings.Contains(policy, want) || strings.Contains(policy, "unsafe") {
			t.Errorf("the policy %q lacks %q, or is unsafe", policy, want)
		}
	}
	if _, next := send(c.request(http.MethodGet, "/", "")); next == nonce {
		t.Error("the nonce is used twice")
	}
}
